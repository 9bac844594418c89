//! Checks whether a matcher lets covered requests skip the filter.
//!
//! Envoy's `ExtensionWithMatcher` can skip the filter, which leaves requests unprotected and uncounted. This check runs the automata of
//! the rule and of the matcher in lockstep over all paths.

use std::collections::{BTreeSet, VecDeque};

use idempotency::config::{Config, Rule};
use regex_automata::util::primitives::StateID;
use regex_syntax::escape;

use super::rules::{MOST_STATES, Paths};
use super::{Report, active};
use crate::manifest::{Filter, Node};

const ADVICE: &str =
    "skip safe methods only, or print the matcher with `idempotency envoy-snippet --skip-uncovered`";
/// Paths that a service may normalise: those with escapes, parameters, backslashes, non-ASCII bytes, empty segments or dot segments.
const OTHER_SPELLINGS: &str = r".*([%;\\\x80-\xff]|/[/.]).*";

pub fn check(filter: &Filter, config: &Config, report: &mut Report) {
    let Some(matcher) = filter.matcher.as_ref().and_then(conditions) else { return };
    let at = (filter.path.as_str(), matcher.line);
    for rule in active(config) {
        let name = &rule.name;
        let message = match skipped_request(matcher, rule) {
            None => continue,
            Some((Skipped::Covered(path), method)) => {
                format!(
                    "the matcher skips the filter for {method} {path}, which rule {name} covers: it runs unprotected"
                )
            }
            Some((Skipped::OtherSpelling(path), method)) => format!(
                "the matcher skips the filter for paths such as {method} {path}, which a service may read as one that rule {name} covers"
            ),
            Some((Skipped::Unknown, _)) => {
                format!("the matcher is too complex to check: it may skip requests that rule {name} covers")
            }
        };
        report.error("matcher-skips", at, message, ADVICE);
    }
}

/// The matcher of an `ExtensionWithMatcher`.
pub fn conditions(extension: &Node) -> Option<&Node> {
    extension.get("xds_matcher").or_else(|| extension.get("matcher"))
}

/// The line of an instance's matcher, and a rule whose requests it may skip.
pub fn skips_rule<'c>(instance: &Filter, config: &'c Config) -> Option<(usize, &'c str)> {
    let matcher = conditions(instance.matcher.as_ref()?)?;
    let rule = active(config).find(|rule| skipped_request(matcher, rule).is_some())?;
    Some((matcher.line, &rule.name))
}

/// A request of the rule that may be skipped, and its method.
fn skipped_request(matcher: &Node, rule: &Rule) -> Option<(Skipped, String)> {
    // The filter refuses case variants of a method, which a service may treat as equal.
    let mut methods =
        rule.matcher.methods.iter().flat_map(|method| [method.clone(), method.to_ascii_lowercase()]);
    methods.find_map(|method| Some((skipped(matcher, rule, &method)?, method)))
}

/// A request that may skip the filter although a rule covers it.
enum Skipped {
    Covered(String),
    OtherSpelling(String),
    /// The search reached its limit.
    Unknown,
}

fn skipped(matcher: &Node, rule: &Rule, method: &str) -> Option<Skipped> {
    let mut conditions = Vec::new();
    collect(matcher, &mut conditions);
    let patterns = [Paths::pattern(&rule.matcher.path), OTHER_SPELLINGS.to_owned()];
    let patterns = patterns.iter().chain(conditions.iter().map(|(_, pattern)| pattern));
    let compiled: Option<Vec<Paths>> = patterns.map(|pattern| Paths::of_pattern(pattern)).collect();
    let Some(compiled) = compiled else { return Some(Skipped::Unknown) };
    let Some(begin) = compiled.iter().map(Paths::begin).collect::<Option<Vec<StateID>>>() else {
        return Some(Skipped::Unknown);
    };
    let mut seen = BTreeSet::from([(begin.clone(), false)]);
    let mut open = VecDeque::from([(begin, false, "/".to_owned())]);
    while let Some((states, in_query, path)) = open.pop_front() {
        let ends: Vec<bool> =
            compiled.iter().zip(&states).map(|(paths, state)| paths.is_match(*state)).collect();
        if let [is_covered, is_other_spelling, ends @ ..] = ends.as_slice()
            && (*is_covered || *is_other_spelling)
            && (Request { method, conditions: &conditions, ends }).tries(matcher).may_skip
        {
            return Some(if *is_covered { Skipped::Covered(path) } else { Skipped::OtherSpelling(path) });
        }
        if seen.len() > MOST_STATES {
            return Some(Skipped::Unknown);
        }
        for byte in (b'a'..=b'~').chain(b'!'..b'a').chain(0x80..=0xff).filter(|byte| *byte != b'#') {
            // Rules don't see the query, and Envoy's matchers do.
            let in_query = in_query || byte == b'?';
            let step = |(at, (paths, state)): (usize, (&Paths, &StateID))| {
                if in_query && at < 2 { *state } else { paths.next(*state, byte) }
            };
            let next = (compiled.iter().zip(&states).enumerate().map(step).collect::<Vec<_>>(), in_query);
            if seen.insert(next.clone()) {
                open.push_back((next.0, in_query, format!("{path}{}", char::from(byte))));
            }
        }
    }
    None
}

/// Collects each path condition with its node, as a whole-path pattern.
fn collect<'n>(node: &'n Node, found: &mut Vec<(&'n Node, String)>) {
    if node.get("input").is_some_and(|input| header(input) == Some(":path")) {
        if let Some(condition) = node.get("value_match") {
            found.extend(pattern(condition).map(|pattern| (condition, pattern)));
        }
        for (name, rest) in [("exact_match_map", ""), ("prefix_match_map", ".*")] {
            let entries = node.at(&[name, "map"]).map_or(&[][..], Node::members);
            found.extend(entries.iter().map(|(key, entry)| (entry, escape(key) + rest)));
        }
    }
    node.members().iter().for_each(|(_, member)| collect(member, found));
    node.items().iter().for_each(|item| collect(item, found));
}

/// The header that an input reads.
fn header(input: &Node) -> Option<&str> {
    let (kind, typed) = input.get("typed_config")?.typed()?;
    typed.text_of("header_name").filter(|_| kind == "HttpRequestHeaderMatchInput")
}

/// A `StringMatcher` as a regular expression.
fn pattern(condition: &Node) -> Option<String> {
    let text = |name| condition.text_of(name).map(escape);
    let pattern = text("exact")
        .or_else(|| Some(text("prefix")? + ".*"))
        .or_else(|| Some(format!(".*{}", text("suffix")?)))
        .or_else(|| Some(format!(".*{}.*", text("contains")?)))
        .or_else(|| condition.at(&["safe_regex", "regex"])?.text().map(str::to_owned))?;
    Some(if condition.flag("ignore_case") { format!("(?i:{pattern})") } else { pattern })
}

/// The possible results of a matcher.
#[derive(Debug, Clone, Copy, Default)]
struct Verdict {
    may_skip: bool,
    may_match_nothing: bool,
}

struct Request<'a> {
    method: &'a str,
    conditions: &'a [(&'a Node, String)],
    /// Which of the conditions the path meets.
    ends: &'a [bool],
}

impl Request<'_> {
    /// Evaluates the matcher. A condition on anything but method and path may be true or false.
    fn tries(&self, matcher: &Node) -> Verdict {
        let mut may_skip = false;
        let mut take = |holds: Option<bool>, on_match: &Node| {
            let verdict = if holds == Some(false) { return false } else { self.takes(on_match) };
            may_skip |= verdict.may_skip;
            holds == Some(true) && !verdict.may_match_nothing
        };
        for entry in matcher.list_at(&["matcher_list", "matchers"]) {
            let holds = entry.get("predicate").and_then(|predicate| self.holds(predicate));
            if entry.get("on_match").is_some_and(|on_match| take(holds, on_match)) {
                return Verdict { may_skip, may_match_nothing: false };
            }
        }
        if let Some(tree) = matcher.get("matcher_tree") {
            let value = tree.get("input").and_then(|input| self.value(input));
            for (name, is_whole) in [("exact_match_map", true), ("prefix_match_map", false)] {
                let mut entries: Vec<_> =
                    tree.at(&[name, "map"]).map_or(&[][..], Node::members).iter().collect();
                // The longest prefix wins.
                entries.sort_by_key(|(key, _)| std::cmp::Reverse(key.len()));
                for (key, entry) in entries {
                    let holds =
                        value.map(|value| if is_whole { value == key } else { value.starts_with(key) });
                    if take(holds.or_else(|| self.meets(entry)), entry) {
                        return Verdict { may_skip, may_match_nothing: false };
                    }
                }
            }
            may_skip |= tree.get("custom_match").is_some();
        }
        match matcher.get("on_no_match") {
            Some(otherwise) => {
                let verdict = self.takes(otherwise);
                Verdict { may_skip: may_skip || verdict.may_skip, ..verdict }
            }
            None => Verdict { may_skip, may_match_nothing: true },
        }
    }

    fn takes(&self, on_match: &Node) -> Verdict {
        if let Some(matcher) = on_match.get("matcher") {
            return self.tries(matcher);
        }
        let action = on_match.at(&["action", "typed_config"]).and_then(Node::typed);
        Verdict {
            may_skip: action.is_none_or(|(kind, _)| kind == "SkipFilter"),
            may_match_nothing: on_match.flag("keep_matching"),
        }
    }

    fn holds(&self, predicate: &Node) -> Option<bool> {
        let parts = |name: &str| predicate.get(name).map(|list| list.list("predicate"));
        if let Some(one) = predicate.get("single_predicate") {
            let condition = one.get("value_match")?;
            return self.meets(condition).or_else(|| {
                let value = one.get("input").and_then(|input| self.value(input))?;
                Some(Paths::of_pattern(&pattern(condition)?)?.takes(value.as_bytes()))
            });
        }
        if let Some(not) = predicate.get("not_matcher") {
            return self.holds(not).map(|holds| !holds);
        }
        // One true part decides an "or", and one false part decides an "and".
        let (parts, decides) = parts("or_matcher")
            .map(|parts| (parts, true))
            .or_else(|| Some((parts("and_matcher")?, false)))?;
        let known: Vec<Option<bool>> = parts.iter().map(|part| self.holds(part)).collect();
        if known.contains(&Some(decides)) {
            return Some(decides);
        }
        known.iter().all(Option::is_some).then_some(!decides)
    }

    /// Whether the path meets a condition on it.
    fn meets(&self, condition: &Node) -> Option<bool> {
        let at = self.conditions.iter().position(|(known, _)| std::ptr::eq(*known, condition))?;
        self.ends.get(at).copied()
    }

    fn value(&self, input: &Node) -> Option<&str> {
        (header(input) == Some(":method")).then_some(self.method)
    }
}
