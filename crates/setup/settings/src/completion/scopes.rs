//! Which scopes `run`'s Envoy can fill.

use std::collections::BTreeSet;

use idempotency::config::{Config, ConfigWarning, Rule, Scope, ScopePart};

/// The filter whose metadata has the claims of a token.
const JWT_AUTHN: &str = "envoy.filters.http.jwt_authn";
const NO_CERTIFICATES: &str = "`run` asks no client for a certificate";

/// The name under which `jwt_authn` must leave the claims.
pub fn metadata_key(config: &Config) -> Result<&str, &'static str> {
    let mut keys = BTreeSet::new();
    for part in config.rules.iter().flat_map(|rule| parts(rule)) {
        if let ScopePart::JwtClaim { metadata_key, .. } = part {
            keys.insert(metadata_key.as_str());
        }
    }

    if keys.len() > 1 {
        return Err(
            "the scopes have several values of metadata_key, and there is one issuer: use the one that is already in \
             use, because with another scope, retries of earlier requests run again",
        );
    }
    keys.pop_first().ok_or(
        "no scope has a claim, so no token would be checked: use --scope jwt:CLAIM, or jwt_claim in a file. With another \
         scope, retries of earlier requests run again",
    )
}

/// A warning for each rule that would refuse every request, because no request can have its scope.
pub fn unworkable_rule_warnings(config: &Config, verifies_tokens: bool) -> Vec<ConfigWarning> {
    config
        .active_rules()
        .filter_map(|rule| scope_warning(config, rule, verifies_tokens))
        .collect()
}

/// Returns a warning if no request under `run` can have some part of the rule's scope.
fn scope_warning(config: &Config, rule: &Rule, verifies_tokens: bool) -> Option<ConfigWarning> {
    let index = config
        .rules
        .iter()
        .position(|listed| listed.name == rule.name)?;
    let why = parts(rule)
        .iter()
        .find_map(|part| obstacle(part, verifies_tokens))?;

    Some(ConfigWarning {
        path: format!("rules[{index}].scope"),
        message: format!(
            "no request of rule {} can have its scope, because {why}",
            rule.name
        ),
    })
}

fn parts(rule: &Rule) -> &[ScopePart] {
    if let Scope::Parts(parts) = &rule.scope {
        parts
    } else {
        &[]
    }
}

/// Why no request under `run` can have this part of a scope.
fn obstacle(part: &ScopePart, verifies_tokens: bool) -> Option<&'static str> {
    let of_claim = (!verifies_tokens)
        .then_some("no token is verified: add --jwks, --jwt-issuer and --jwt-audience");

    match part {
        ScopePart::Header(name) => header_obstacle(name),
        ScopePart::JwtClaim { .. } => of_claim,
        ScopePart::PeerCertificate(_) => Some(NO_CERTIFICATES),
        ScopePart::Property(path) => match *path.iter().map(String::as_str).collect::<Vec<_>>() {
            ["request", "headers", name] => header_obstacle(name),
            ["connection", name] if name.contains("peer_certificate") => Some(NO_CERTIFICATES),
            ["metadata", _, JWT_AUTHN, ..] => of_claim,
            ["metadata" | "filter_state", ..] => Some("no filter of `run` sets that property"),
            ["xds", name, ..] if name.ends_with("_metadata") => {
                Some("nothing in `run`'s Envoy has metadata")
            }
            _ => None,
        },
        ScopePart::Authorization | ScopePart::Cookie(_) | ScopePart::Constant(_) => None,
    }
}

fn header_obstacle(name: &str) -> Option<&'static str> {
    let is_removed = name.starts_with("x-envoy-") && name != "x-envoy-external-address";
    is_removed.then_some("`run` removes the x-envoy-* headers of every peer")
}
