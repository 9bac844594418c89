//! Finds the new rules that get the requests of each old one. A record doesn't depend on the name of its rule.
//!
//! It makes up a request for each combination of rules that match together, and asks the filter which rule takes it.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::rc::Rc;

use idempotency::config::{HostPattern, Mode, PathMatcher, Rule};
use idempotency::http::authority::{Authority, split_port};
use idempotency::request::policy::{Coverage, RouteOverride, decide_coverage};

use super::{Change, Kind, Version, rule};
use crate::paths::automaton::TooComplex;
use crate::paths::combinations::{self, Budget, Pattern};

/// The most steps of one comparison. 10,000 rules with a path or a host each take a small part of them.
const MAX_STEPS: usize = 100_000_000;
/// What it costs to match a request against a rule, in steps.
const MATCH_STEPS: usize = 8;

/// By the index of an old rule and that of its successor, if it has an active one: a request that goes this way.
type Successions = BTreeMap<(usize, Option<usize>), Option<String>>;

/// A rule of either configuration.
#[derive(Clone, Copy)]
struct Entry<'a> {
    is_new: bool,
    index: usize,
    rule: &'a Rc<Rule>,
}

pub fn compare(old: Version<'_>, new: Version<'_>) -> Vec<Change> {
    let (before, after) = (&old.config.rules, &new.config.rules);
    let by_name: HashMap<&str, usize> = after
        .iter()
        .enumerate()
        .map(|(at, rule)| (&*rule.name, at))
        .collect();
    let namesake = |rule: &Rule| by_name.get(&*rule.name).copied();
    let kept = kept_rules(before, after, namesake);
    let mut successions = Successions::new();
    let is_complete = search(before, after, &kept, &mut successions).is_ok();

    let mut changes = Vec::new();
    let matched: BTreeSet<usize> = successions.keys().map(|(index, _)| *index).collect();
    let named = old.surroundings.named_rules(old.config);
    for (index, rule) in before
        .iter()
        .enumerate()
        .filter(|(_, rule)| rule.mode == Mode::Enforce)
    {
        let Some(heir) = namesake(rule) else { continue };
        let is_matched = matched.contains(&index);
        if named
            .as_ref()
            .is_some_and(|named| named.contains(&*rule.name))
            || !(is_complete || is_matched)
        {
            successions.entry((index, Some(heir))).or_default();
        } else if named.is_none() && !is_matched && !kept.contains(&(false, index)) {
            // Its `match` gives it no request, so it is there for routes that name it.
            changes.extend(differences(rule, after, Some(heir)).map(|change| Change {
                is_certain: false,
                message: format!("if a route names the rule: {}", change.message),
                ..change
            }));
        }
    }
    for ((index, heir), example) in successions {
        let found = before
            .get(index)
            .into_iter()
            .flat_map(|rule| differences(rule, after, heir));
        changes.extend(found.map(|change| Change {
            example: example.clone(),
            ..change
        }));
    }
    changes.extend(old.surroundings.route_change(old.config, new));
    if !is_complete {
        changes.push(Change::possible(
            Kind::Unknown,
            "rules",
            "the rules are too complex to tell whether requests move from one to another",
            "compare the store keys that `idempotency explain` prints for typical requests",
        ));
    }
    changes
}

fn differences(
    old: &Rule,
    rules: &[Rc<Rule>],
    heir: Option<usize>,
) -> impl Iterator<Item = Change> + use<> {
    let new = heir.and_then(|index| rules.get(index)).map(|rule| &**rule);
    rule::compare(old, new)
        .into_iter()
        .map(move |change| Change {
            rule: heir,
            ..change
        })
}

/// The rules that both lists have in the same order, and without a change that matters, each as `(is_new, index)`. A request
/// that matches no others needs no look.
fn kept_rules(
    before: &[Rc<Rule>],
    after: &[Rc<Rule>],
    namesake: impl Fn(&Rule) -> Option<usize>,
) -> BTreeSet<(bool, usize)> {
    let (mut kept, mut last) = (BTreeSet::new(), None);
    for (index, old) in before.iter().enumerate() {
        let Some((at, new)) = namesake(old).and_then(|at| Some((at, after.get(at)?))) else {
            continue;
        };
        let matches_alike = old.matcher.methods == new.matcher.methods
            && old.matcher.hosts == new.matcher.hosts
            && path_text(old) == path_text(new);
        let is_harmless = || old.mode != Mode::Enforce || rule::compare(old, Some(new)).is_empty();
        if last < Some(at) && matches_alike && old.mode == new.mode && is_harmless() {
            kept.extend([(false, index), (true, at)]);
            last = Some(at);
        }
    }
    kept
}

fn path_text(rule: &Rule) -> (&'static str, &str) {
    match &rule.matcher.path {
        PathMatcher::Any => ("any", ""),
        PathMatcher::Exact(path) => ("exact", path),
        PathMatcher::Prefix(path) => ("prefix", path),
        PathMatcher::Regex(regex) => ("regex", regex.as_str()),
    }
}

fn search(
    before: &[Rc<Rule>],
    after: &[Rc<Rule>],
    kept: &BTreeSet<(bool, usize)>,
    successions: &mut Successions,
) -> Result<(), TooComplex> {
    let room = Cell::new(combinations::ROOM);
    let mut groups: BTreeMap<_, (Pattern<'_>, Vec<Entry<'_>>)> = BTreeMap::new();
    for (is_new, rules) in [(false, before), (true, after)] {
        for (index, rule) in rules.iter().enumerate() {
            let is_wide = rule.mode != Mode::Off;
            let (pattern, entries) = groups
                .entry((path_text(rule), is_wide))
                .or_insert_with(|| (Pattern::new(&rule.matcher.path, is_wide, &room), Vec::new()));
            pattern.is_wanted |= !kept.contains(&(is_new, index));
            entries.push(Entry {
                is_new,
                index,
                rule,
            });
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
            try_hosts(entries.copied(), path, budget, successions)
        },
    )?;
    if is_complete { Ok(()) } else { Err(TooComplex) }
}

/// Tries each host that the rules of one path tell apart.
fn try_hosts<'a>(
    entries: impl Iterator<Item = Entry<'a>>,
    path: &[u8],
    budget: &mut Budget,
    successions: &mut Successions,
) -> Result<(), TooComplex> {
    // By a host, by a suffix with its dot, or by "" for every host: the rules, each with the port that it asks for.
    let mut by_host: BTreeMap<&[u8], Vec<_>> = BTreeMap::new();
    for entry in entries {
        let hosts = &entry.rule.matcher.hosts;
        for host in hosts
            .iter()
            .chain(hosts.is_empty().then_some(&HostPattern::Any))
        {
            let (name, port) = match host {
                HostPattern::Any => (&b""[..], None),
                HostPattern::Exact(text) | HostPattern::Suffix(text) => split_port(text.as_bytes()),
            };
            by_host.entry(name).or_default().push((entry, port));
        }
    }
    for name in by_host.keys() {
        let mut host = name.to_vec();
        if name.first().is_none_or(|first| *first == b'.') {
            let label = |number: usize| {
                if number == 0 {
                    "any".to_owned()
                } else {
                    format!("any{number}")
                }
            };
            let mut hosts =
                (0..=by_host.len()).map(|number| [label(number).as_bytes(), name].concat());
            host = hosts
                .find(|host| !by_host.contains_key(host.as_slice()))
                .unwrap_or_default();
        }
        let suffixes = (0..=host.len()).filter_map(|at| {
            host.get(at..)
                .filter(|rest| at == 0 || rest.first().is_none_or(|first| *first == b'.'))
        });
        let candidates: Vec<_> = suffixes
            .filter_map(|suffix| by_host.get(suffix))
            .flatten()
            .collect();
        let ports: BTreeSet<&[u8]> = candidates.iter().filter_map(|(_, port)| *port).collect();
        let other = (80..=u16::MAX)
            .map(|port| port.to_string())
            .find(|port| !ports.contains(port.as_bytes()));
        let entries: Vec<Entry<'_>> = candidates.iter().map(|(entry, _)| *entry).collect();
        for port in other
            .iter()
            .map(String::as_bytes)
            .chain(ports.iter().copied())
        {
            let authority = if port == b"80" {
                host.clone()
            } else {
                [&host, &b":"[..], port].concat()
            };
            try_methods(
                &entries,
                (&authority, !name.is_empty()),
                path,
                budget,
                successions,
            )?;
        }
    }
    Ok(())
}

fn try_methods(
    entries: &[Entry<'_>],
    (host, is_named): (&[u8], bool),
    path: &[u8],
    budget: &mut Budget,
    successions: &mut Successions,
) -> Result<(), TooComplex> {
    let [before, after] = [false, true].map(|is_new| {
        let side = entries.iter().filter(|entry| entry.is_new == is_new);
        let ordered: BTreeMap<usize, Rc<Rule>> = side
            .map(|entry| (entry.index, Rc::clone(entry.rule)))
            .collect();
        ordered.into_iter().unzip::<_, _, Vec<_>, Vec<_>>()
    });
    let authority = Authority::parse(host, b"http");
    // In reverse, so that examples have POST rather than PATCH.
    let methods: BTreeSet<&String> = before
        .1
        .iter()
        .flat_map(|rule| &rule.matcher.methods)
        .collect();
    budget.spend(MATCH_STEPS * entries.len() * (methods.len() + 1))?;
    for method in methods.into_iter().rev() {
        let taker = |(indexes, rules): &(Vec<usize>, Vec<Rc<Rule>>)| {
            let coverage = decide_coverage(
                rules,
                method.as_bytes(),
                &authority,
                path,
                &RouteOverride::None,
            );
            let Coverage::Covered(rule) = coverage else {
                return None;
            };
            Some((
                *indexes.get(rules.iter().position(|one| Rc::ptr_eq(one, rule))?)?,
                rule.mode,
            ))
        };
        if let Some((index, Mode::Enforce)) = taker(&before) {
            successions
                .entry((index, taker(&after).map(|(heir, _)| heir)))
                .or_insert_with(|| {
                    let host = if is_named { host } else { b"" };
                    Some(format!(
                        "{method} {}",
                        String::from_utf8_lossy(&[host, path].concat())
                    ))
                });
        }
    }
    Ok(())
}
