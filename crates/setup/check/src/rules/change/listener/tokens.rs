//! What `jwt_authn` does to the covered requests: which providers verify their tokens, and where
//! those put the claims.

use std::collections::BTreeSet;

use envoy_model::envoy::HttpFilter;
use envoy_model::envoy::spelling::with_proto_names;
use envoy_model::paths::first_match::{TakenRules, reached_entries};
use envoy_yaml::Node;
use idempotency::config::Config;
use serde_json::{Value, json};

use super::dependencies::{Dependencies, Dependency, PATH};
use super::route_settings::RouteSettings;
use super::settings::{fields, items, may_be_on, text};
use super::token_providers::{
    Providers, claims_by_header, fixed_issuer, needed_claims, token_headers,
};

/// The settings of the filter that `Verifier` reads, and those that change no covered request.
#[rustfmt::skip]
const KNOWN_SETTINGS: [&str; 7] = [
    "@type", "bypass_cors_preflight", "providers", "requirement_map", "rules", "stat_prefix", "strip_failure_response",
];

/// A `jwt_authn` filter.
pub struct Verifier {
    providers: Providers,
    /// Each requirement that a covered request may meet, with what selects it.
    choices: Vec<Choice>,
    /// Whether the files show that each covered request meets one of them.
    takes_all: bool,
}

struct Choice {
    /// The `match` of a rule, or the name by which routes ask for it. Null for all requests.
    selector: Value,
    requirement: Value,
    matched_rules: MatchedRules,
}

/// The enforced rules whose requests a [`Choice`] takes.
enum MatchedRules {
    Each,
    /// At least one, but it is not known which.
    OneOrMore,
    Unknown,
    Listed(TakenRules),
}

/// The rule for which a header is traced.
#[derive(Clone, Copy)]
pub struct Reader<'r> {
    pub rule: &'r str,
    /// Whether all other enforced rules read the header too.
    pub is_like_all: bool,
}

/// Requests of a rule that have a token of one issuer.
#[derive(Clone, Copy)]
pub struct Caller<'v> {
    reader: Reader<'v>,
    issuer: &'v str,
    /// If it is set, only the requests that this one takes.
    choice: Option<&'v Choice>,
}

impl Verifier {
    /// `config` is `None` if requests with any path may be covered, and `route_settings` if the
    /// files lack the routes. Returns `None` for any other filter, for one with unknown settings,
    /// and if the files show no requirement for a covered request.
    pub fn new(
        filter: HttpFilter<'_>,
        config: Option<&Config>,
        route_settings: Option<&RouteSettings>,
    ) -> Option<Self> {
        let is_verifier = filter.package() == Some("jwt_authn") && !filter.is_discovered();
        let node = filter.config().filter(|_| is_verifier)?;
        let settings = with_proto_names(node);

        let mut names = settings.as_object()?.keys();
        let has_list = settings.get("rules").is_none_or(Value::is_array);
        if !has_list || !names.all(|name| KNOWN_SETTINGS.contains(&name.as_str())) {
            return None;
        }

        if let Some(RouteSettings::Alike(values)) = route_settings
            && values
                .first()
                .is_some_and(|setting| may_be_on(setting, "/disabled"))
        {
            return None;
        }

        let mut choices = choices_of_routes(&settings, route_settings);
        let do_all_routes_choose = matches!(
            route_settings,
            Some(RouteSettings::Alike(values)) if values.len() == 1 && !choices.is_empty()
        );
        let mut takes_all = false;
        if !do_all_routes_choose {
            takes_all = config.is_some()
                && has_rule_for_all(&settings)
                && route_settings.is_some_and(|routes| routes.values().is_empty());
            choices.extend(choices_of_rules(&settings, node.list("rules"), config));
        }

        if choices.is_empty() {
            return None;
        }

        Some(Self {
            providers: Providers::new(&settings)?,
            choices,
            takes_all,
        })
    }

    /// What it does to the parts that are needed. A provider's name is left out.
    pub fn settings(&self, dependencies: &Dependencies) -> Value {
        let mut choices = Vec::new();
        for choice in &self.choices {
            let own_needs = dependencies.for_rules(|rule| choice.may_take(rule));
            let requirement = self.providers.resolve(&choice.requirement, &own_needs);
            choices.push(json!([choice.selector, requirement]));
        }

        // Envoy may remove the client's value of a header that any provider sets.
        let removed: BTreeSet<String> = self
            .providers
            .all()
            .flat_map(|provider| needed_claims(provider, dependencies).into_keys())
            .collect();

        json!([choices, removed])
    }

    /// Whether no covered request keeps the value with which this header reaches the filter.
    pub fn replaces(&self, header: &str) -> bool {
        let mut requirements = self.choices.iter().map(|choice| &choice.requirement);

        self.takes_all
            && requirements.all(|requirement| self.providers.replace(requirement, header))
    }

    /// Adds the parts by which it chooses a requirement and finds a token.
    pub fn add_reads(&self, dependency: Dependency, dependencies: &mut Dependencies) {
        let mut parts = vec![PATH, "authorization"];

        for provider in self.providers.all() {
            parts.extend(token_headers(provider));
            parts.extend(provider.get("from_cookies").map(|_| "cookie"));
        }
        for choice in &self.choices {
            let headers = items(&choice.selector, "/headers").iter();
            parts.extend(headers.filter_map(|header| text(header, "/name")));
        }

        for part in parts {
            dependencies.add(part, dependency.unshown());
        }
    }

    /// The callers that the files show the rule to have.
    pub fn callers<'v>(&'v self, reader: Reader<'v>) -> Vec<Caller<'v>> {
        let mut callers = Vec::new();

        for choice in self.choices.iter().filter(|choice| choice.takes(reader)) {
            for (issuer, _) in self.providers.named_in(&choice.requirement) {
                let caller = |choice| Caller {
                    reader,
                    issuer,
                    choice,
                };

                callers.push(caller(None));
                if choice.depends_only_on_path() {
                    callers.push(caller(Some(choice)));
                }
            }
        }

        callers
    }

    /// The issuers whose tokens the files show the rule to accept. `None` if a provider may take a
    /// token of any issuer.
    pub fn issuers(&self, reader: Reader<'_>) -> Option<BTreeSet<&str>> {
        let mut issuers = BTreeSet::new();

        for choice in self.choices.iter().filter(|choice| choice.takes(reader)) {
            for (_, provider) in self.providers.named_in(&choice.requirement) {
                issuers.insert(fixed_issuer(provider)?);
            }
        }

        Some(issuers)
    }

    /// The claim that the caller's token puts into the header, if the files show exactly one.
    pub fn claim(&self, caller: Caller<'_>, header: &str) -> Option<&str> {
        let mut claims = BTreeSet::new();

        for choice in self.choices_of(caller)? {
            for (issuer, provider) in self.providers.named_in(&choice.requirement) {
                if issuer == caller.issuer {
                    let setting = claims_by_header(provider).filter(|(name, _)| name == header);
                    claims.extend(setting.map(|(_, claim)| claim));
                }
            }
        }

        claims.pop_first().filter(|_| claims.is_empty())
    }

    /// Those that may take the caller's requests. `None` unless one is known to verify the token.
    fn choices_of(&self, caller: Caller<'_>) -> Option<Vec<&Choice>> {
        let mut choices: Vec<&Choice> = self.choices.iter().collect();
        choices.retain(|choice| choice.may_take(caller.reader.rule));

        let has_issuer = |choice: &Choice| {
            let providers = self.providers.named_in(&choice.requirement);
            providers.iter().any(|(issuer, _)| *issuer == caller.issuer)
        };

        let Some(chosen) = caller.choice else {
            let is_verified = choices
                .iter()
                .any(|choice| choice.takes(caller.reader) && has_issuer(choice));
            return is_verified.then_some(choices);
        };
        if let Some(own) = choices.iter().find(|own| std::ptr::eq(**own, chosen)) {
            return Some(vec![*own]);
        }

        // The choice is another filter's, so any of these may take its requests.
        let is_verified = self.takes_all && choices.iter().copied().all(has_issuer);
        is_verified.then_some(choices)
    }
}

impl Choice {
    fn may_take(&self, rule: &str) -> bool {
        match &self.matched_rules {
            MatchedRules::Each | MatchedRules::OneOrMore | MatchedRules::Unknown => true,
            MatchedRules::Listed(rules) => rules.contains_key(rule),
        }
    }

    /// Whether the files show that it takes requests of the reader.
    fn takes(&self, reader: Reader<'_>) -> bool {
        match &self.matched_rules {
            MatchedRules::Each => true,
            MatchedRules::OneOrMore => reader.is_like_all,
            MatchedRules::Unknown => false,
            MatchedRules::Listed(rules) => rules.get(reader.rule) == Some(&true),
        }
    }

    /// With any other condition, it may be meant for clients that have sent nothing yet.
    fn depends_only_on_path(&self) -> bool {
        let has = |name: &str| self.selector.get(name).is_some();

        self.selector.is_object() && !has("headers") && !has("query_parameters")
    }
}

/// The entries of `requirement_map` that covered routes may name.
fn choices_of_routes(settings: &Value, route_settings: Option<&RouteSettings>) -> Vec<Choice> {
    let is_named = |name: &str| {
        route_settings.is_none_or(|routes| {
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
            matched_rules: match route_settings {
                Some(RouteSettings::Alike(values)) if values.len() == 1 => MatchedRules::Each,
                Some(_) => MatchedRules::OneOrMore,
                None => MatchedRules::Unknown,
            },
        })
        .collect()
}

/// The filter's `rules` that may take a covered request.
fn choices_of_rules(settings: &Value, rules: &[Node], config: Option<&Config>) -> Vec<Choice> {
    let mut takes_all = false;
    let reached: Vec<(&Node, Option<TakenRules>)> = match config {
        Some(config) => {
            let reached = reached_entries(rules, config);
            takes_all = reached.takes_all;

            let entries = reached.entries.into_iter();
            entries.map(|(rule, taken)| (rule, Some(taken))).collect()
        }
        None => rules.iter().map(|rule| (rule, None)).collect(),
    };

    let mut choices = Vec::new();
    for (rule, taken) in reached {
        let rule = with_proto_names(rule);
        let requirement = match text(&rule, "/requirement_name") {
            Some(name) => settings
                .get("requirement_map")
                .and_then(|map| map.get(name)),
            None => rule.get("requires"),
        };
        let selector = rule.get("match").cloned().unwrap_or_default();
        let matched_rules = match taken {
            Some(taken) => MatchedRules::Listed(taken),
            None if rules.len() == 1 || matches_all(&selector) => MatchedRules::OneOrMore,
            None => MatchedRules::Unknown,
        };

        choices.push(Choice {
            selector,
            requirement: requirement.cloned().unwrap_or_default(),
            matched_rules,
        });
    }

    // If all rules agree, it doesn't matter which of them takes a request.
    if let Some(first) = choices.first().map(|choice| choice.requirement.clone())
        && takes_all
        && choices.iter().all(|choice| choice.requirement == first)
    {
        return vec![Choice {
            selector: Value::Null,
            requirement: first,
            matched_rules: MatchedRules::Each,
        }];
    }

    choices
}

/// Whether the `match` of a rule takes all requests.
fn matches_all(selector: &Value) -> bool {
    *selector == json!({ "prefix": "/" })
}

fn has_rule_for_all(settings: &Value) -> bool {
    let rules = items(settings, "/rules").iter();

    rules.filter_map(|rule| rule.get("match")).any(matches_all)
}
