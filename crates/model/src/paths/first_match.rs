//! Finds the entries that take requests of the enforced rules, in a list of which the first match
//! applies, such as the `rules` of `jwt_authn`.

use idempotency::config::{Config, Rule};
use idempotency_manifest::{Node, may_have_variable};

use super::overlap::{Overlap, RuleSet};
use super::path_set::PathSet;
use super::route_match::MatchReader;
use super::trie::Hosts;
use crate::envoy::Route;

pub struct Reached<'m> {
    /// Those that may take a request, in their order.
    pub entries: Vec<&'m Node>,
    /// Whether each request is known to match one of them.
    pub takes_all: bool,
}

/// Each of the `entries` has a `match` like that of a route.
pub fn reached_entries<'m>(entries: &'m [Node], config: &Config) -> Reached<'m> {
    let rules = RuleSet::enforced(config);
    let mut reader = MatchReader::new(config);
    let mut open: Vec<(&Rule, PathSet<'_>)> = config
        .enforced_rules()
        .map(|rule| (rule, PathSet::from_rule(&rule.matcher.path)))
        .collect();
    let mut reached = Vec::new();

    for entry in entries {
        if open.is_empty() {
            break;
        }
        if entry
            .get("match")
            .is_some_and(|condition| condition.any(&may_have_variable))
        {
            reached.push(entry);
            continue;
        }

        let (requests, has_no_other_condition) = reader.read(Route::from(entry).condition());
        let is_open = |rule: &Rule| open.iter().any(|(other, _)| other.name == rule.name);
        let (overlap, _) = rules.find(&requests, &Hosts::default(), &(), is_open);
        if overlap == Overlap::No {
            continue;
        }

        reached.push(entry);
        open.retain(|(rule, paths)| {
            let mut methods = rule.matcher.methods.iter();
            let has_methods = methods.all(|method| requests.has_method(method));
            !(has_no_other_condition && has_methods && requests.paths.includes(paths))
        });
    }

    Reached {
        entries: reached,
        takes_all: open.is_empty(),
    }
}
