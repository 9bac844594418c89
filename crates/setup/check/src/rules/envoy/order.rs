//! Checks the order of the filter chain.

use std::collections::BTreeSet;

use envoy_model::envoy::{FilterPosition, HttpFilter, ModuleSettings, MoveTo};
use envoy_model::meaning::Hop;
use envoy_model::paths::overlap::Overlap;
use envoy_yaml::{Filter, Manifest, Span};
use idempotency::config::{Config, Rule, Scope, ScopePart, StoreConfig};

use crate::codes::Code;
use crate::report::Report;

/// Reports the filters that are on the wrong side of the idempotency filter in its chain.
pub fn check(manifest: &Manifest, filter: &Filter, config: &Config, report: &mut Report) {
    check_insertion(filter, report);

    let Some(position) = FilterPosition::for_filter(manifest, filter, config) else {
        return;
    };

    let manager = position.manager;
    let before = position.in_front();
    let at = (
        filter.path.as_str(),
        position.entry().map_or(Span::NONE, HttpFilter::span),
    );

    if before.iter().any(|entry| entry.kind() == "Router") {
        report.error(
            Code::FilterOrder,
            at,
            "the filter is behind the router, and never runs",
            "put it before the router",
        );
    }

    for later in position.behind() {
        check_later_filter(position, later, report);
    }

    for entry in before.iter().filter(|entry| entry.is_rate_limit()) {
        let kind = entry.kind();
        report.warn(
            Code::FilterOrder,
            (manager.path(), entry.span()),
            format!(
                "{kind} is in front of the filter, so the rate limit also counts retries that get \
                 a stored response and never reach your service"
            ),
            rate_limit_advice(position, *entry),
        );
    }

    check_jwt_claims(&manager.http_filters(), &before, filter, config, report);
}

/// Says how a rate limit gets behind the filter, in a way that keeps detached requests detached.
fn rate_limit_advice(position: FilterPosition<'_>, limit: HttpFilter<'_>) -> String {
    const ACCEPT: &str = "accept this with the comment `# validate --allow filter-order`";

    let remedy = if position.config.longest_execute_timeout().is_none() {
        "move it right before the router".to_owned()
    } else if Hop::can_take_limit(position.manifest, position.manager, limit, position.config) {
        format!(
            "place it right before the router, and give --into the flag --vouch-for '{}' (for \
             `protect`, add that name to envoy.vouch_for). The idempotency filter is then inserted in \
             front of the rate limit. Requests that the filter sends to your service itself (detached \
             requests) pass a copy of the rate limit, so a local rate limit can let twice as many \
             requests through (docs/reference/run.md#limit-new-keys)",
            limit.name().unwrap_or(limit.kind())
        )
    } else {
        return format!(
            "behind the filter, this rate limit couldn't count detached requests (those that the \
             filter sends to your service itself). So leave it where it is, allow for retries when \
             you choose the limit, and {ACCEPT}"
        );
    };

    format!(
        "{}. A limit per caller may stay in front of the filter. In that case, {ACCEPT}",
        position.advise_move(&remedy, limit, MoveTo::BeforeRouter)
    )
}

/// Reports a filter behind the idempotency filter that replays must pass too.
fn check_later_filter(position: FilterPosition<'_>, later: HttpFilter<'_>, report: &mut Report) {
    let kind = later.kind();
    let at = (position.manager.path(), later.span());
    let advise = |advice| position.advise_move(advice, later, MoveTo::OtherSide);

    if later.authenticates() {
        report.error(
            Code::FilterOrder,
            at,
            format!(
                "{kind} is behind the filter, so a client whose access was revoked still gets \
                 replays of stored responses"
            ),
            advise("put authentication and authorization before the idempotency filter"),
        );
    } else if kind == "Compressor" {
        report.warn(
            Code::FilterOrder,
            at,
            format!(
                "{kind} is behind the filter, so the stored response is already compressed. Every \
                 retry gets the encoding of the first request, even if its client doesn't accept \
                 that encoding"
            ),
            advise("put the compressor before the idempotency filter"),
        );
    } else if ["Cors", "CorsPolicy"].contains(&kind) {
        report.warn(
            Code::FilterOrder,
            at,
            format!(
                "{kind} is behind the filter, so the filter's error responses and replays have no \
                 CORS headers, and a browser can't read them"
            ),
            advise("put CORS before the idempotency filter"),
        );
    }
}

/// Reports a mesh resource that inserts the filter in front of authentication.
fn check_insertion(filter: &Filter, report: &mut Report) {
    let phase = ModuleSettings::new(filter).phase_before_auth();
    let first = filter
        .insertion
        .as_ref()
        .filter(|(operation, _)| operation == "INSERT_FIRST");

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

/// Reports a scope with a JWT claim if no filter in front verifies the token, or no provider stores
/// the claims under the scope's `metadata_key`.
fn check_jwt_claims(
    entries: &[HttpFilter<'_>],
    before: &[HttpFilter<'_>],
    filter: &Filter,
    config: &Config,
    report: &mut Report,
) {
    let wanted: BTreeSet<&str> = config.active_rules().flat_map(metadata_keys).collect();
    if wanted.is_empty() {
        return;
    }

    let index = config
        .rules
        .iter()
        .position(|rule| metadata_keys(rule).next().is_some())
        .unwrap_or_default();
    let at = (
        filter.path.as_str(),
        filter.plugin.setting_span(index, "scope"),
    );
    let overlap = if before.iter().any(may_hide_jwt_authn) {
        Overlap::Maybe(
            "an earlier filter that is discovered later, or is behind a matcher, may verify the token"
                .to_owned(),
        )
    } else {
        Overlap::Yes
    };

    if !before
        .iter()
        .any(|entry| entry.kind() == "JwtAuthentication")
    {
        report.add_if_covered(
            &overlap,
            Code::ScopeJwt,
            at,
            "a scope uses a claim of a verified token, but no jwt_authn filter is in front of the \
             idempotency filter. Every covered request is therefore refused with 400",
            "put envoy.filters.http.jwt_authn before the idempotency filter",
        );
        return;
    }

    let provided: BTreeSet<&str> = entries
        .iter()
        .flat_map(|entry| entry.jwt_payload_keys())
        .collect();
    for key in wanted.difference(&provided) {
        report.add_if_covered(
            &overlap,
            Code::ScopeJwt,
            at,
            format!(
                "no provider of jwt_authn has payload_in_metadata: {key}, so the filter can't find \
                 the token's claims under the scope's metadata_key"
            ),
            format!(
                "set payload_in_metadata: {key}. If the provider has another name there, write \
                 that name as the scope's metadata_key instead, because other filters may read it"
            ),
        );
    }
}

fn may_hide_jwt_authn(entry: &HttpFilter<'_>) -> bool {
    entry.is_discovered()
        || (entry.contains_type(".ExtensionWithMatcher")
            && entry.contains_type(".JwtAuthentication"))
}

/// Reports two filters in one chain that share a Redis key prefix, and so find each other's claims.
pub fn check_pairs(loaded: &[(&Filter, Config)], report: &mut Report) {
    for (index, (filter, config)) in loaded.iter().enumerate() {
        for (earlier, earlier_config) in loaded.iter().take(index) {
            let (StoreConfig::Redis(redis), StoreConfig::Redis(earlier_redis)) =
                (&config.store, &earlier_config.store)
            else {
                continue;
            };

            let same_chain =
                filter.chain.map(|(chain, _)| chain) == earlier.chain.map(|(chain, _)| chain);
            if filter.chain.is_some() && same_chain && redis.key_prefix == earlier_redis.key_prefix
            {
                report.error(
                    Code::SamePrefix,
                    (&filter.path, filter.plugin.span_at("store.redis.key_prefix")),
                    format!(
                        "two filters in one chain share the key prefix \"{}\": the second finds the claim of the first, and \
                         each request that both cover is refused with 409",
                        redis.key_prefix
                    ),
                    "give each its own store.redis.key_prefix. With a new prefix, retries of earlier requests run \
                     again. So if the filters cover different requests, put their rules into one filter instead",
                );
            }
        }
    }
}

/// Where the claims of a rule's scope are in the metadata.
pub fn metadata_keys(rule: &Rule) -> impl Iterator<Item = &str> {
    let parts = if let Scope::Parts(parts) = &rule.scope {
        parts.as_slice()
    } else {
        &[]
    };
    parts.iter().filter_map(|part| {
        let ScopePart::JwtClaim { metadata_key, .. } = part else {
            return None;
        };
        Some(metadata_key.as_str())
    })
}
