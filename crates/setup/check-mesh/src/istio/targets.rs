//! Finds `targetRefs` that Istio attaches nothing to.

use envoy_mesh::gateway::{Gateway, GatewayClass};
use envoy_mesh::istio::{EnvoyFilter, Extension, IstioGateway};
use envoy_mesh::kubernetes::{Index, ResourceKind};
use idempotency_check::Code;
use idempotency_check::Report;

use crate::shared::targets::{UNPROTECTED, check_target};

const CODE: Code = Code::NotInserted;

pub fn check<'m>(index: &Index<'m>, resource: Extension<'m>, report: &mut Report) {
    let namespace = resource.namespace();
    let at = resource.targets_location();

    for (kind, name) in resource.targets() {
        if kind != Gateway::KIND && kind != GatewayClass::KIND && resource.is::<EnvoyFilter>() {
            let message = format!("an EnvoyFilter doesn't attach by a {kind}, so {UNPROTECTED}");
            report.error(
                CODE,
                at,
                message,
                "name the waypoint's Gateway, or load the module with WasmPlugins",
            );
        } else if kind == Gateway::KIND
            && index.get::<Gateway>(name, namespace).is_none()
            && index.get::<IstioGateway>(name, namespace).is_some()
        {
            let message = format!(
                "targetRefs name only Gateways of the Gateway API, and {name} is one of networking.istio.io: {UNPROTECTED}"
            );
            report.error(
                CODE,
                at,
                message,
                "replace targetRefs with a selector for the gateway's pods",
            );
        } else {
            check_target(index, *resource, kind, name, report);
        }
    }
}
