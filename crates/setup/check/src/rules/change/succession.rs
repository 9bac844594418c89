//! Finds each old rule's successors: the new rules that get its requests. A record doesn't depend
//! on the name of its rule.
//!
//! The search makes up a request for each combination of rules that match together, and asks the
//! filter which rule takes it.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::rc::Rc;

use envoy_model::automaton::TooComplex;
use envoy_model::paths::combinations::{self, Budget, Pattern};
use idempotency::config::{HostPattern, Mode, PathMatcher, Rule};
use idempotency::http::authority::{Authority, split_port};
use idempotency::request::policy::{Coverage, RouteOverride, decide_with_headers};

use super::{Change, ChangeKind, Version, rule};

/// The limit on the steps of one comparison. 10,000 rules with a path or a host each take a small
/// part of them.
const MAX_STEPS: usize = 100_000_000;
/// What it costs to match a request against a rule, in steps.
const MATCH_STEPS: usize = 8;

/// Maps the index of an old rule and that of its successor to an example of a request that moves
/// from one to the other. The successor is `None` if no active rule takes the request.
type Successions = BTreeMap<(usize, Option<usize>), Option<String>>;

/// A rule of either configuration.
#[derive(Clone, Copy)]
struct ComparedRule<'a> {
    is_new: bool,
    index: usize,
    rule: &'a Rc<Rule>,
}

/// A rule, and the port that one of its hosts asks for.
#[derive(Clone, Copy)]
struct HostEntry<'a> {
    entry: ComparedRule<'a>,
    port: Option<&'a [u8]>,
}

/// The rules by a host, by a suffix with its dot, or by "" for every host.
type EntriesByHost<'a> = BTreeMap<&'a [u8], Vec<HostEntry<'a>>>;

/// Some rules of one configuration, in their order.
struct Candidates {
    rules: Vec<Rc<Rule>>,
    /// The index of each rule in its configuration.
    indexes: Vec<usize>,
}

/// Compares each enforced old rule with every new rule that gets some of its requests. Where routes
/// name a rule, or the search gives up, the new rule of the same name counts as a successor.
pub fn compare(old: Version<'_>, new: Version<'_>) -> Vec<Change> {
    let before = &old.config.rules;
    let after = &new.config.rules;
    let by_name: HashMap<&str, usize> = after
        .iter()
        .enumerate()
        .map(|(at, rule)| (&*rule.name, at))
        .collect();
    let index_of_namesake = |rule: &Rule| by_name.get(&*rule.name).copied();
    let kept = kept_rules(before, after, index_of_namesake);

    let mut successions = Successions::new();
    let is_complete = search_successions(before, after, &kept, &mut successions).is_ok();

    let mut changes = Vec::new();
    let matched: BTreeSet<usize> = successions.keys().map(|(index, _)| *index).collect();
    let named = old.deployment.named_rules(old.config);
    for (index, rule) in before.iter().enumerate() {
        if rule.mode != Mode::Enforce {
            continue;
        }
        let Some(successor) = index_of_namesake(rule) else {
            continue;
        };

        let is_matched = matched.contains(&index);
        let is_named_by_route = named
            .as_ref()
            .is_some_and(|named| named.contains(&*rule.name));
        let may_be_missed = !(is_complete || is_matched);
        let is_only_for_routes = named.is_none() && !is_matched && !kept.contains(&(false, index));
        if is_named_by_route || may_be_missed {
            successions.entry((index, Some(successor))).or_default();
        } else if is_only_for_routes {
            // Its `match` gives it no request, so it is there for routes that name it.
            changes.extend(differences(rule, after, Some(successor)).map(only_if_route_names_rule));
        }
    }

    changes.extend(succession_changes(before, after, successions));
    changes.extend(old.deployment.route_change(old.config, new));
    if !is_complete {
        changes.push(Change::possible(
            ChangeKind::Unknown,
            "rules",
            "the rules are too complex to tell whether requests move from one to another",
            "run `idempotency explain` for typical requests with both the old and the new \
             settings, and check that the store key (the record ID) stays the same",
        ));
    }

    changes
}

/// Marks a change as one that matters only if a route names the rule.
fn only_if_route_names_rule(change: Change) -> Change {
    Change {
        is_certain: false,
        message: format!("if a route names the rule: {}", change.message),
        ..change
    }
}

/// Compares each old rule with its successors, and gives each change its example request.
fn succession_changes(
    before: &[Rc<Rule>],
    after: &[Rc<Rule>],
    successions: Successions,
) -> Vec<Change> {
    let mut changes = Vec::new();
    for ((index, successor), example) in successions {
        let Some(rule) = before.get(index) else {
            continue;
        };
        let found = differences(rule, after, successor);
        changes.extend(found.map(|change| Change {
            example: example.clone(),
            ..change
        }));
    }

    changes
}

/// Compares `old` with the rule at the index `successor`, and attributes the changes to that rule.
fn differences(
    old: &Rule,
    rules: &[Rc<Rule>],
    successor: Option<usize>,
) -> impl Iterator<Item = Change> + use<> {
    let new = successor
        .and_then(|index| rules.get(index))
        .map(|rule| &**rule);
    let compared = std::iter::once(old).chain(new);
    let names: Vec<String> = compared.map(|rule| rule.name.to_string()).collect();

    rule::compare(old, new)
        .into_iter()
        .map(move |change| Change {
            rule: successor,
            rule_names: names.clone(),
            ..change
        })
}

/// Finds the rules that both lists have in the same order and without a harmful change, each as
/// `(is_new, index)`. The search can skip a request that matches only these.
fn kept_rules(
    before: &[Rc<Rule>],
    after: &[Rc<Rule>],
    index_of_namesake: impl Fn(&Rule) -> Option<usize>,
) -> BTreeSet<(bool, usize)> {
    let mut kept = BTreeSet::new();
    let mut last_kept = None;

    for (index, old) in before.iter().enumerate() {
        let Some(new_index) = index_of_namesake(old) else {
            continue;
        };
        let Some(new) = after.get(new_index) else {
            continue;
        };

        let matches_alike = old.matcher.methods == new.matcher.methods
            && old.matcher.keyed_methods == new.matcher.keyed_methods
            && old.matcher.hosts == new.matcher.hosts
            && path_matcher_key(old.matcher.path_with_precedence())
                == path_matcher_key(new.matcher.path_with_precedence());
        let is_harmless = || old.mode != Mode::Enforce || rule::compare(old, Some(new)).is_empty();
        if last_kept < Some(new_index) && matches_alike && old.mode == new.mode && is_harmless() {
            kept.extend([(false, index), (true, new_index)]);
            last_kept = Some(new_index);
        }
    }

    kept
}

/// The kind and the text of a rule's path matcher, in a form that can be compared and sorted.
fn path_matcher_key(matcher: &PathMatcher) -> (&'static str, &str) {
    match matcher {
        PathMatcher::Any => ("any", ""),
        PathMatcher::Exact(path) => ("exact", path),
        PathMatcher::Prefix(path) => ("prefix", path),
        PathMatcher::Regex(regex) => ("regex", regex.as_str()),
    }
}

/// Fills `successions` by trying one path for each combination of path matchers that match
/// together. On `TooComplex`, the successions found so far stay.
fn search_successions(
    before: &[Rc<Rule>],
    after: &[Rc<Rule>],
    kept: &BTreeSet<(bool, usize)>,
    successions: &mut Successions,
) -> Result<(), TooComplex> {
    let automaton_bytes_left = Cell::new(combinations::MAX_TOTAL_AUTOMATON_BYTES);
    let mut groups: BTreeMap<_, (Pattern<'_>, Vec<ComparedRule<'_>>)> = BTreeMap::new();
    for (is_new, rules) in [(false, before), (true, after)] {
        for (index, rule) in rules.iter().enumerate() {
            let is_wide = rule.mode != Mode::Off;
            let (pattern, entries) = groups
                .entry((path_matcher_key(&rule.matcher.path), is_wide))
                .or_insert_with(|| {
                    (
                        Pattern::new(&rule.matcher.path, is_wide, &automaton_bytes_left),
                        Vec::new(),
                    )
                });
            // A path is worth trying only if it matches a rule that has changed.
            pattern.is_wanted |= !kept.contains(&(is_new, index));
            entries.push(ComparedRule {
                is_new,
                index,
                rule,
            });

            // The paths that the rule yields to a later one are a combination of their own.
            if let Some(narrow) = &rule.matcher.narrow_path {
                let pattern = Pattern::new(narrow, is_wide, &automaton_bytes_left);
                groups
                    .entry((path_matcher_key(narrow), is_wide))
                    .or_insert((pattern, Vec::new()));
            }
        }
    }

    let (patterns, entries): (Vec<_>, Vec<_>) = groups.into_values().unzip();
    if !patterns.iter().any(|pattern| pattern.is_wanted) {
        return Ok(());
    }

    let mut is_complete = true;
    combinations::each_combination(
        &patterns,
        &mut Budget(MAX_STEPS),
        |path, matching, budget| {
            is_complete &= !matching
                .iter()
                .filter_map(|index| patterns.get(*index))
                .any(Pattern::lacks_automaton);
            let entries = matching
                .iter()
                .filter_map(|index| entries.get(*index))
                .flatten();
            record_for_each_host(entries.copied(), path, budget, successions)
        },
    )?;

    if is_complete { Ok(()) } else { Err(TooComplex) }
}

/// Records the successions on `path` for each host and port that the rules tell apart.
fn record_for_each_host<'a>(
    entries: impl Iterator<Item = ComparedRule<'a>>,
    path: &[u8],
    budget: &mut Budget,
    successions: &mut Successions,
) -> Result<(), TooComplex> {
    let by_host = group_by_host(entries);

    for name in by_host.keys() {
        let host = sample_host(name, &by_host);
        let candidates = entries_for_host(&host, &by_host);
        let entries: Vec<ComparedRule<'_>> =
            candidates.iter().map(|candidate| candidate.entry).collect();

        let named_ports: BTreeSet<&[u8]> = candidates
            .iter()
            .filter_map(|candidate| candidate.port)
            .collect();
        let unnamed_port = (80..=u16::MAX)
            .map(|port| port.to_string())
            .find(|port| !named_ports.contains(port.as_bytes()));
        let ports = unnamed_port
            .iter()
            .map(String::as_bytes)
            .chain(named_ports.iter().copied());

        for port in ports {
            let authority = if port == b"80" {
                host.clone()
            } else {
                [&host, &b":"[..], port].concat()
            };
            record_for_each_method(
                &entries,
                &authority,
                !name.is_empty(),
                path,
                budget,
                successions,
            )?;
        }
    }

    Ok(())
}

/// Indexes rules by each host that they name. A rule without hosts counts as one for every host.
fn group_by_host<'a>(entries: impl Iterator<Item = ComparedRule<'a>>) -> EntriesByHost<'a> {
    let mut by_host = EntriesByHost::new();

    for entry in entries {
        let hosts = &entry.rule.matcher.hosts;
        let default = hosts.is_empty().then_some(&HostPattern::Any);
        for host in hosts.iter().chain(default) {
            let (name, port) = match host {
                HostPattern::Any => (&b""[..], None),
                HostPattern::Exact(text) | HostPattern::Suffix(text) => split_port(text.as_bytes()),
            };
            by_host
                .entry(name)
                .or_default()
                .push(HostEntry { entry, port });
        }
    }

    by_host
}

/// The host itself, or for a wildcard a host that matches it and that no rule names.
fn sample_host(name: &[u8], by_host: &EntriesByHost<'_>) -> Vec<u8> {
    if !is_wildcard(name) {
        return name.to_vec();
    }

    for number in 0..=by_host.len() {
        let label = if number == 0 {
            "any".to_owned()
        } else {
            format!("any{number}")
        };
        let host = [label.as_bytes(), name].concat();
        if !by_host.contains_key(host.as_slice()) {
            return host;
        }
    }

    Vec::new()
}

/// The rules that name a host, or a wildcard that matches it.
fn entries_for_host<'a>(host: &[u8], by_host: &EntriesByHost<'a>) -> Vec<HostEntry<'a>> {
    let mut found = Vec::new();

    for start in 0..=host.len() {
        if let Some(suffix) = host.get(start..)
            && (start == 0 || is_wildcard(suffix))
            && let Some(entries) = by_host.get(suffix)
        {
            found.extend_from_slice(entries);
        }
    }

    found
}

/// Whether a key of [`EntriesByHost`] stands for many hosts.
fn is_wildcard(name: &[u8]) -> bool {
    name.first().is_none_or(|first| *first == b'.')
}

/// Records, for each method, which enforced old rule and which new rule take a request for `host`
/// and `path`. The example shows the host only if `is_host_named`.
fn record_for_each_method(
    entries: &[ComparedRule<'_>],
    host: &[u8],
    is_host_named: bool,
    path: &[u8],
    budget: &mut Budget,
    successions: &mut Successions,
) -> Result<(), TooComplex> {
    let before = Candidates::new(entries.iter().filter(|entry| !entry.is_new));
    let after = Candidates::new(entries.iter().filter(|entry| entry.is_new));
    let authority = Authority::parse(host, b"http");
    let methods: BTreeSet<&String> = before
        .rules
        .iter()
        .flat_map(|rule| rule.methods())
        .collect();
    budget.spend(MATCH_STEPS * entries.len() * (methods.len() + 1))?;

    // So that examples have POST.
    let mut methods = Vec::from_iter(methods.into_iter().rev());
    methods.sort_by_key(|method| *method != "POST");
    for method in methods {
        let Some((index, Mode::Enforce)) = before.covering_rule(method, &authority, path) else {
            continue;
        };
        let successor = after
            .covering_rule(method, &authority, path)
            .map(|(index, _)| index);

        successions.entry((index, successor)).or_insert_with(|| {
            let host = if is_host_named { host } else { b"" };
            Some(format!(
                "{method} {}",
                String::from_utf8_lossy(&[host, path].concat())
            ))
        });
    }

    Ok(())
}

impl Candidates {
    fn new<'a>(entries: impl Iterator<Item = &'a ComparedRule<'a>>) -> Self {
        let ordered: BTreeMap<usize, Rc<Rule>> = entries
            .map(|entry| (entry.index, Rc::clone(entry.rule)))
            .collect();
        let (indexes, rules) = ordered.into_iter().unzip();
        Self { rules, indexes }
    }

    /// The index and the mode of the rule that takes a request.
    fn covering_rule(
        &self,
        method: &str,
        authority: &Authority,
        path: &[u8],
    ) -> Option<(usize, Mode)> {
        let coverage = decide_with_headers(
            &self.rules,
            method.as_bytes(),
            authority,
            path,
            &RouteOverride::None,
            &|_| true,
        );
        let Coverage::Covered(rule) = coverage else {
            return None;
        };

        let position = self
            .rules
            .iter()
            .position(|candidate| Rc::ptr_eq(candidate, rule))?;
        Some((*self.indexes.get(position)?, rule.mode))
    }
}
