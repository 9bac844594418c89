//! What the service answered, what is kept of it, and what the filter answers itself.

pub mod outcome;
pub mod refusal;
pub mod replay;
pub mod reply;
