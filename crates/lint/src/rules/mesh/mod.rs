//! The checks that Istio and Envoy Gateway share.
//!
//! Under both, for example, an `HTTPRoute` may retry a covered request behind the filter. `istio` and `envoy_gateway` find out which
//! routes reach the filter's proxies, and call [`routes::check`] with that.

pub mod detached;
pub mod drain;
pub mod hosts;
pub mod jwt;
pub mod matches;
pub mod names;
pub mod replicas;
pub mod retries;
pub mod routes;
pub mod severity;
pub mod targets;
pub mod unread;
