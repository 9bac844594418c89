//! Finds the requests that `jwt_authn` lets pass only with a verified token.

use envoy_yaml::Node;
use idempotency::config::{Config, Rule};

use crate::envoy::Route;
use crate::paths::overlap::{Overlap, Requests, RuleSet};
use crate::paths::path_set::PathSet;
use crate::paths::route_match::MatchReader;
use crate::paths::trie::Hosts;

/// The tokens that count.
#[derive(Clone, Copy)]
pub(super) enum WantedToken<'m> {
    Any,
    /// Those whose provider sets this header.
    SetsHeader(&'m str),
}

/// The `rules` of a `jwt_authn` filter, of which the first that matches a request applies.
pub(super) struct JwtRules<'m> {
    settings: &'m Node,
    token: WantedToken<'m>,
    config: &'m Config,
    entries: Vec<JwtRule<'m>>,
    are_rules_guarded: bool,
}

struct JwtRule<'m> {
    requests: Requests<'m>,
    /// Whether it has no further condition, which a client could avoid.
    takes_all: bool,
    demands_token: bool,
}

impl<'m> JwtRules<'m> {
    /// `settings` are the filter's. The wanted ones among `rules` are those that need the token.
    pub fn new(
        settings: &'m Node,
        token: WantedToken<'m>,
        config: &'m Config,
        rules: &RuleSet<'_>,
    ) -> Self {
        let mut all = Self {
            settings,
            token,
            config,
            entries: Vec::new(),
            are_rules_guarded: false,
        };

        let mut reader = MatchReader::new(config);
        for entry in settings.list("rules") {
            let (requests, takes_all) = reader.read(Route::from(entry).condition());
            let demands_token = match entry.text_field("requirement_name") {
                Some(name) => all.is_demanding_requirement(name),
                None => entry
                    .get("requires")
                    .is_some_and(|own| all.is_demanding(own)),
            };
            all.entries.push(JwtRule {
                requests,
                takes_all,
                demands_token,
            });
        }

        all.are_rules_guarded = config
            .active_rules()
            .filter(|rule| matches!(rules.named(&rule.name), Some((_, true))))
            .all(|rule| all.guard_rule(rule, rules));
        all
    }

    /// Whether they guard all requests that the wanted rules match.
    pub const fn guard_rules(&self) -> bool {
        self.are_rules_guarded
    }

    /// Whether they guard the covered requests of a route, which may name its own `requirement`.
    /// With `covers_any_path`, all requests of the route count as covered.
    pub fn guard_covered(
        &self,
        route: Route<'_>,
        requirement: Option<&str>,
        covers_any_path: bool,
    ) -> bool {
        match requirement {
            Some(name) => self.is_demanding_requirement(name),
            None => (!covers_any_path && self.guard_rules()) || self.guard_route(route),
        }
    }

    /// Whether they guard all requests of a route.
    fn guard_route(&self, route: Route<'_>) -> bool {
        let (requests, _) = MatchReader::new(self.config).read(route.condition());

        let mut entries = self.entries.iter().take_while(|entry| entry.demands_token);
        entries.any(|entry| {
            entry.takes_all
                && entry.requests.methods.is_none()
                && entry.requests.paths.includes(&requests.paths)
        })
    }

    /// Whether this entry of `requirement_map` is met only by a wanted token.
    fn is_demanding_requirement(&self, name: &str) -> bool {
        let requirement = self.settings.at(&["requirement_map", name]);
        requirement.is_some_and(|requirement| self.is_demanding(requirement))
    }

    fn guard_rule(&self, rule: &'m Rule, rules: &RuleSet<'_>) -> bool {
        let paths = match self.token {
            // Real clients send a path as it is written, but a forger of a header tries each spelling.
            WantedToken::Any => PathSet::from_rule_as_written(&rule.matcher.path),
            WantedToken::SetsHeader(_) => PathSet::from_rule(&rule.matcher.path),
        };

        for entry in &self.entries {
            let requests = &entry.requests;
            if !entry.demands_token {
                let is_same = |other: &Rule| other.name == rule.name;
                let (overlap, _) = rules.find(requests, &Hosts::default(), &(), is_same);
                if overlap != Overlap::No {
                    return false;
                }
                continue;
            }

            let mut methods = rule.matcher.methods.iter();
            let has_methods = methods.all(|method| requests.has_method(method));
            if entry.takes_all && has_methods && requests.paths.includes(&paths) {
                return true;
            }
        }

        false
    }

    fn is_demanding(&self, requirement: &Node) -> bool {
        let with_audiences = requirement.get("provider_and_audiences");
        if let Some(name) = with_audiences
            .unwrap_or(requirement)
            .text_field("provider_name")
        {
            let provider = self.settings.at(&["providers", name]);
            return provider.is_some_and(|provider| self.is_wanted_provider(provider));
        }

        let needed = requirement.list_at(&["requires_all", "requirements"]);
        let choices = requirement.list_at(&["requires_any", "requirements"]);
        needed.iter().any(|part| self.is_demanding(part))
            || (!choices.is_empty() && choices.iter().all(|choice| self.is_demanding(choice)))
    }

    fn is_wanted_provider(&self, provider: &Node) -> bool {
        let WantedToken::SetsHeader(header) = self.token else {
            return true;
        };
        let claims = provider.list("claim_to_headers").iter();

        claims
            .filter_map(|claim| claim.text_field("header_name"))
            .chain(provider.text_field("forward_payload_header"))
            .any(|name| name.eq_ignore_ascii_case(header))
    }
}
