//! What the rules know of the files.

pub mod envoy;
pub mod lookup;
