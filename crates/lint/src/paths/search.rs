//! Compares sets of paths as automata.

use std::collections::{BTreeSet, VecDeque};

use idempotency::config::PathMatcher;
use percent_encoding::percent_encode_byte;
use regex_automata::Anchored;
use regex_automata::dfa::{Automaton as _, dense};
use regex_automata::util::primitives::StateID;
use regex_automata::util::start;
use regex_syntax::escape;

use super::automaton::{self, LARGEST, TooComplex};

/// The state limit when comparing two automata.
pub const MOST_STATES: usize = 50_000;
/// How many shared paths a search tests.
const MOST_TESTS: usize = 1_000;

/// The query is cut off, and a path has no spaces.
pub fn path_bytes() -> impl Iterator<Item = u8> {
    (b'a'..=b'~').chain(b'0'..b'a').chain(b'!'..b'0').filter(|byte| !b"?#".contains(byte))
}

/// The paths that a matcher covers, as an automaton.
pub struct Paths(dense::DFA<Vec<u32>>);

impl Paths {
    /// A regular expression for the plain paths that a rule covers.
    pub fn pattern(matcher: &PathMatcher) -> String {
        match matcher {
            PathMatcher::Any => ".*".to_owned(),
            PathMatcher::Exact(path) => format!("(?i:{})/?", escape(path.strip_suffix('/').unwrap_or(path))),
            PathMatcher::Prefix(path) => match path.strip_suffix('/') {
                Some(path) => format!("(?i:{})(/.*)?", escape(path)),
                None => format!("(?i:{}).*", escape(path)),
            },
            PathMatcher::Regex(regex) => regex.as_str().to_owned(),
        }
    }

    /// Compiles a regular expression that must match the whole path.
    pub fn of_pattern(pattern: &str) -> Option<Self> {
        automaton::compile(&format!("^(?:{pattern})$"), dense::Config::new(), LARGEST).map(Self)
    }

    fn start(&self) -> Option<StateID> {
        self.0.start_state(&start::Config::new().anchored(Anchored::Yes)).ok()
    }

    /// Returns the state after the leading "/".
    pub fn begin(&self) -> Option<StateID> {
        Some(self.next(self.start()?, b'/'))
    }

    pub fn next(&self, state: StateID, byte: u8) -> StateID {
        self.0.next_state(state, byte)
    }

    pub fn is_match(&self, state: StateID) -> bool {
        self.0.is_match_state(self.0.next_eoi_state(state))
    }

    /// Whether no path with this prefix is covered.
    pub fn is_dead(&self, state: StateID) -> bool {
        self.0.is_dead_state(state)
    }

    /// Whether the automaton accepts `text`, which need not be a path.
    pub fn takes(&self, text: &[u8]) -> bool {
        let end = self.start().map(|start| text.iter().fold(start, |state, byte| self.next(state, *byte)));
        end.is_some_and(|end| self.is_match(end))
    }

    /// Whether some path matches `self` but not `other`. Returns `true` if the search hits its limit.
    pub fn has_path_without(&self, other: Option<&Self>) -> bool {
        let (Some(own), other_state) = (self.begin(), other.and_then(Self::begin)) else { return true };
        let (mut seen, mut open) = (BTreeSet::from([(own, other_state)]), vec![(own, other_state)]);
        while let Some((own, theirs)) = open.pop() {
            let is_theirs = other.zip(theirs).is_some_and(|(other, state)| other.is_match(state));
            if self.is_match(own) && !is_theirs {
                return true;
            }
            if self.is_dead(own) {
                continue;
            }
            if seen.len() > MOST_STATES {
                return true;
            }
            for byte in path_bytes() {
                let next =
                    (self.next(own, byte), other.zip(theirs).map(|(other, state)| other.next(state, byte)));
                if seen.insert(next) {
                    open.push(next);
                }
            }
        }
        false
    }

    /// A shortest path of `self` that is also one of `other`. With `is_decoded`, `other` gets it without escapes, parameters
    /// and empty segments.
    pub fn shared_path(&self, other: &Self, is_decoded: bool) -> Result<Option<String>, TooComplex> {
        self.shared_path_where(other, is_decoded, |_| true)
    }

    /// Like [`Self::shared_path`], for a path that passes the test. It tries each last step into a match, not each path.
    pub fn shared_path_where(
        &self,
        other: &Self,
        is_decoded: bool,
        test: impl Fn(&str) -> bool,
    ) -> Result<Option<String>, TooComplex> {
        // The flags say that `other` has just read a slash, and that a parameter has begun.
        let begin = (self.begin().ok_or(TooComplex)?, other.begin().ok_or(TooComplex)?, true, false);
        let (mut seen, mut open) = (BTreeSet::from([begin]), VecDeque::from([(begin, "/".to_owned(), true)]));
        let (is_shared, mut tests) = (|own, theirs| self.is_match(own) && other.is_match(theirs), 0);
        while let Some(((own, theirs, after_slash, in_parameter), path, is_new)) = open.pop_front() {
            if is_shared(own, theirs) {
                if test(&path) {
                    return Ok(Some(path));
                }
                tests += 1;
            }
            if seen.len() > MOST_STATES || tests > MOST_TESTS {
                return Err(TooComplex);
            }
            if !is_new {
                continue;
            }
            let mut step = |sent: &[u8], read: Option<u8>, in_parameter: bool| {
                let own = sent.iter().fold(own, |state, byte| self.next(state, *byte));
                let theirs = read.map_or(theirs, |byte| other.next(theirs, byte));
                let next = (own, theirs, read.map_or(after_slash, |byte| byte == b'/'), in_parameter);
                if self.is_dead(own) || other.is_dead(theirs) {
                    return;
                }
                let is_new = seen.insert(next);
                if is_new || is_shared(own, theirs) {
                    open.push_back((next, format!("{path}{}", String::from_utf8_lossy(sent)), is_new));
                }
            };
            for byte in path_bytes() {
                match byte {
                    _ if !is_decoded => step(&[byte], Some(byte), false),
                    b'/' => step(b"/", (!after_slash).then_some(byte), false),
                    _ if in_parameter || byte == b';' => step(&[byte], None, true),
                    _ => {
                        step(&[byte], Some(byte), false);
                        let escape = percent_encode_byte(byte).as_bytes();
                        step(escape, Some(byte), false);
                        step(&escape.to_ascii_lowercase(), Some(byte), false);
                    }
                }
            }
        }
        Ok(None)
    }
}
