//! What `jwt_authn` does to the covered requests: which providers verify their tokens, and where
//! those put the claims.

use std::collections::{BTreeMap, BTreeSet};

use idempotency::config::Config;
use idempotency_manifest::Node;
use idempotency_model::envoy::HttpFilter;
use idempotency_model::envoy::spelling::with_proto_names;
use idempotency_model::paths::first_match::{Reached, reached_entries};
use serde_json::{Map, Value, json};

use super::front::{RouteSettings, fields, items, may_be_on, remove_field, text};
use super::needs::{CLAIMS, Dependence, Needs, PATH, STATE};

/// The settings of a provider that only decide whether it accepts a token.
#[rustfmt::skip]
const TOKEN_CHECKS: [&str; 8] = [
    "audiences", "clock_skew_seconds", "jwt_cache_config", "local_jwks", "max_lifetime", "remote_jwks",
    "require_expiration", "subjects",
];
/// The settings of a provider that write metadata, beside the one for the claims.
const OTHER_METADATA: [&str; 2] = ["failed_status_in_metadata", "header_in_metadata"];
/// The settings of the filter that `Verifier` reads, and those that change no covered request.
#[rustfmt::skip]
const KNOWN_SETTINGS: [&str; 7] = [
    "@type", "bypass_cors_preflight", "providers", "requirement_map", "rules", "stat_prefix", "strip_failure_response",
];

/// A `jwt_authn` filter.
pub struct Verifier {
    providers: Map<String, Value>,
    /// Each requirement that a covered request may meet, with what selects it.
    choices: Vec<Choice>,
}

struct Choice {
    /// The `match` of a rule, or the name by which routes ask for it. Null for all requests.
    selector: Value,
    requirement: Value,
}

impl Verifier {
    /// `config` is `None` if requests with any path may be covered, and `of_routes` if the files
    /// lack the routes. Returns `None` for any other filter, for one with unknown settings, and
    /// if the files show no requirement for a covered request.
    pub fn new(
        filter: HttpFilter<'_>,
        config: Option<&Config>,
        of_routes: Option<&RouteSettings>,
    ) -> Option<Self> {
        let is_verifier = filter.package() == Some("jwt_authn") && !filter.is_discovered();
        let node = filter.config().filter(|_| is_verifier)?;
        let settings = with_proto_names(node);

        let mut names = settings.as_object()?.keys();
        let has_list = settings.get("rules").is_none_or(Value::is_array);
        if !has_list || !names.all(|name| KNOWN_SETTINGS.contains(&name.as_str())) {
            return None;
        }

        if let Some(RouteSettings::Alike(values)) = of_routes
            && values
                .first()
                .is_some_and(|setting| may_be_on(setting, "/disabled"))
        {
            return None;
        }

        let mut choices = choices_of_routes(&settings, of_routes);
        let do_all_routes_choose = matches!(
            of_routes,
            Some(RouteSettings::Alike(values)) if values.len() == 1 && !choices.is_empty()
        );
        if !do_all_routes_choose {
            choices.extend(choices_of_rules(&settings, node.list("rules"), config));
        }

        if choices.is_empty() {
            return None;
        }

        Some(Self {
            providers: settings.get("providers")?.as_object()?.clone(),
            choices,
        })
    }

    /// What it does to the parts that are needed. A provider's name is left out.
    pub fn settings(&self, needs: &Needs) -> Value {
        let mut choices = Vec::new();
        for choice in &self.choices {
            let requirement = self.with_providers(&choice.requirement, needs);
            choices.push(json!([choice.selector, requirement]));
        }

        // Envoy may remove the client's value of a header that any provider sets.
        let removed: BTreeSet<String> = self
            .providers
            .values()
            .flat_map(|provider| needed_claims(provider, needs).into_keys())
            .collect();

        json!([choices, removed])
    }

    /// Puts into a requirement each provider's settings in place of its name.
    fn with_providers(&self, requirement: &Value, needs: &Needs) -> Value {
        let name = text(requirement, "/provider_name")
            .or_else(|| text(requirement, "/provider_and_audiences/provider_name"));
        if let Some(provider) = name.and_then(|name| self.providers.get(name)) {
            return provider_settings(provider, needs);
        }

        let resolve = |part: &Value| self.with_providers(part, needs);
        match requirement {
            Value::Object(members) => members
                .iter()
                .map(|(name, part)| (name.clone(), resolve(part)))
                .collect(),
            Value::Array(parts) => parts.iter().map(resolve).collect(),
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {
                requirement.clone()
            }
        }
    }

    /// Adds the parts by which it chooses a requirement and finds a token.
    pub fn add_reads(&self, dependence: Dependence, needs: &mut Needs) {
        let mut parts = vec![PATH, "authorization"];

        for provider in self.providers.values() {
            parts.extend(token_headers(provider));
            parts.extend(provider.get("from_cookies").map(|_| "cookie"));
        }
        for choice in &self.choices {
            let headers = items(&choice.selector, "/headers").iter();
            parts.extend(headers.filter_map(|header| text(header, "/name")));
        }

        for part in parts {
            needs.add(part, dependence.unshown());
        }
    }

    /// The issuers of the tokens of covered requests.
    pub fn issuers(&self) -> BTreeSet<&str> {
        let providers = self.used_providers().into_iter();

        providers.map(|(issuer, _)| issuer).collect()
    }

    /// The claim that a token of this issuer puts into the header, if there is exactly one.
    pub fn claim(&self, issuer: &str, header: &str) -> Option<&str> {
        let mut claims = BTreeSet::new();

        for (other, provider) in self.used_providers() {
            if other == issuer {
                let setting = claims_by_header(provider).filter(|(name, _)| name == header);
                claims.extend(setting.map(|(_, claim)| claim));
            }
        }

        claims.pop_first().filter(|_| claims.is_empty())
    }

    /// The providers that a requirement names, each with its issuer, or else its name.
    fn used_providers(&self) -> Vec<(&str, &Value)> {
        let names: BTreeSet<&str> = self
            .choices
            .iter()
            .flat_map(|choice| fields(&choice.requirement, "provider_name"))
            .filter_map(Value::as_str)
            .collect();

        let mut used = Vec::new();
        for name in names {
            if let Some(provider) = self.providers.get(name) {
                used.push((text(provider, "/issuer").unwrap_or(name), provider));
            }
        }
        used
    }
}

/// The entries of `requirement_map` that covered routes may name.
fn choices_of_routes(settings: &Value, of_routes: Option<&RouteSettings>) -> Vec<Choice> {
    let is_named = |name: &str| {
        of_routes.is_none_or(|routes| {
            let mut settings = routes.values().iter();
            settings.any(|setting| fields(setting, "requirement_name").contains(&&json!(name)))
        })
    };

    let requirements = settings.get("requirement_map").and_then(Value::as_object);
    let mut named: Vec<_> = requirements.into_iter().flatten().collect();
    named.retain(|(name, _)| is_named(name));
    named.sort_by_key(|(name, _)| *name);

    named
        .into_iter()
        .map(|(name, requirement)| Choice {
            selector: json!(name),
            requirement: requirement.clone(),
        })
        .collect()
}

/// The filter's `rules` that may take a covered request.
fn choices_of_rules(settings: &Value, rules: &[Node], config: Option<&Config>) -> Vec<Choice> {
    let reached = match config {
        Some(config) => reached_entries(rules, config),
        None => Reached {
            entries: rules.iter().collect(),
            takes_all: false,
        },
    };

    let mut choices = Vec::new();
    for rule in reached.entries.into_iter().map(with_proto_names) {
        let requirement = match text(&rule, "/requirement_name") {
            Some(name) => settings
                .get("requirement_map")
                .and_then(|map| map.get(name)),
            None => rule.get("requires"),
        };
        choices.push(Choice {
            selector: rule.get("match").cloned().unwrap_or_default(),
            requirement: requirement.cloned().unwrap_or_default(),
        });
    }

    // If all rules agree, it doesn't matter which of them takes a request.
    if let Some(first) = choices.first().map(|choice| choice.requirement.clone())
        && reached.takes_all
        && choices.iter().all(|choice| choice.requirement == first)
    {
        return vec![Choice {
            selector: Value::Null,
            requirement: first,
        }];
    }

    choices
}

/// A provider without the settings that change no needed part.
fn provider_settings(provider: &Value, needs: &Needs) -> Value {
    let mut unneeded = Vec::from(TOKEN_CHECKS);
    unneeded.push("claim_to_headers");

    if needs.of_parts(&[STATE]).is_none() {
        unneeded.extend(OTHER_METADATA);
    }
    if needs.of_parts(&[CLAIMS, STATE]).is_none() {
        unneeded.extend(["normalize_payload_in_metadata", "payload_in_metadata"]);
    }
    if text(provider, "/forward_payload_header")
        .is_none_or(|header| needs.of_header(header).is_none())
    {
        unneeded.extend(["forward_payload_header", "pad_forward_payload_header"]);
    }

    // Without `forward`, it removes the token from where it has found it.
    let mut places = token_headers(provider).chain(["authorization"]);
    let is_token_needed = provider.get("from_params").is_some()
        || provider.get("from_cookies").is_some()
        || places.any(|header| needs.of_header(header).is_some());
    if !is_token_needed || !may_be_on(provider, "/forward") {
        unneeded.push("forward");
    }

    let mut settings = provider.clone();
    for name in unneeded {
        remove_field(&mut settings, &format!("/{name}"));
    }
    json!([settings, needed_claims(provider, needs)])
}

/// The entries of `claim_to_headers` without their headers, by the needed header that they set.
fn needed_claims(provider: &Value, needs: &Needs) -> BTreeMap<String, Vec<Value>> {
    let mut claims: BTreeMap<String, Vec<Value>> = BTreeMap::new();

    for entry in items(provider, "/claim_to_headers") {
        let header = text(entry, "/header_name").unwrap_or_default();
        if needs.of_header(header).is_some() {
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
fn claims_by_header(provider: &Value) -> impl Iterator<Item = (String, &str)> {
    items(provider, "/claim_to_headers")
        .iter()
        .filter_map(|entry| {
            let header = text(entry, "/header_name")?.to_ascii_lowercase();
            Some((header, text(entry, "/claim_name")?))
        })
}

fn token_headers(provider: &Value) -> impl Iterator<Item = &str> {
    let places = items(provider, "/from_headers").iter();

    places.filter_map(|place| text(place, "/name"))
}

/// Removes the checks of tokens from the entry of a `jwt_authn` that is no [`Verifier`].
pub fn remove_token_checks(entry: &mut Value) {
    let Some(Value::Object(providers)) = entry.pointer_mut("/typed_config/providers") else {
        return;
    };

    for provider in providers.values_mut().filter_map(Value::as_object_mut) {
        provider.retain(|field, _| !TOKEN_CHECKS.contains(&field.as_str()));
    }
}
