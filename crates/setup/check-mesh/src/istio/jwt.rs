//! Checks that Istio puts the verified claims of a scope where the filter looks for them.

use envoy_mesh::istio::{Proxies, RequestAuthentication};
use envoy_mesh::kubernetes::Index;
use envoy_yaml::Filter;
use idempotency::config::Config;
use idempotency_check::Report;

use crate::shared::jwt::{CODE, REFUSED, metadata_key_locations};

/// Reports a `metadata_key` other than Istio's `payload`, and proxies that none of the
/// `RequestAuthentication`s applies to.
pub fn check(
    index: &Index<'_>,
    proxies: &Proxies<'_, '_>,
    filter: &Filter,
    config: &Config,
    report: &mut Report,
) {
    let keys = metadata_key_locations(filter, config);
    if keys.is_empty() {
        return;
    }

    let mut policies = index.all::<RequestAuthentication>().peekable();
    let is_unverified = policies.peek().is_some()
        && policies.all(|policy| policy.selection().is_apart(&proxies.selection));

    for (key, at) in keys {
        if key != "payload" {
            let message =
                format!("Istio puts verified claims under payload, not under {key}: {REFUSED}");
            report.error(CODE, at, message, "set metadata_key: payload");
        } else if is_unverified {
            let message = format!(
                "no RequestAuthentication of these files applies to the filter's proxies: unless one is elsewhere, {REFUSED}"
            );
            report.warn(
                CODE,
                at,
                message,
                "give a RequestAuthentication the filter's namespace, and its selector or targets",
            );
        }
    }
}
