//! Checks that a mesh puts the verified claims of a scope where the filter looks for them.

use std::collections::BTreeMap;

use idempotency::config::{Config, Mode};
use idempotency_manifest::{Filter, Span};

use super::index::Index;
use super::verdict::judge;
use crate::codes::Code;
use crate::report::Report;
use crate::rules::envoy::order::metadata_keys;
use crate::rules::envoy_gateway::attachment::{Attachment, Level, Neighbour};
use crate::rules::istio::Selection;
use crate::rules::istio::proxies::Proxies;

const CODE: Code = Code::ScopeJwt;
const REFUSED: &str = "every covered request is refused with 400";

pub fn check_istio(
    index: &Index<'_>,
    proxies: &Proxies<'_, '_>,
    own: (&Filter, &Config),
    report: &mut Report,
) {
    let keys = keys(own);
    let mut policies = index.of_kind("RequestAuthentication").filter(|_| !keys.is_empty()).peekable();
    let is_unverified =
        policies.peek().is_some() && policies.all(|it| Selection::of(it).is_apart(&proxies.selection));
    for (key, at) in keys {
        if key != "payload" {
            let message = format!("Istio puts verified claims under payload, not under {key}: {REFUSED}");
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

/// Envoy Gateway puts the claims under the name of their provider.
pub fn check_envoy_gateway<'m>(
    index: &Index<'m>,
    attachment: &Attachment<'m>,
    own: (&Filter, &Config),
    report: &mut Report,
) {
    let keys = keys(own);
    if keys.is_empty() || index.of_kind("SecurityPolicy").next().is_none() {
        return;
    }
    let policies = attachment.in_effect(index, "SecurityPolicy", "jwt");
    for (key, at) in
        keys.into_iter().filter(|(key, _)| !policies.iter().flat_map(providers).any(|it| it == *key))
    {
        let with_provider = policies.iter().filter_map(|it| Some((it, providers(it).next()?)));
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

fn providers<'m>(neighbour: &Neighbour<'m>) -> impl Iterator<Item = &'m str> + use<'m> {
    neighbour.policy.node.list_at(&["spec", "jwt", "providers"]).iter().filter_map(|it| it.text_of("name"))
}

/// Each `metadata_key` of the scopes, and its first place.
fn keys<'c>((filter, config): (&'c Filter, &'c Config)) -> BTreeMap<&'c str, (&'c str, Span)> {
    let mut found = BTreeMap::new();
    for (index, rule) in config.rules.iter().enumerate().filter(|(_, rule)| rule.mode != Mode::Off) {
        for key in metadata_keys(rule) {
            found
                .entry(key)
                .or_insert_with(|| (filter.path.as_str(), filter.plugin.setting_span(index, "scope")));
        }
    }
    found
}
