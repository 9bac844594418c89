//! Finds the entries that take requests of the enforced rules, in a list of which the first match
//! applies, such as the `rules` of `jwt_authn`.

use std::collections::BTreeMap;

use envoy_yaml::{Node, may_have_variable};
use idempotency::config::{Config, Rule};

use super::overlap::{Overlap, Precedence, Requests, RuleSet};
use super::path_set::PathSet;
use super::route_match::MatchReader;
use super::trie::Hosts;
use crate::envoy::Route;

pub struct Reached<'m> {
    /// Those that may take a request, in their order.
    pub entries: Vec<(&'m Node, TakenRules)>,
    /// Whether each request is known to match one of them.
    pub takes_all: bool,
}

/// The rules whose requests an entry may take, by name, each with whether it is known to take some.
pub type TakenRules = BTreeMap<String, bool>;

/// A rule of which some requests may pass the entries so far.
struct OpenRule<'c> {
    rule: &'c Rule,
    paths: PathSet<'c>,
    is_partly_taken: bool,
}

/// The requests of the entries so far, without those entries whose conditions a client can avoid.
struct Earlier<'c>(Vec<Requests<'c>>);

impl Precedence for Earlier<'_> {
    fn takes_request(&self, method: &str, path: &str) -> bool {
        self.0.iter().any(|requests| {
            requests.has_method(method) && requests.paths.contains(path) != Some(false)
        })
    }
}

/// Each of the `entries` has a `match` like that of a route.
pub fn reached_entries<'m>(entries: &'m [Node], config: &Config) -> Reached<'m> {
    let rules = RuleSet::enforced(config);
    let mut reader = MatchReader::new(config);
    let mut open: Vec<OpenRule<'_>> = config.enforced_rules().map(OpenRule::new).collect();
    let mut earlier = Earlier(Vec::new());
    let mut reached = Vec::new();

    for entry in entries {
        if open.is_empty() {
            break;
        }
        if entry
            .get("match")
            .is_some_and(|condition| condition.any(&may_have_variable))
        {
            let names = open.iter().map(|open| (open.rule.name.clone(), false));
            reached.push((entry, names.collect()));
            continue;
        }

        let (requests, has_no_other_condition) = reader.read(Route::from(entry).condition());
        let hosts = hosts_of(&requests);
        if rules.find(&requests, &hosts, &(), |_| true).0 == Overlap::No {
            continue;
        }

        let mut taken = TakenRules::new();
        open.retain_mut(|open| {
            let takes_rest = has_no_other_condition && open.is_within(&requests);
            let overlap = if takes_rest && !open.is_partly_taken {
                Overlap::Yes
            } else {
                let is_same = |other: &Rule| other.name == open.rule.name;
                rules.find(&requests, &hosts, &earlier, is_same).0
            };

            if overlap != Overlap::No {
                taken.insert(open.rule.name.clone(), overlap == Overlap::Yes);
                open.is_partly_taken = true;
            }
            !takes_rest
        });

        if !taken.is_empty() {
            reached.push((entry, taken));
        }
        if has_no_other_condition {
            earlier.0.push(requests);
        }
    }

    Reached {
        entries: reached,
        takes_all: open.is_empty(),
    }
}

impl<'c> OpenRule<'c> {
    fn new(rule: &'c Rule) -> Self {
        Self {
            rule,
            paths: PathSet::from_rule(&rule.matcher.path),
            is_partly_taken: false,
        }
    }

    fn is_within(&self, requests: &Requests<'_>) -> bool {
        let mut methods = self.rule.methods();

        methods.all(|method| requests.has_method(method)) && requests.paths.includes(&self.paths)
    }
}

/// The host that an entry asks for, or else all hosts.
fn hosts_of(requests: &Requests<'_>) -> Hosts {
    let exact = requests.host_conditions.iter().flatten();

    // A name with a dot at its end is another spelling of a rule's host.
    let plain = exact.filter(|host| !host.ends_with('.') && !host.contains(".:"));
    Hosts::new(plain.map(String::as_str).take(1))
}
