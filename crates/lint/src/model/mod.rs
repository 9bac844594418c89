//! What the rules know of the files.

pub mod gateway;
pub mod istio;
pub mod kubernetes;
pub mod lookup;
pub mod reach;
