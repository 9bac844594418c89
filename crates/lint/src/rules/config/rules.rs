//! Finds rules that match nothing, or less than they seem to.

use std::collections::BTreeSet;

use idempotency::config::{Config, HostPattern, Matcher, PathMatcher};
use idempotency_manifest::{Filter, Manifest};

use crate::codes::Code;
use crate::model::envoy::ConnectionManager;
use crate::paths::automaton::TooComplex;
use crate::paths::path_set::PathSet;
use crate::paths::route_table::Destinations;
use crate::paths::trie::{Hosts, Trie};
use crate::report::Report;

pub fn check(manifest: &Manifest, filter: &Filter, config: &Config, report: &mut Report) {
    let paths: Vec<PathSet> = config
        .rules
        .iter()
        .map(|rule| PathSet::from_rule(&rule.matcher.path))
        .collect();
    let table = ConnectionManager::containing(manifest, filter)
        .and_then(|(manager, _)| manager.routes(manifest));
    let destinations = table
        .as_ref()
        .and_then(|table| Destinations::new((&table.node).into(), config));
    let (mut reachable, mut has_given_up) = (Trie::default(), false);
    for (index, (rule, own)) in config.rules.iter().zip(&paths).enumerate() {
        let place = |member: &str| format!("rules[{index}]{member}");
        let mut warn = |code, member: &str, message: String, advice: &str| {
            let (path, span) = (place(member), filter.plugin.span_at(&place(member)));
            let path = if filter.path.is_empty() {
                path
            } else {
                format!("{}: {path}", filter.path)
            };
            report.warn(code, (&path, span), message, advice);
        };
        for (at, method) in rule
            .matcher
            .methods
            .iter()
            .enumerate()
            .filter(|(_, method)| is_mistyped(method))
        {
            warn(
                Code::RuleMethod,
                &format!(".match.methods[{at}]"),
                format!("{method} covers only requests with exactly this method"),
                "list each method by its name, such as [\"POST\", \"PATCH\"]",
            );
        }
        if let PathMatcher::Exact(path) | PathMatcher::Prefix(path) = &rule.matcher.path
            && let Some(pattern) = pattern_in(path)
        {
            warn(
                Code::RulePath,
                ".match.path",
                format!(
                    "{pattern} is not a wildcard: exact and prefix are compared as text, so {path} covers hardly any request"
                ),
                "write a prefix up to there, or a regex such as \"/payments/[^/]+/refund\"",
            );
            continue;
        }
        if own.is_empty() {
            warn(
                Code::RulePath,
                ".match.path",
                "no path matches the regex: it has to match the whole path, which begins with \"/\" and has no query".to_owned(),
                "begin it with \"/\", and end it with .* if more may follow",
            );
            continue;
        }
        let hosts = Hosts::from_rule(&rule.matcher.hosts);
        let mut first: Option<usize> = None;
        let search = reachable.find(&hosts.sample(), &own.sample_outlines(), |at| {
            let covers = config
                .rules
                .get(at)
                .zip(paths.get(at))
                .is_some_and(|(earlier, paths)| {
                    covers_methods_and_hosts(&earlier.matcher, &rule.matcher) && paths.includes(own)
                });
            if covers && first.is_none_or(|first| at < first) {
                first = Some(at);
            }
            false
        });
        if let Some(earlier) = first.and_then(|at| config.rules.get(at)) {
            warn(
                Code::RuleUnreachable,
                ".name",
                format!(
                    "rule {} covers nothing: {} comes first and covers all of its requests",
                    rule.name, earlier.name
                ),
                "put the narrower rule first",
            );
            continue;
        }
        reachable.insert(&hosts, &own.outlines, index);
        let is_routed = destinations
            .as_ref()
            .map_or(Ok(true), |routes| routes.take(rule, &hosts, own));
        if matches!(search.and(is_routed), Err(TooComplex))
            && !std::mem::replace(&mut has_given_up, true)
        {
            warn(
                Code::RuleUnchecked,
                ".match",
                format!(
                    "too many rules or routes are alike to tell whether requests reach rule {} and those after it",
                    rule.name
                ),
                "begin each regex with the text that sets it apart",
            );
        }
        if matches!(is_routed, Ok(false)) {
            warn(
                Code::RuleUnrouted,
                ".match",
                format!(
                    "rule {} covers nothing: no route of this file takes requests that it matches",
                    rule.name
                ),
                "compare its hosts and its path with the domains and matches of the routes",
            );
        }
    }
}

/// Any token is a method, so the filter accepts `PSOT`, `*` and `POST|PUT`.
fn is_mistyped(method: &str) -> bool {
    let is_near = |known: &&str| strsim::damerau_levenshtein(method, known) == 1;
    method.contains(['*', '|', '.', '\'']) || ["POST", "PUT", "PATCH", "DELETE"].iter().any(is_near)
}

/// Finds an apparent placeholder in a literal path.
fn pattern_in(path: &str) -> Option<&str> {
    let end = path
        .find('{')
        .and_then(|begin| path.get(begin..))
        .and_then(|rest| rest.get(..=rest.find('}')?));
    let star = path.find('*').and_then(|at| path.get(at..=at));
    let named = path
        .split('/')
        .find(|part| part.len() > 1 && part.starts_with(':'));
    star.or(end).or(named)
}

pub fn covers_methods_and_hosts(wide: &Matcher, narrow: &Matcher) -> bool {
    let methods: BTreeSet<&String> = wide.methods.iter().collect();
    let covers = |pattern: &HostPattern| {
        wide.hosts.iter().any(|wide| match (wide, pattern) {
            (HostPattern::Any, _) => true,
            (HostPattern::Suffix(wide), HostPattern::Exact(host) | HostPattern::Suffix(host)) => {
                host.len() > wide.len() && host.ends_with(wide.as_str()) || wide == host
            }
            (HostPattern::Exact(wide), HostPattern::Exact(host)) => wide == host,
            (HostPattern::Suffix(_) | HostPattern::Exact(_), _) => false,
        })
    };
    narrow.methods.iter().all(|method| methods.contains(method))
        && (wide.hosts.is_empty() || (!narrow.hosts.is_empty() && narrow.hosts.iter().all(covers)))
}
