//! What both stores promise, and their limits.

pub mod contract;
pub mod credentials;
pub mod flood;
pub mod lifecycle;
pub mod limits;
pub mod protect;
