//! Checks the order of the filter chain.

use std::collections::BTreeSet;

use idempotency::config::{Config, Rule, Scope, ScopePart, StoreConfig};
use idempotency_manifest::{Chain, Filter, Host, Manifest, Node, Span};

use crate::codes::Code;
use crate::paths::overlap::Overlap;
use crate::report::Report;

/// Authentication and authorization filters. They must come first, so that a revoked caller gets no replay.
const GATES: [&str; 9] = [
    "JwtAuthentication",
    "ExtAuthz",
    "ExtAuthzPerRoute",
    "RBAC",
    "OAuth2",
    "BasicAuth",
    "ApiKeyAuth",
    "CsrfPolicy",
    "GcpAuthnFilterConfig",
];
const RATE_LIMITS: [&str; 3] = ["RateLimit", "LocalRateLimit", "RateLimitQuotaFilterConfig"];

pub fn check(manifest: &Manifest, filter: &Filter, config: &Config, report: &mut Report) {
    check_insertion(filter, report);
    let Some((chain, place)) = filter.chain else { return };
    let Some(chain) = manifest.chains.get(chain) else { return };
    let kinds = chain.kinds();
    let (before, rest) = kinds.split_at_checked(place).unwrap_or((&kinds, &[]));
    let after = rest.get(1..).unwrap_or_default();
    let at = (
        filter.path.as_str(),
        chain.manager.list("http_filters").get(place).map_or(Span::NONE, |own| own.span()),
    );
    if before.iter().any(|(kind, _)| kind == "Router") {
        report.error(
            Code::FilterOrder,
            at,
            "the filter is behind the router, and never runs",
            "put it before the router",
        );
    }
    for (kind, span) in after.iter().filter(|(kind, _)| GATES.contains(&kind.as_str())) {
        report.error(
            Code::FilterOrder,
            (&chain.path, *span),
            format!("{kind} is behind the filter: a client whose access was revoked still gets replays"),
            "put authentication and authorization before the idempotency filter",
        );
    }
    for (kind, span) in after.iter().filter(|(kind, _)| kind == "Compressor") {
        report.warn(
            Code::FilterOrder,
            (&chain.path, *span),
            format!(
                "{kind} is behind the filter: every client gets a replay in the encoding of the first one"
            ),
            "put the compressor before the idempotency filter",
        );
    }
    for (kind, span) in after.iter().filter(|(kind, _)| kind == "Cors" || kind == "CorsPolicy") {
        report.warn(
            Code::FilterOrder,
            (&chain.path, *span),
            format!("{kind} is behind the filter: refusals and replays have no CORS headers, and a browser can't read them"),
            "put CORS before the idempotency filter",
        );
    }
    for (kind, span) in before.iter().filter(|(kind, _)| RATE_LIMITS.contains(&kind.as_str())) {
        report.warn(
            Code::FilterOrder,
            (&chain.path, *span),
            format!("{kind} is in front of the filter: it also counts replays, which don't reach the service"),
            "put the rate limit of the upstream behind the idempotency filter; a limit per caller may stay in front",
        );
    }
    check_scope_sources(chain, before, filter, config, report);
}

fn check_insertion(filter: &Filter, report: &mut Report) {
    let phase = filter.settings.get("phase").filter(|phase| matches!(phase.text(), Some("AUTHN" | "AUTHZ")));
    let phase = phase.filter(|_| filter.host == Host::Istio).map(|phase| phase.span());
    let first = filter.insertion.as_ref().filter(|(operation, _)| operation == "INSERT_FIRST");
    if let Some(span) = phase.or(first.map(|(_, span)| *span))
        && filter.chain.is_none()
    {
        report.error(
            Code::FilterOrder,
            (&filter.path, span),
            "the filter is in front of authentication and authorization: a client whose access was revoked still gets replays",
            "insert it before the router (INSERT_BEFORE with subFilter envoy.filters.http.router), or with phase: STATS",
        );
    }
}

/// A scope with a JWT claim needs a filter that verifies the token.
fn check_scope_sources(
    chain: &Chain,
    before: &[(String, Span)],
    filter: &Filter,
    config: &Config,
    report: &mut Report,
) {
    let wanted: BTreeSet<&str> = config.active_rules().flat_map(metadata_keys).collect();
    if wanted.is_empty() {
        return;
    }
    let index = config.rules.iter().position(|rule| metadata_keys(rule).next().is_some()).unwrap_or_default();
    let at = (filter.path.as_str(), filter.plugin.setting_span(index, "scope"));
    let mut earlier = chain.manager.list("http_filters").iter().take(before.len());
    let is_hidden = |entry: &Node| {
        let has = |kind: &str| entry.any(&|node| node.has_type(kind));
        entry.get("config_discovery").is_some() || (has(".ExtensionWithMatcher") && has(".JwtAuthentication"))
    };
    let overlap = if earlier.any(is_hidden) {
        Overlap::Maybe(
            "an earlier filter that is discovered later, or is behind a matcher, may verify the token"
                .to_owned(),
        )
    } else {
        Overlap::Yes
    };
    if !before.iter().any(|(kind, _)| kind == "JwtAuthentication") {
        overlap.report(
            report,
            Code::ScopeJwt,
            at,
            "a scope needs a verified claim, but no jwt_authn filter is in front of this one: every covered request is refused with 400",
            "put envoy.filters.http.jwt_authn before the idempotency filter",
        );
        return;
    }
    let given: BTreeSet<&str> = chain
        .manager
        .list("http_filters")
        .iter()
        .filter_map(|filter| filter.get("typed_config")?.typed()?.1.get("providers"))
        .flat_map(Node::members)
        .filter_map(|(_, provider)| provider.text_of("payload_in_metadata"))
        .collect();
    for key in wanted.difference(&given) {
        overlap.report(
            report,
            Code::ScopeJwt,
            at,
            format!("no provider of jwt_authn has payload_in_metadata: {key}, which the scope's metadata_key names"),
            format!("set payload_in_metadata: {key}"),
        );
    }
}

/// Two filters on one request must not find each other's claims.
pub fn check_pairs(loaded: &[(&Filter, Config)], report: &mut Report) {
    for (index, (filter, config)) in loaded.iter().enumerate() {
        for (other, other_config) in loaded.iter().take(index) {
            let (StoreConfig::Redis(one), StoreConfig::Redis(two)) = (&config.store, &other_config.store)
            else {
                continue;
            };
            let same_chain = filter.chain.map(|(chain, _)| chain) == other.chain.map(|(chain, _)| chain);
            if filter.chain.is_some() && same_chain && one.key_prefix == two.key_prefix {
                report.error(
                    Code::SamePrefix,
                    (&filter.path, filter.plugin.span_at("store.redis.key_prefix")),
                    format!(
                        "two filters in one chain share the key prefix \"{}\": the second finds the claim of the first, and \
                         every request is refused with 409",
                        one.key_prefix
                    ),
                    "give each its own store.redis.key_prefix",
                );
            }
        }
    }
}

/// Where the claims of a rule's scope are in the metadata.
pub fn metadata_keys(rule: &Rule) -> impl Iterator<Item = &str> {
    let parts = if let Scope::Parts(parts) = &rule.scope { parts.as_slice() } else { &[] };
    parts.iter().filter_map(|part| {
        let ScopePart::JwtClaim { metadata_key, .. } = part else { return None };
        Some(metadata_key.as_str())
    })
}
