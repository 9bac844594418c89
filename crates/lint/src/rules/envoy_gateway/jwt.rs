//! Checks that Envoy Gateway puts the verified claims of a scope where the filter looks for them.

use idempotency::config::Config;
use idempotency_manifest::Filter;

use crate::model::gateway::{Attachment, Gate, Level, SecurityPolicy};
use crate::model::kubernetes::Index;
use crate::report::Report;
use crate::rules::mesh::jwt::{CODE, REFUSED, keys};
use crate::rules::mesh::verdict::judge;

/// Envoy Gateway puts the claims under the name of their provider.
pub fn check<'m>(
    index: &Index<'m>,
    attachment: &Attachment<'m>,
    own: (&Filter, &Config),
    report: &mut Report,
) {
    let keys = keys(own);
    if keys.is_empty() || !index.has_any::<SecurityPolicy>() {
        return;
    }
    let policies = attachment.security_policies(index, Gate::JWT);
    for (key, at) in keys.into_iter().filter(|(key, _)| {
        !policies
            .iter()
            .flat_map(|it| it.policy.jwt_providers())
            .any(|it| it == *key)
    }) {
        let with_provider = policies
            .iter()
            .filter_map(|it| Some((it, it.policy.jwt_providers().next()?)));
        match with_provider.min_by_key(|(it, _)| (it.doubt.is_some(), it.level != Level::Same)) {
            Some((policy, name)) => judge(
                report,
                policy.doubt,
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
