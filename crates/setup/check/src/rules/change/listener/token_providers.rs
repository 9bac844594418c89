//! Reads the providers of `jwt_authn`, and the requirements that combine them.

use std::collections::BTreeMap;

use envoy_yaml::has_variable;
use serde_json::{Map, Value, json};

use super::dependencies::{CLAIMS, Dependencies, STATE};
use super::settings::{fields, items, may_be_on, remove_field, text};

/// The settings of a provider that only decide whether it accepts a token.
#[rustfmt::skip]
const TOKEN_CHECKS: [&str; 8] = [
    "audiences", "clock_skew_seconds", "jwt_cache_config", "local_jwks", "max_lifetime", "remote_jwks",
    "require_expiration", "subjects",
];
/// The settings of a provider that write metadata, beside the one for the claims.
const OTHER_METADATA: [&str; 2] = ["failed_status_in_metadata", "header_in_metadata"];
/// The settings of a provider that say where a request has its token.
const TOKEN_PLACES: [&str; 3] = ["from_cookies", "from_headers", "from_params"];
const ALLOW_MISSING: &str = "allow_missing";
const ALLOW_FAILED: &str = "allow_missing_or_failed";

/// The providers of a filter, by their names.
pub struct Providers(Map<String, Value>);

/// What the `TOKEN_CHECKS` can do to a request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Checks {
    OnlyRefuse,
    /// A request whose token fails them may pass with other claims, or with none.
    ChooseClaims,
}

impl Providers {
    /// `settings` are the filter's.
    pub fn new(settings: &Value) -> Option<Self> {
        Some(Self(settings.get("providers")?.as_object()?.clone()))
    }

    pub fn all(&self) -> impl Iterator<Item = &Value> {
        self.0.values()
    }

    /// Those that a requirement names, each with its issuer, or else its name.
    pub fn named_in<'p>(&'p self, requirement: &'p Value) -> Vec<(&'p str, &'p Value)> {
        let names = fields(requirement, "provider_name").into_iter();

        let mut named = Vec::new();
        for name in names.filter_map(Value::as_str) {
            if let Some(provider) = self.0.get(name) {
                named.push((text(provider, "/issuer").unwrap_or(name), provider));
            }
        }
        named
    }

    /// Whether each request that meets the requirement loses the value with which it has sent this
    /// header. A provider removes that even if the token lacks the claim.
    pub fn replace(&self, requirement: &Value, header: &str) -> bool {
        if let Some(provider) = self.single(requirement) {
            return claims_by_header(provider).any(|(name, _)| name == header);
        }

        let replaces = |part: &Value| self.replace(part, header);
        let parts = items(requirement, "/requires_all/requirements");
        let alternatives = items(requirement, "/requires_any/requirements");
        parts.iter().any(replaces)
            || (!alternatives.is_empty() && alternatives.iter().all(replaces))
    }

    /// What a requirement does to the needed parts. It has each provider's settings in place of its
    /// name.
    pub fn resolve(&self, requirement: &Value, dependencies: &Dependencies) -> Value {
        self.resolve_part(
            requirement,
            self.checks(requirement, dependencies),
            dependencies,
        )
    }

    fn resolve_part(
        &self,
        requirement: &Value,
        checks: Checks,
        dependencies: &Dependencies,
    ) -> Value {
        if let Some(provider) = self.single(requirement) {
            let audiences = requirement.pointer("/provider_and_audiences/audiences");
            let audiences = audiences.filter(|_| checks == Checks::ChooseClaims);
            return json!([provider_settings(provider, checks, dependencies), audiences]);
        }

        let resolve = |part: &Value| self.resolve_part(part, checks, dependencies);

        let parts = items(requirement, "/requires_all/requirements");
        if !parts.is_empty() {
            return json!({ "all": parts.iter().map(resolve).collect::<Value>() });
        }

        let alternatives = items(requirement, "/requires_any/requirements").iter();
        let (allowances, others): (Vec<_>, Vec<_>) =
            alternatives.partition(|part| is_allowance(part));
        if !others.is_empty() {
            let others: Value = others.into_iter().map(resolve).collect();
            return json!({ "any": [others, allowances] });
        }

        // An allowance that stands beside no provider verifies a token with any of them.
        if is_allowance(requirement) || !allowances.is_empty() {
            let settings = |provider| provider_settings(provider, checks, dependencies);
            return json!([requirement, self.all().map(settings).collect::<Value>()]);
        }

        requirement.clone()
    }

    /// The provider of a requirement that consists of one.
    fn single(&self, requirement: &Value) -> Option<&Value> {
        let name = text(requirement, "/provider_name")
            .or_else(|| text(requirement, "/provider_and_audiences/provider_name"))?;

        self.0.get(name)
    }

    /// What the checks can do under the requirements that `settings` have at any depth.
    fn checks(&self, settings: &Value, dependencies: &Dependencies) -> Checks {
        let mut lists = fields(settings, "requires_any").into_iter();
        let has_fallback = !fields(settings, ALLOW_FAILED).is_empty()
            || lists.any(|list| self.has_fallback(items(list, "/requirements"), dependencies));

        if has_fallback {
            Checks::ChooseClaims
        } else {
            Checks::OnlyRefuse
        }
    }

    /// Whether a request that fails one alternative may pass another, and get other claims there.
    fn has_fallback(&self, alternatives: &[Value], dependencies: &Dependencies) -> bool {
        let mut earlier: Vec<&Value> = Vec::new();

        // `allow_missing` refuses a token that fails.
        for alternative in alternatives
            .iter()
            .filter(|part| part.get(ALLOW_MISSING).is_none())
        {
            let Some(provider) = self.single(alternative) else {
                return true;
            };
            if earlier
                .iter()
                .any(|other| compete(provider, other, dependencies))
            {
                return true;
            }
            earlier.push(provider);
        }

        false
    }
}

/// Removes the checks of tokens from the entry of a `jwt_authn`, if they only refuse under each of
/// its requirements.
pub fn remove_token_checks(entry: &mut Value, dependencies: &Dependencies) {
    let providers = entry.get("typed_config").and_then(Providers::new);
    if providers
        .is_none_or(|providers| providers.checks(entry, dependencies) == Checks::ChooseClaims)
    {
        return;
    }

    if let Some(Value::Object(providers)) = entry.pointer_mut("/typed_config/providers") {
        for provider in providers.values_mut().filter_map(Value::as_object_mut) {
            provider.retain(|field, _| !TOKEN_CHECKS.contains(&field.as_str()));
        }
    }
}

fn is_allowance(requirement: &Value) -> bool {
    requirement.get(ALLOW_MISSING).is_some() || requirement.get(ALLOW_FAILED).is_some()
}

/// Whether both providers may accept one request, and write different values for it.
fn compete(one: &Value, other: &Value, dependencies: &Dependencies) -> bool {
    // A request may have a token for each.
    if TOKEN_PLACES
        .iter()
        .any(|place| one.get(place) != other.get(place))
    {
        return true;
    }

    let have_other_issuers = fixed_issuer(one)
        .zip(fixed_issuer(other))
        .is_some_and(|(first, second)| first != second);
    let writes = |provider: &Value| {
        let mut settings = provider_settings(provider, Checks::OnlyRefuse, dependencies);
        remove_field(&mut settings, "/0/issuer");
        settings
    };

    !have_other_issuers && writes(one) != writes(other)
}

/// `None` if the provider may take a token of any issuer.
pub fn fixed_issuer(provider: &Value) -> Option<&str> {
    text(provider, "/issuer").filter(|issuer| !issuer.is_empty() && !has_variable(issuer))
}

/// A provider without the settings that change no needed part.
fn provider_settings(provider: &Value, checks: Checks, dependencies: &Dependencies) -> Value {
    let mut unneeded = vec!["claim_to_headers"];

    if checks == Checks::OnlyRefuse {
        unneeded.extend(TOKEN_CHECKS);
    }
    if dependencies.on_parts(&[STATE]).is_none() {
        unneeded.extend(OTHER_METADATA);
    }
    if dependencies.on_parts(&[CLAIMS, STATE]).is_none() {
        unneeded.extend(["normalize_payload_in_metadata", "payload_in_metadata"]);
    }
    if text(provider, "/forward_payload_header")
        .is_none_or(|header| dependencies.on_header(header).is_none())
    {
        unneeded.extend(["forward_payload_header", "pad_forward_payload_header"]);
    }

    // Without `forward`, it removes the token from where it has found it.
    let mut places = token_headers(provider).chain(["authorization"]);
    let is_token_needed = provider.get("from_params").is_some()
        || provider.get("from_cookies").is_some()
        || places.any(|header| dependencies.on_header(header).is_some());
    if !is_token_needed || !may_be_on(provider, "/forward") {
        unneeded.push("forward");
    }

    let mut settings = provider.clone();
    for name in unneeded {
        remove_field(&mut settings, &format!("/{name}"));
    }
    json!([settings, needed_claims(provider, dependencies)])
}

/// The entries of `claim_to_headers` without their headers, by the needed header that they set.
pub fn needed_claims(
    provider: &Value,
    dependencies: &Dependencies,
) -> BTreeMap<String, Vec<Value>> {
    let mut claims: BTreeMap<String, Vec<Value>> = BTreeMap::new();

    for entry in items(provider, "/claim_to_headers") {
        let header = text(entry, "/header_name").unwrap_or_default();
        if dependencies.on_header(header).is_some() {
            let mut claim = entry.clone();
            remove_field(&mut claim, "/header_name");
            claims
                .entry(header.to_ascii_lowercase())
                .or_default()
                .push(claim);
        }
    }

    claims
}

/// Each header, in lower case, with the claim that a provider puts into it.
pub fn claims_by_header(provider: &Value) -> impl Iterator<Item = (String, &str)> {
    items(provider, "/claim_to_headers")
        .iter()
        .filter_map(|entry| {
            let header = text(entry, "/header_name")?.to_ascii_lowercase();
            Some((header, text(entry, "/claim_name")?))
        })
}

pub fn token_headers(provider: &Value) -> impl Iterator<Item = &str> {
    let places = items(provider, "/from_headers").iter();

    places.filter_map(|place| text(place, "/name"))
}
