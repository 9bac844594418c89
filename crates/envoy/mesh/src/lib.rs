//! A model of Kubernetes, Istio and Envoy Gateway, in typed views like those of [`envoy_model`]. It
//! reports nothing itself.

pub mod entries;
pub mod gateway;
pub mod istio;
pub mod kubernetes;
pub mod meaning;
pub mod nearby;
pub mod retries;
mod route_match;
pub mod target_proxies;
