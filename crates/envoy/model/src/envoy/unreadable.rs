//! Selects the values that can't be read and may affect the requests of some rules.

use envoy_yaml::{Cause, Manifest, Unreadable};
use idempotency::config::Config;

pub fn unreadable_values<'m>(
    manifest: &'m Manifest,
    config: &Config,
) -> impl Iterator<Item = &'m Unreadable> {
    // Without `hosts`, a rule covers the routes of every domain.
    let has_hosts = config
        .rules
        .iter()
        .any(|rule| !rule.matcher.hosts.is_empty());

    manifest
        .unreadable
        .iter()
        .filter(move |value| match &value.cause {
            Cause::DomainVariable => has_hosts,
            Cause::ClusterVariable(name) => !is_defined_and_used(manifest, name),
            Cause::Variable | Cause::Shape(_) => true,
        })
}

/// Whether a cluster has this name, and another field too. Both then become the same name.
fn is_defined_and_used(manifest: &Manifest, name: &str) -> bool {
    let cause = Cause::ClusterVariable(name.to_owned());
    let mut places = manifest
        .unreadable
        .iter()
        .filter(|value| value.cause == cause);

    manifest.cluster(name).is_some() && places.nth(1).is_some()
}
