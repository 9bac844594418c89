//! Compares sets of paths as automata.

use std::collections::{BTreeSet, VecDeque};

use idempotency::config::PathMatcher;
use percent_encoding::percent_encode_byte;
use regex_automata::util::primitives::StateID;
use regex_syntax::escape;

use crate::automaton::{Automaton, TooComplex};

/// The state limit when comparing two automata.
pub const MAX_STATES: usize = 50_000;
/// How many shared paths a search tests.
const MAX_TESTS: usize = 1_000;

/// The bytes that a path can have. The query is cut off, and a path has no spaces.
pub(crate) fn path_bytes() -> impl Iterator<Item = u8> {
    (b'a'..=b'~')
        .chain(b'0'..b'a')
        .chain(b'!'..b'0')
        .filter(|byte| !b"?#".contains(byte))
}

/// Writes the paths that a rule covers as a regular expression. It allows any case and an optional
/// last slash, but no escapes, parameters or empty segments.
pub fn rule_pattern(matcher: &PathMatcher) -> String {
    match matcher {
        PathMatcher::Any => ".*".to_owned(),
        PathMatcher::Exact(path) => {
            format!("(?i:{})/?", escape(path.strip_suffix('/').unwrap_or(path)))
        }
        PathMatcher::Prefix(path) => match path.strip_suffix('/') {
            Some(path) => format!("(?i:{})(/.*)?", escape(path)),
            None => format!("(?i:{}).*", escape(path)),
        },
        PathMatcher::Regex(regex) => regex.as_str().to_owned(),
    }
}

impl Automaton {
    /// Whether some path matches `self` but not `excluded`; with `None`, whether any path matches.
    /// Returns `true` if the search hits its limit.
    pub(crate) fn has_path_without(&self, excluded: Option<&Self>) -> bool {
        let Some(start) = self.begin() else {
            return true;
        };
        let start = (start, excluded.and_then(Self::begin));
        let mut seen = BTreeSet::from([start]);
        let mut stack = vec![start];

        while let Some((state, excluded_state)) = stack.pop() {
            let excluded = excluded.zip(excluded_state);
            let is_excluded = excluded.is_some_and(|(automaton, state)| automaton.is_match(state));
            if self.is_match(state) && !is_excluded {
                return true;
            }
            if self.is_dead(state) {
                continue;
            }
            if seen.len() > MAX_STATES {
                return true;
            }

            // A rule also reads `%20` as a space.
            for byte in path_bytes().chain(*b" ") {
                let next_excluded = excluded.map(|(automaton, state)| automaton.next(state, byte));
                let next = (self.next(state, byte), next_excluded);
                if seen.insert(next) {
                    stack.push(next);
                }
            }
        }

        false
    }

    /// Finds a short path that both `self` and `rule` match. With `is_decoded`, `rule` sees the
    /// path as a service reads it: with escapes decoded, and without `;` parameters and empty
    /// segments.
    pub(crate) fn shared_path(
        &self,
        rule: &Self,
        is_decoded: bool,
    ) -> Result<Option<String>, TooComplex> {
        self.shared_path_where(rule, is_decoded, |_| true)
    }

    /// Searches for a path that both automata match and that passes `test`.
    ///
    /// The search is not exhaustive: only the first path that reaches each state is extended. Other
    /// paths to a matching state are tested, but their continuations are not. So `Ok(None)` doesn't
    /// prove that no shared path passes `test`.
    pub(crate) fn shared_path_where(
        &self,
        rule: &Self,
        is_decoded: bool,
        test: impl Fn(&str) -> bool,
    ) -> Result<Option<String>, TooComplex> {
        let start = JointState {
            route: self.begin().ok_or(TooComplex)?,
            rule: rule.begin().ok_or(TooComplex)?,
            after_slash: true,
            in_parameter: false,
        };
        let mut search = SharedPathSearch {
            route: self,
            rule,
            is_decoded,
            seen: BTreeSet::from([start]),
            queue: VecDeque::from([Candidate {
                state: start,
                path: "/".to_owned(),
                is_first_to_reach: true,
            }]),
        };
        let mut failed_tests = 0;

        while let Some(candidate) = search.queue.pop_front() {
            if search.is_shared(candidate.state) {
                if test(&candidate.path) {
                    return Ok(Some(candidate.path));
                }
                failed_tests += 1;
            }
            if search.seen.len() > MAX_STATES || failed_tests > MAX_TESTS {
                return Err(TooComplex);
            }

            if candidate.is_first_to_reach {
                search.expand(&candidate);
            }
        }

        Ok(None)
    }
}

/// A breadth-first search that runs the automata of a route and of a rule in lockstep.
struct SharedPathSearch<'a> {
    route: &'a Automaton,
    rule: &'a Automaton,
    /// Whether the rule reads a path without escapes, parameters and empty segments.
    is_decoded: bool,
    seen: BTreeSet<JointState>,
    queue: VecDeque<Candidate>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct JointState {
    route: StateID,
    rule: StateID,
    /// Whether the rule has just read a slash.
    after_slash: bool,
    in_parameter: bool,
}

struct Candidate {
    state: JointState,
    path: String,
    /// Whether this is the first path to reach the state. Only that one is extended.
    is_first_to_reach: bool,
}

impl SharedPathSearch<'_> {
    fn is_shared(&self, state: JointState) -> bool {
        self.route.is_match(state.route) && self.rule.is_match(state.rule)
    }

    /// Extends a path by each possible byte. With `is_decoded`, that includes the byte's escapes,
    /// and the rule sees neither repeated slashes nor `;` parameters.
    fn expand(&mut self, from: &Candidate) {
        for byte in path_bytes() {
            if !self.is_decoded {
                self.step(from, &[byte], Some(byte), false);
            } else if byte == b'/' {
                let read = (!from.state.after_slash).then_some(byte);
                self.step(from, b"/", read, false);
            } else if from.state.in_parameter || byte == b';' {
                self.step(from, &[byte], None, true);
            } else {
                let escaped = percent_encode_byte(byte).as_bytes();
                self.step(from, &[byte], Some(byte), false);
                self.step(from, escaped, Some(byte), false);
                self.step(from, &escaped.to_ascii_lowercase(), Some(byte), false);
            }
        }

        if self.is_decoded && !from.state.in_parameter {
            self.step(from, b"%20", Some(b' '), false);
        }
    }

    /// Queues the path extended by `sent`. The route sees those bytes, and the rule sees `read` in
    /// their place. A path to a known state is queued only if it is a match, so that it gets
    /// tested.
    fn step(&mut self, from: &Candidate, sent: &[u8], read: Option<u8>, in_parameter: bool) {
        let mut state = from.state;
        state.route = self.route.advance(state.route, sent);
        state.in_parameter = in_parameter;
        if let Some(byte) = read {
            state.rule = self.rule.next(state.rule, byte);
            state.after_slash = byte == b'/';
        }

        if self.route.is_dead(state.route) || self.rule.is_dead(state.rule) {
            return;
        }

        let is_first_to_reach = self.seen.insert(state);
        if is_first_to_reach || self.is_shared(state) {
            let path = format!("{}{}", from.path, String::from_utf8_lossy(sent));
            self.queue.push_back(Candidate {
                state,
                path,
                is_first_to_reach,
            });
        }
    }
}
