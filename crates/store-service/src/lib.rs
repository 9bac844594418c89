//! The store service.
