//! Checks that Envoy Gateway puts the verified claims of a scope where the filter looks for them.

use envoy_mesh::gateway::{Attachment, Gate, Level, SecurityPolicy};
use envoy_mesh::kubernetes::Index;
use envoy_yaml::Filter;
use idempotency::config::Config;
use idempotency_check::Report;

use crate::shared::jwt::{CODE, REFUSED, metadata_key_locations};
use crate::shared::severity::error_unless;

/// Reports each `metadata_key` of a scope that is not the name of a JWT provider on the filter's
/// routes. Envoy Gateway puts the claims under the name of their provider.
pub fn check<'m>(
    index: &Index<'m>,
    attachment: &Attachment<'m>,
    filter: &Filter,
    config: &Config,
    report: &mut Report,
) {
    let keys = metadata_key_locations(filter, config);
    if keys.is_empty() || !index.has_any::<SecurityPolicy>() {
        return;
    }

    let policies = attachment.security_policies(index, Gate::JWT);
    for (key, at) in keys {
        let mut providers = policies
            .iter()
            .flat_map(|neighbor| neighbor.policy.jwt_providers());
        if providers.any(|provider| provider == key) {
            continue;
        }

        let closest = policies
            .iter()
            .filter_map(|neighbor| Some((neighbor, neighbor.policy.jwt_providers().next()?)))
            .min_by_key(|(neighbor, _)| {
                (
                    neighbor.uncertainty.is_some(),
                    neighbor.level != Level::Same,
                )
            });
        match closest {
            Some((policy, name)) => error_unless(
                report,
                policy.uncertainty,
                CODE,
                at,
                format!("Envoy Gateway puts verified claims under the provider's name, {name}, not under {key}: {REFUSED}"),
                format!("set metadata_key: {name}"),
            ),
            None => report.warn(
                CODE,
                at,
                format!("no SecurityPolicy of these files verifies a JWT on the filter's routes: unless one is elsewhere, {REFUSED}"),
                format!("add a provider with the name {key} to jwt of the routes' SecurityPolicy"),
            ),
        }
    }
}
