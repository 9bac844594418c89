//! The checks that Istio and Envoy Gateway share.
//!
//! Under both, for example, an `HTTPRoute` may retry a covered request behind the filter. `istio`
//! and `envoy_gateway` find out which routes reach the filter's proxies, and call [`routes::check`]
//! with that.

pub mod bypass;
pub mod detached;
pub mod drain;
mod guard;
pub mod hosts;
pub mod jwt;
pub mod matches;
pub mod replicas;
pub mod retries;
pub mod rewrites;
pub mod route_tables;
pub mod routes;
pub mod severity;
mod shadowing;
pub mod targets;
pub mod unread;
