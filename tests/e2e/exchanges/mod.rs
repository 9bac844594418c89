//! Requests and responses as clients and other filters send them.

pub mod any_size;
pub mod bad_input;
pub mod body_reader;
pub mod chain;
pub mod changed_routes;
pub mod control;
pub mod event_streams;
pub mod fidelity;
pub mod inner_filter;
pub mod neighbours;
pub mod other_filters;
pub mod requests;
pub mod response_sizes;
pub mod stop_iteration;
pub mod values;
