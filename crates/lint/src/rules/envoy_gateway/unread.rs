//! Names what may matter in Envoy Gateway's resources, and no check reads.

use idempotency_model::gateway::known_fields::ENVOY_GATEWAY;
use idempotency_model::gateway::{EnvoyExtensionPolicy, EnvoyPatchPolicy, EnvoyProxy};
use idempotency_model::kubernetes::{Index, Kind};

use crate::report::Report;
use crate::rules::mesh::unread::{list_foreign_api, list_unchecked, list_unchecked_settings};

const DOMAIN: &str = "gateway.envoyproxy.io";

pub fn check(index: &Index<'_>, loader: EnvoyExtensionPolicy<'_>, report: &mut Report) {
    list_unchecked_settings(index, ENVOY_GATEWAY, DOMAIN, EnvoyProxy::KIND, report);
    list_foreign_api(**loader, DOMAIN, report);

    for policy in index.all::<EnvoyPatchPolicy>() {
        if !policy
            .operations()
            .all(|operation| operation.adds_or_replaces())
        {
            list_unchecked(*policy, "operations other than add and replace", report);
        }
    }
}
