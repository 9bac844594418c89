//! Checks whether a matcher lets covered requests skip the filter.
//!
//! Envoy's `ExtensionWithMatcher` can skip the filter, which leaves requests unprotected and
//! uncounted. This check runs the automata of the rule and of the matcher in lockstep over all
//! paths.

use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};

use envoy_model::automaton::{Automaton, TooComplex};
use envoy_model::envoy::{ConditionId, Matcher, OnMatch, Predicate, PredicateKind};
use envoy_model::paths::search::{MAX_STATES, rule_pattern};
use envoy_yaml::{Filter, Span};
use idempotency::config::{Config, Rule};
use regex_automata::util::primitives::StateID;
use serde_json::json;

use crate::codes::Code;
use crate::report::Report;

const ADVICE: &str = "skip safe methods only, or print the matcher with `idempotency envoy-snippet --skip-uncovered`";
/// Paths that a service may normalise: those with escapes, parameters, backslashes, non-ASCII
/// bytes, empty segments or dot segments.
const OTHER_SPELLINGS: &str = r".*([%;\\\x80-\xff]|/[/.]).*";
/// Each condition on the path takes an automaton.
const MAX_CONDITIONS: usize = 1_000;

/// The matchers that are known to skip no covered request, each as a text with its rules. Many
/// listeners have the same, and a search is slow.
#[derive(Default)]
pub struct SafeMatchers(HashSet<String>);

/// Reports each active rule with a request that the filter's matcher may skip.
pub fn check(filter: &Filter, config: &Config, safe: &mut SafeMatchers, report: &mut Report) {
    let Some(matcher) = filter.matcher.as_ref().and_then(Matcher::from_extension) else {
        return;
    };

    let inputs = search_inputs(matcher, config);
    if safe.0.contains(&inputs) {
        return;
    }

    let at = (filter.path.as_str(), matcher.span());
    let mut search = Search::new(matcher);
    let mut is_safe = true;

    for rule in config.active_rules() {
        let name = &rule.name;
        let message = match search.skipped_request(rule) {
            Ok(None) => continue,
            Ok(Some((Skipped::Covered(path), method))) => {
                format!(
                    "the matcher skips the filter for {method} {path}, which rule {name} covers: it runs unprotected"
                )
            }
            Ok(Some((Skipped::OtherSpelling(path), method))) => format!(
                "the matcher skips the filter for paths such as {method} {path}, which a service may read as one that rule {name} covers"
            ),
            Err(TooComplex) => {
                let message = format!(
                    "the matcher is too complex to check: it may skip requests that rule {name} or a later one covers"
                );
                return report.warn(Code::MatcherSkips, at, message, ADVICE);
            }
        };
        report.error(Code::MatcherSkips, at, message, ADVICE);
        is_safe = false;
    }

    if is_safe {
        safe.0.insert(inputs);
    }
}

/// Describes all that [`Search::skipped_request`] reads of the matcher and the active rules.
fn search_inputs(matcher: Matcher<'_>, config: &Config) -> String {
    let rules: Vec<_> = config
        .active_rules()
        .map(|rule| {
            json!([
                Vec::from_iter(rule.methods()),
                rule_pattern(&rule.matcher.path)
            ])
        })
        .collect();

    json!([matcher.node().to_json(), rules]).to_string()
}

/// Whether the matcher skips a POST on some path.
pub fn skips_paths(matcher: Matcher<'_>) -> bool {
    matches!(Search::new(matcher).skipped_path(".*", "POST"), Ok(Some(_)))
}

/// Whether the matcher may skip a request of the rule, or is too complex to tell.
pub fn may_skip_rule(matcher: Matcher<'_>, rule: &Rule) -> bool {
    !matches!(Search::new(matcher).skipped_request(rule), Ok(None))
}

/// Finds the first rule whose requests the matcher of an instance may skip. Returns the matcher's
/// span with the rule's name, or with `TooComplex` if the search gave up.
pub fn skips_rule<'c>(
    instance: &Filter,
    config: &'c Config,
) -> Option<(Span, Result<&'c str, TooComplex>)> {
    let matcher = Matcher::from_extension(instance.matcher.as_ref()?)?;
    let mut search = Search::new(matcher);

    for rule in config.active_rules() {
        match search.skipped_request(rule) {
            Ok(None) => {}
            Ok(Some(_)) => return Some((matcher.span(), Ok(rule.name.as_str()))),
            Err(TooComplex) => return Some((matcher.span(), Err(TooComplex))),
        }
    }

    None
}

/// Whether a matcher may skip a POST on the paths of a rule.
pub fn may_skip_post(matcher: Matcher<'_>, rule: &Rule) -> Result<bool, TooComplex> {
    let skipped = Search::new(matcher).skipped_path(&rule_pattern(&rule.matcher.path), "POST")?;
    Ok(skipped.is_some())
}

/// A request that may skip the filter although a rule covers it.
enum Skipped {
    Covered(String),
    OtherSpelling(String),
}

/// A search for requests that a matcher skips, with a cache and a limit on its steps.
struct Search<'m> {
    matcher: Matcher<'m>,
    /// The matcher's conditions on the path, each with its regex.
    conditions: Vec<(ConditionId<'m>, String)>,
    /// One for each condition; `None` if one is too large or of an unknown kind.
    automata: Option<Vec<Automaton>>,
    method_conditions: Vec<(ConditionId<'m>, Automaton)>,
    /// The results by pattern and method.
    known: HashMap<(String, String), Option<String>>,
    /// How many states all searches have visited. A state with many conditions counts several
    /// times.
    steps: usize,
}

/// Where the automata are after the beginning of a path.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct State {
    /// The state of the automaton for the wanted paths.
    wanted: StateID,
    conditions: Vec<StateID>,
    in_query: bool,
}

impl<'m> Search<'m> {
    fn new(matcher: Matcher<'m>) -> Self {
        let conditions = matcher.conditions_on(":path");
        let is_supported = conditions.len() <= MAX_CONDITIONS && !matcher.has_custom_match();
        let automata = conditions
            .iter()
            .map(|(_, pattern)| Automaton::from_pattern(pattern));
        let automata = if is_supported {
            automata.collect()
        } else {
            None
        };

        let method_conditions = matcher
            .conditions_on(":method")
            .into_iter()
            .take(MAX_CONDITIONS)
            .filter_map(|(id, pattern)| Some((id, Automaton::from_pattern(&pattern)?)))
            .collect();

        Self {
            matcher,
            conditions,
            automata,
            method_conditions,
            known: HashMap::new(),
            steps: 0,
        }
    }

    /// Finds a request of the rule that the matcher may skip, and returns it with its method.
    fn skipped_request(&mut self, rule: &Rule) -> Result<Option<(Skipped, String)>, TooComplex> {
        // The filter refuses case variants of a method, which a service may treat as equal.
        let methods = rule
            .methods()
            .flat_map(|method| [method.clone(), method.to_ascii_lowercase()]);

        for method in methods {
            // A shortcut: the matcher skips no path at all for this method.
            if self.skipped_path(".*", &method)?.is_none() {
                continue;
            }
            if let Some(path) = self.skipped_path(&rule_pattern(&rule.matcher.path), &method)? {
                return Ok(Some((Skipped::Covered(path), method)));
            }
            if let Some(path) = self.skipped_path(OTHER_SPELLINGS, &method)? {
                return Ok(Some((Skipped::OtherSpelling(path), method)));
            }
        }

        Ok(None)
    }

    /// Finds a path that matches `pattern`, and that the matcher may skip for `method`.
    fn skipped_path(&mut self, pattern: &str, method: &str) -> Result<Option<String>, TooComplex> {
        let key = (pattern.to_owned(), method.to_owned());
        if let Some(known) = self.known.get(&key) {
            return Ok(known.clone());
        }

        let found = self.search(&Automaton::from_pattern(pattern).ok_or(TooComplex)?, method)?;
        self.known.insert(key, found.clone());
        Ok(found)
    }

    /// Searches breadth-first for one of the `wanted` paths that may be skipped.
    fn search(&mut self, wanted: &Automaton, method: &str) -> Result<Option<String>, TooComplex> {
        let automata = self.automata.as_ref().ok_or(TooComplex)?;
        let conditions: Option<Vec<StateID>> = automata.iter().map(Automaton::begin).collect();
        let begin = State {
            wanted: wanted.begin().ok_or(TooComplex)?,
            conditions: conditions.ok_or(TooComplex)?,
            in_query: false,
        };

        let bytes = distinct_bytes(wanted, automata);
        let mut seen = BTreeSet::from([begin.clone()]);
        let mut open = VecDeque::from([(begin, "/".to_owned())]);
        while let Some((state, path)) = open.pop_front() {
            let met_conditions: Vec<bool> = automata
                .iter()
                .zip(&state.conditions)
                .map(|(automaton, id)| automaton.is_match(*id))
                .collect();
            let request = Request {
                method,
                method_conditions: &self.method_conditions,
                conditions: &self.conditions,
                met_conditions: &met_conditions,
            };
            if wanted.is_match(state.wanted) && request.evaluate(self.matcher).may_skip {
                return Ok(Some(path));
            }

            self.steps += 1 + automata.len() / 4;
            if self.steps > MAX_STATES {
                return Err(TooComplex);
            }

            for &byte in &bytes {
                if let Some(next) = state.next(byte, wanted, automata)
                    && !seen.contains(&next)
                {
                    seen.insert(next.clone());
                    open.push_back((next, format!("{path}{}", char::from(byte))));
                }
            }
        }

        Ok(None)
    }
}

/// Lists the bytes of a path, but only one of those that all automata treat alike.
fn distinct_bytes(wanted: &Automaton, automata: &[Automaton]) -> Vec<u8> {
    let mut seen = BTreeSet::new();
    let is_new = |byte: &u8| {
        let classes: Vec<u8> = automata
            .iter()
            .map(|automaton| automaton.class_of(*byte))
            .collect();
        *byte == b'?' || seen.insert((wanted.class_of(*byte), classes))
    };

    // Letters come first, so that the example path is readable.
    let bytes = (b'a'..=b'~').chain(b'!'..b'a').chain(0x80..=0xff);
    bytes.filter(|byte| *byte != b'#').filter(is_new).collect()
}

impl State {
    /// The state after one more byte. `None` if no wanted path goes on that way.
    fn next(&self, byte: u8, wanted: &Automaton, automata: &[Automaton]) -> Option<Self> {
        // Rules don't see the query, and Envoy's matchers do.
        let in_query = self.in_query || byte == b'?';
        let next_wanted = if in_query {
            self.wanted
        } else {
            wanted.next(self.wanted, byte)
        };
        if wanted.is_dead(next_wanted) || (in_query && !wanted.is_match(next_wanted)) {
            return None;
        }

        let conditions = automata
            .iter()
            .zip(&self.conditions)
            .map(|(automaton, id)| automaton.next(*id, byte))
            .collect();
        Some(Self {
            wanted: next_wanted,
            conditions,
            in_query,
        })
    }
}

/// The possible results of a matcher.
#[derive(Debug, Clone, Copy, Default)]
struct PossibleResults {
    may_skip: bool,
    may_match_nothing: bool,
}

/// A made-up request, of which only the method and the path are known.
struct Request<'a> {
    method: &'a str,
    method_conditions: &'a [(ConditionId<'a>, Automaton)],
    conditions: &'a [(ConditionId<'a>, String)],
    /// Which of the conditions the path meets.
    met_conditions: &'a [bool],
}

impl Request<'_> {
    /// Evaluates the matcher. A condition on anything but method and path may be true or false.
    fn evaluate(&self, matcher: Matcher<'_>) -> PossibleResults {
        let mut may_skip = false;
        let ends_at_entry =
            self.follow_list(matcher, &mut may_skip) || self.follow_tree(matcher, &mut may_skip);
        if ends_at_entry {
            return PossibleResults {
                may_skip,
                may_match_nothing: false,
            };
        }

        match matcher.on_no_match() {
            Some(otherwise) => {
                let results = self.follow(otherwise);
                PossibleResults {
                    may_skip: may_skip || results.may_skip,
                    ..results
                }
            }
            None => PossibleResults {
                may_skip,
                may_match_nothing: true,
            },
        }
    }

    /// Follows the entries of the matcher's list. Returns whether matching is certain to end there.
    fn follow_list(&self, matcher: Matcher<'_>, may_skip: &mut bool) -> bool {
        for (predicate, on_match) in matcher.list() {
            let holds = predicate.and_then(|predicate| self.evaluate_predicate(predicate));
            if let Some(on_match) = on_match
                && self.follow_entry(holds, on_match, may_skip)
            {
                return true;
            }
        }

        false
    }

    /// Follows the entries of the matcher's tree. Returns whether matching is certain to end there.
    fn follow_tree(&self, matcher: Matcher<'_>, may_skip: &mut bool) -> bool {
        let Some(mut entries) = matcher.tree() else {
            return false;
        };
        // The longest prefix wins.
        entries.sort_by_key(|entry| (entry.is_prefix, std::cmp::Reverse(entry.key.len())));

        for entry in entries {
            let holds = self.meets(entry.id());
            if self.follow_entry(holds, entry.on_match, may_skip) {
                return true;
            }
        }

        false
    }

    /// Follows an entry unless its condition is false, and sets `may_skip` if it may skip the
    /// filter. Returns whether matching is certain to end there.
    fn follow_entry(
        &self,
        holds: Option<bool>,
        on_match: OnMatch<'_>,
        may_skip: &mut bool,
    ) -> bool {
        if holds == Some(false) {
            return false;
        }

        let results = self.follow(on_match);
        *may_skip |= results.may_skip;
        holds == Some(true) && !results.may_match_nothing
    }

    /// Evaluates what a matched entry leads to: a nested matcher or an action.
    fn follow(&self, on_match: OnMatch<'_>) -> PossibleResults {
        match on_match.nested_matcher() {
            Some(matcher) => self.evaluate(matcher),
            None => PossibleResults {
                may_skip: on_match.may_skip_filter(),
                may_match_nothing: on_match.keeps_matching(),
            },
        }
    }

    /// Evaluates a predicate. `None` if method and path don't decide it.
    fn evaluate_predicate(&self, predicate: Predicate<'_>) -> Option<bool> {
        // One true part decides an "or", and one false part decides an "and".
        let (parts, deciding_value) = match predicate.kind()? {
            PredicateKind::Single(_, condition) => return self.meets(condition?.id()),
            PredicateKind::Not(inner) => return self.evaluate_predicate(inner).map(|holds| !holds),
            PredicateKind::Or(parts) => (parts, true),
            PredicateKind::And(parts) => (parts, false),
        };

        let known: Vec<Option<bool>> = parts
            .into_iter()
            .map(|part| self.evaluate_predicate(part))
            .collect();
        if known.contains(&Some(deciding_value)) {
            return Some(deciding_value);
        }
        known.iter().all(Option::is_some).then_some(!deciding_value)
    }

    /// Whether the request meets a condition. `None` if that is about neither method nor path.
    fn meets(&self, condition: ConditionId<'_>) -> Option<bool> {
        let mut on_method = self.method_conditions.iter();
        if let Some((_, automaton)) = on_method.find(|(known, _)| *known == condition) {
            return Some(automaton.takes(self.method.as_bytes()));
        }

        let at = self
            .conditions
            .iter()
            .position(|(known, _)| *known == condition)?;
        self.met_conditions.get(at).copied()
    }
}
