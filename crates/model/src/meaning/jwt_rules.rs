//! Finds the requests that `jwt_authn` lets pass only with a token whose provider sets a certain
//! header.

use idempotency::config::{Config, Rule};
use idempotency_manifest::Node;

use crate::envoy::Route;
use crate::paths::overlap::{Overlap, Requests, RuleSet};
use crate::paths::path_set::PathSet;
use crate::paths::route_match::MatchReader;
use crate::paths::trie::Hosts;

/// The `rules` of a `jwt_authn` filter, of which the first that matches a request applies.
pub(super) struct JwtRules<'m> {
    settings: &'m Node,
    header: &'m str,
    config: &'m Config,
    entries: Vec<JwtRule<'m>>,
    are_rules_guarded: bool,
}

struct JwtRule<'m> {
    requests: Requests<'m>,
    /// Whether it has no further condition, which a client could avoid.
    takes_all: bool,
    sets_header: bool,
}

impl<'m> JwtRules<'m> {
    /// `settings` are the filter's. The wanted ones among `rules` are those that read the header.
    pub fn new(
        settings: &'m Node,
        header: &'m str,
        config: &'m Config,
        rules: &RuleSet<'_>,
    ) -> Self {
        let mut all = Self {
            settings,
            header,
            config,
            entries: Vec::new(),
            are_rules_guarded: false,
        };

        let mut reader = MatchReader::new(config);
        for entry in settings.list("rules") {
            let (requests, takes_all) = reader.read(Route::from(entry).condition());
            let sets_header = match entry.text_field("requirement_name") {
                Some(name) => all.is_setting_requirement(name),
                None => entry.get("requires").is_some_and(|own| all.is_setting(own)),
            };
            all.entries.push(JwtRule {
                requests,
                takes_all,
                sets_header,
            });
        }

        all.are_rules_guarded = config
            .active_rules()
            .filter(|rule| matches!(rules.named(&rule.name), Some((_, true))))
            .all(|rule| all.guard_rule(rule, rules));
        all
    }

    /// Whether they guard all requests that the header's rules match.
    pub const fn guard_rules(&self) -> bool {
        self.are_rules_guarded
    }

    /// Whether they guard all requests of a route.
    pub fn guard_route(&self, route: Route<'_>) -> bool {
        let (requests, _) = MatchReader::new(self.config).read(route.condition());

        let mut entries = self.entries.iter().take_while(|entry| entry.sets_header);
        entries.any(|entry| {
            entry.takes_all
                && entry.requests.methods.is_none()
                && entry.requests.paths.includes(&requests.paths)
        })
    }

    /// Whether this entry of `requirement_map` is met only by a token that sets the header.
    pub fn is_setting_requirement(&self, name: &str) -> bool {
        let requirement = self.settings.at(&["requirement_map", name]);
        requirement.is_some_and(|requirement| self.is_setting(requirement))
    }

    fn guard_rule(&self, rule: &'m Rule, rules: &RuleSet<'_>) -> bool {
        let paths = PathSet::from_rule(&rule.matcher.path);

        for entry in &self.entries {
            let requests = &entry.requests;
            if !entry.sets_header {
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

    fn is_setting(&self, requirement: &Node) -> bool {
        let with_audiences = requirement.get("provider_and_audiences");
        if let Some(name) = with_audiences
            .unwrap_or(requirement)
            .text_field("provider_name")
        {
            let provider = self.settings.at(&["providers", name]);
            return provider.is_some_and(|provider| self.is_setting_provider(provider));
        }

        let needed = requirement.list_at(&["requires_all", "requirements"]);
        let choices = requirement.list_at(&["requires_any", "requirements"]);
        needed.iter().any(|part| self.is_setting(part))
            || (!choices.is_empty() && choices.iter().all(|choice| self.is_setting(choice)))
    }

    fn is_setting_provider(&self, provider: &Node) -> bool {
        let claims = provider.list("claim_to_headers").iter();

        claims
            .filter_map(|claim| claim.text_field("header_name"))
            .chain(provider.text_field("forward_payload_header"))
            .any(|name| name.eq_ignore_ascii_case(self.header))
    }
}
