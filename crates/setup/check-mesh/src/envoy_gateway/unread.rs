//! Lists the fields of Envoy Gateway's resources that may matter but that no check reads.

use envoy_mesh::gateway::known_fields::ENVOY_GATEWAY;
use envoy_mesh::gateway::{
    BackendTrafficPolicy, ClientTrafficPolicy, EnvoyExtensionPolicy, EnvoyPatchPolicy, EnvoyProxy,
    Gateway, Policy, SecurityPolicy,
};
use envoy_mesh::kubernetes::{Index, ResourceKind};
use idempotency_check::Report;

use crate::shared::unread::{list_foreign_api, list_unchecked, list_unchecked_settings};

const DOMAIN: &str = "gateway.envoyproxy.io";

/// Lists those of one filter's policy.
pub fn check(loader: EnvoyExtensionPolicy<'_>, report: &mut Report) {
    list_foreign_api(**loader, DOMAIN, report);
}

/// Lists those of the resources that all filters share.
pub fn check_shared(index: &Index<'_>, report: &mut Report) {
    list_unchecked_settings(index, ENVOY_GATEWAY, DOMAIN, EnvoyProxy::KIND, report);
    list_unknown_targets(index, report);

    for policy in index.all::<EnvoyPatchPolicy>() {
        if !policy
            .operations()
            .all(|operation| operation.adds_or_replaces())
        {
            list_unchecked(*policy, "operations other than add and replace", report);
        }
    }
}

/// Lists targets such as a Service, since the checks follow a policy only to Gateways and routes.
fn list_unknown_targets(index: &Index<'_>, report: &mut Report) {
    let kinds = [
        BackendTrafficPolicy::KIND,
        ClientTrafficPolicy::KIND,
        EnvoyExtensionPolicy::KIND,
        SecurityPolicy::KIND,
    ];

    for policy in kinds.into_iter().flat_map(|kind| index.with_kind(kind)) {
        for target in Policy::from(policy).target_kinds() {
            if target != Gateway::KIND && !target.ends_with("Route") {
                list_unchecked(policy, &format!("the target {target}"), report);
            }
        }
    }
}
