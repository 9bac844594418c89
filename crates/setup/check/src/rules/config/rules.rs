//! Finds rules that match nothing, or less than they seem to.

use std::collections::BTreeSet;
use std::time::UNIX_EPOCH;

use envoy_model::automaton::TooComplex;
use envoy_model::envoy::FilterPosition;
use envoy_model::meaning::{Change, Effects};
use envoy_model::paths::path_set::PathSet;
use envoy_model::paths::route_table::Destinations;
use envoy_model::paths::trie::{Hosts, Trie};
use envoy_yaml::{Filter, Manifest, Span};
use idempotency::clock::UnixTime;
use idempotency::config::{Config, HostPattern, Matcher, Mode, Rule};

use super::path_mistakes::{self, PathMistake};
use crate::codes::Code;
use crate::report::Report;

/// Ends each advice that moves requests from one rule to another.
const KEEP_RECORDS: &str = "If another rule already protects these requests, give this \
    one the same scope, namespace and mode, or their retries run again";

/// Warns of rules with a mistyped method or path, and of those that get no requests because an
/// earlier rule takes them all or no route does.
pub fn check(manifest: &Manifest, filter: &Filter, config: &Config, report: &mut Report) {
    let paths: Vec<PathSet> = config
        .rules
        .iter()
        .map(|rule| PathSet::from_rule(&rule.matcher.path))
        .collect();

    let table = FilterPosition::for_filter(manifest, filter, config)
        .filter(|position| !may_route_other_target(*position))
        .and_then(|position| position.manager.routes(manifest));
    let destinations = table
        .as_ref()
        .and_then(|table| Destinations::new((&table.node).into(), config));
    let mut reachable = Trie::default();
    let mut has_given_up = false;

    for (index, (rule, rule_paths)) in config.rules.iter().zip(&paths).enumerate() {
        let mut warnings = RuleWarnings {
            filter,
            index,
            report,
        };
        check_methods(rule, &mut warnings);
        check_not_before(rule, &mut warnings);
        let is_path_usable = check_path(rule, rule_paths, &mut warnings);
        if !is_path_usable {
            continue;
        }
        check_word_class(rule, &mut warnings);

        let hosts = Hosts::from_rule(&rule.matcher.hosts);
        let mut first: Option<usize> = None;
        // The trie offers the earlier rules, and the closure returns `false` to see them all.
        let search = reachable.any_overlapping(
            &hosts.sample(),
            &rule_paths.sample_outlines(),
            |candidate| {
                if covers_rule(config, &paths, candidate, index)
                    && first.is_none_or(|first| candidate < first)
                {
                    first = Some(candidate);
                }
                false
            },
        );
        if let Some(earlier) = first.and_then(|first| config.rules.get(first)) {
            warn_of_unreachable(rule, earlier, &mut warnings);
            continue;
        }
        reachable.insert(&hosts, &rule_paths.outlines, index);

        let is_routed = match &destinations {
            Some(routes) => routes.may_route(rule, &hosts, rule_paths),
            None => Ok(true),
        };
        if matches!(search.and(is_routed), Err(TooComplex)) && !has_given_up {
            has_given_up = true;
            warn_of_unchecked(rule, &mut warnings);
        }
        if matches!(is_routed, Ok(false)) {
            warn_of_unrouted(rule, &mut warnings);
        }
    }
}

/// Whether Envoy may choose the route by another method, host or path than the filter sees. The
/// routes then don't tell whether a rule gets requests.
fn may_route_other_target(position: FilterPosition<'_>) -> bool {
    let is_routed_earlier = Effects::in_front(position)
        .iter()
        .any(Effects::may_keep_route_of_changed_target);
    let is_routed_later =
        Effects::for_filters(position.manifest, position.manager, &position.behind())
            .iter()
            .any(|effects| {
                effects.on_target() != Change::No && !effects.filter.keeps_incoming_route()
            });

    is_routed_earlier || is_routed_later
}

/// Whether the rule at the index `wide` takes all requests of the one at `narrow`. `paths` has the
/// paths of each rule.
fn covers_rule(config: &Config, paths: &[PathSet], wide: usize, narrow: usize) -> bool {
    let rule_at = |index: usize| config.rules.get(index).zip(paths.get(index));
    let Some((wide, wide_paths)) = rule_at(wide) else {
        return false;
    };
    let Some((narrow, narrow_paths)) = rule_at(narrow) else {
        return false;
    };

    // `wide` must not yield any of these paths to the later rule.
    covers_methods_and_hosts(&wide.matcher, &narrow.matcher)
        && wide_paths.includes(narrow_paths)
        && wide.matcher.narrow_path.as_ref().is_none_or(|kept| {
            PathSet::from_rule(kept)
                .includes(&PathSet::from_rule(narrow.matcher.path_with_precedence()))
        })
}

/// Warns that `earlier` takes all requests of the rule.
fn warn_of_unreachable(rule: &Rule, earlier: &Rule, warnings: &mut RuleWarnings<'_>) {
    warnings.add(
        Code::RuleUnreachable,
        ".name",
        format!(
            "rule {} covers nothing: {} comes first and covers all of its requests",
            rule.name, earlier.name
        ),
        &format!("put the narrower rule first. {KEEP_RECORDS}"),
    );
}

/// Warns that the search has given up at this rule.
fn warn_of_unchecked(rule: &Rule, warnings: &mut RuleWarnings<'_>) {
    let message = format!(
        "too many rules or routes are alike to tell whether requests reach rule {} and those after it",
        rule.name
    );
    let advice = "begin each regex with the text that sets it apart";
    warnings.add(Code::RuleUnchecked, ".match", message, advice);
}

/// Warns that no route takes requests of the rule.
fn warn_of_unrouted(rule: &Rule, warnings: &mut RuleWarnings<'_>) {
    warnings.add(
        Code::RuleUnrouted,
        ".match",
        format!(
            "rule {} covers nothing: no route of this file takes requests that it matches",
            rule.name
        ),
        "compare its hosts and its path with the domains and matches of the routes. A rule sees \
         the path as it is before a route rewrites it",
    );
}

/// Reports warnings at the fields of one rule.
pub(super) struct RuleWarnings<'a> {
    pub filter: &'a Filter,
    pub index: usize,
    pub report: &'a mut Report,
}

impl RuleWarnings<'_> {
    pub fn add(&mut self, code: Code, field: &str, message: String, advice: &str) {
        let (path, span) = self.place(field);
        self.report.warn(code, (&path, span), message, advice);
    }

    /// Adds a warning that stops a set-up until the user accepts it.
    pub fn stop(&mut self, code: Code, subject: &str, field: &str, message: String, advice: &str) {
        let (path, span) = self.place(field);
        self.report.warn_or_stop(
            true,
            (code, subject.to_owned()),
            (&path, span),
            message,
            advice.to_owned(),
        );
    }

    fn note(&mut self, code: Code, field: &str, message: String, advice: &str) {
        let (path, span) = self.place(field);
        self.report.note(code, (&path, span), message, advice);
    }

    fn place(&self, field: &str) -> (String, Span) {
        let setting = format!("rules[{}]{field}", self.index);
        let name = field.trim_start_matches('.');
        let span = self.filter.plugin.setting_span(self.index, name);
        let path = if self.filter.path.is_empty() {
            setting
        } else {
            format!("{}: {setting}", self.filter.path)
        };

        (path, span)
    }
}

fn check_methods(rule: &Rule, warnings: &mut RuleWarnings<'_>) {
    for (index, method) in rule.matcher.methods.iter().enumerate() {
        if is_mistyped(method) {
            warnings.add(
                Code::RuleMethod,
                &format!(".match.methods[{index}]"),
                format!("{method} covers only requests with exactly this method"),
                "list each method by its name, such as [\"POST\", \"PATCH\"]",
            );
        }
    }
}

/// Warns of a `key.not_before` in the future.
fn check_not_before(rule: &Rule, warnings: &mut RuleWarnings<'_>) {
    let now = UnixTime::default().after(UNIX_EPOCH.elapsed().unwrap_or_default());
    if rule.key_not_before.is_some_and(|first| first > now) {
        let message = format!(
            "not_before is in the future: until then, every new key of rule {} gets 424",
            rule.name
        );
        let advice = "write the moment at which the last lost record was written, in UTC";
        warnings.add(Code::RuleNotBefore, ".key.not_before", message, advice);
    }
}

/// Warns of a path that matches hardly any request, and returns `false` in that case.
fn check_path(rule: &Rule, paths: &PathSet, warnings: &mut RuleWarnings<'_>) -> bool {
    if let Some(PathMistake { message, advice }) = path_mistakes::find(&rule.matcher.path) {
        let advice = format!("{advice}. {KEEP_RECORDS}");
        warnings.add(Code::RulePath, ".match.path", message, &advice);
        return false;
    }

    if paths.is_empty() {
        let message = "no path matches the regex: it has to match the whole path, which begins with \"/\" and has no query";
        let advice = "begin it with \"/\", and end it with .* if more may follow";
        warnings.add(Code::RulePath, ".match.path", message.to_owned(), advice);
        return false;
    }

    true
}

/// Notes a regex that misses the letters outside ASCII. A rule that is off only exempts less then.
fn check_word_class(rule: &Rule, warnings: &mut RuleWarnings<'_>) {
    let as_written = rule.matcher.path_with_precedence();

    if rule.mode != Mode::Off && path_mistakes::has_ascii_word_class(as_written) {
        let message = format!(
            "\\w matches only ASCII, so rule {} doesn't cover a path that has other letters in \
             that place, such as jos%C3%A9. The retry of such a request runs again",
            rule.name
        );
        let advice = "if your service takes such paths, write [^/]+ for a segment";
        warnings.note(Code::RulePath, ".match.path", message, advice);
    }
}

/// Whether a method looks like a typo or a pattern. Any token is a valid method, so the filter
/// itself accepts `PSOT`, `*` and `POST|PUT`.
fn is_mistyped(method: &str) -> bool {
    let is_near = |known: &&str| strsim::damerau_levenshtein(method, known) == 1;
    let is_pattern = method.contains(['*', '|', '.', '\'']) || ["ALL", "ANY"].contains(&method);
    is_pattern || ["POST", "PUT", "PATCH", "DELETE"].iter().any(is_near)
}

/// Whether `wide` matches every method and every host that `narrow` matches.
pub fn covers_methods_and_hosts(wide: &Matcher, narrow: &Matcher) -> bool {
    let methods: BTreeSet<&String> = wide.methods.iter().collect();
    if !narrow.methods.iter().all(|method| methods.contains(method)) {
        return false;
    }
    if wide.hosts.is_empty() {
        return true;
    }

    let is_covered = |host| wide.hosts.iter().any(|wide| covers_host(wide, host));
    !narrow.hosts.is_empty() && narrow.hosts.iter().all(is_covered)
}

fn covers_host(wide: &HostPattern, narrow: &HostPattern) -> bool {
    match (wide, narrow) {
        (HostPattern::Any, _) => true,
        (HostPattern::Suffix(wide), HostPattern::Exact(host) | HostPattern::Suffix(host)) => {
            let is_below = host.len() > wide.len() && host.ends_with(wide.as_str());
            is_below || wide == host
        }
        (HostPattern::Exact(wide), HostPattern::Exact(host)) => wide == host,
        (HostPattern::Suffix(_) | HostPattern::Exact(_), _) => false,
    }
}
