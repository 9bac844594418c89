//! Asks the running Envoy and the running store service what they use.
//!
//! A file can't tell that: it may never have been deployed, or a merge may have replaced it.

mod deployed;
pub mod envoy;
mod hidden_values;
mod reload;
pub mod store_service;

pub use self::deployed::Deployed;
pub use self::reload::Reload;
