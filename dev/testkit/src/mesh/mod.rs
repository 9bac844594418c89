//! A model of Istio and Envoy Gateway: from resources and a workload to a running, plain Envoy.
//!
//! It follows the table in `docs/dev/control-planes.md`, whose rows the comments name in brackets,
//! and it knows nothing of the filter. What a control plane would ignore is ignored. A kind, a
//! field or a value that the model doesn't know is a panic.

mod configuration;
mod envoy_gateway;
mod fields;
mod istio;
mod kubernetes;
pub mod mesh_site;
mod proxy;
mod workload;
mod xds;

pub use self::configuration::Configuration;
pub use self::kubernetes::{Cluster, host};
pub use self::proxy::Proxy;
pub use self::workload::{Role, Workload};
pub use self::xds::REVOKED;

/// What the workload's control plane gives to its Envoy.
pub fn translate(cluster: &Cluster, workload: &Workload) -> Configuration {
    let mut configuration = match workload.role {
        Role::EnvoyGateway => envoy_gateway::translate(cluster, workload),
        Role::Gateway | Role::Sidecar | Role::Waypoint => istio::translate(cluster, workload),
    };
    configuration.resolve_names(cluster);
    configuration
}
