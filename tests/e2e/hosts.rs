//! How each build starts, ends, and answers other protocols.
