//! Compares sets of paths as automata.

use std::collections::{BTreeSet, VecDeque};

use idempotency::config::PathMatcher;
use percent_encoding::percent_encode_byte;
use regex_syntax::escape;

use super::automaton::{Automaton, TooComplex};

/// The state limit when comparing two automata.
pub const MAX_STATES: usize = 50_000;
/// How many shared paths a search tests.
const MAX_TESTS: usize = 1_000;

/// The query is cut off, and a path has no spaces.
pub fn path_bytes() -> impl Iterator<Item = u8> {
    (b'a'..=b'~')
        .chain(b'0'..b'a')
        .chain(b'!'..b'0')
        .filter(|byte| !b"?#".contains(byte))
}

/// A regular expression for the plain paths that a rule covers.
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
    /// Whether some path matches `self` but not `other`. Returns `true` if the search hits its limit.
    pub fn has_path_without(&self, other: Option<&Self>) -> bool {
        let (Some(own), other_state) = (self.begin(), other.and_then(Self::begin)) else {
            return true;
        };
        let (mut seen, mut open) = (
            BTreeSet::from([(own, other_state)]),
            vec![(own, other_state)],
        );
        while let Some((own, theirs)) = open.pop() {
            let is_theirs = other
                .zip(theirs)
                .is_some_and(|(other, state)| other.is_match(state));
            if self.is_match(own) && !is_theirs {
                return true;
            }
            if self.is_dead(own) {
                continue;
            }
            if seen.len() > MAX_STATES {
                return true;
            }
            for byte in path_bytes() {
                let next = (
                    self.next(own, byte),
                    other
                        .zip(theirs)
                        .map(|(other, state)| other.next(state, byte)),
                );
                if seen.insert(next) {
                    open.push(next);
                }
            }
        }
        false
    }

    /// A shortest path of `self` that is also one of `other`. With `is_decoded`, `other` gets it without escapes, parameters
    /// and empty segments.
    pub fn shared_path(
        &self,
        other: &Self,
        is_decoded: bool,
    ) -> Result<Option<String>, TooComplex> {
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
        let begin = (
            self.begin().ok_or(TooComplex)?,
            other.begin().ok_or(TooComplex)?,
            true,
            false,
        );
        let (mut seen, mut open) = (
            BTreeSet::from([begin]),
            VecDeque::from([(begin, "/".to_owned(), true)]),
        );
        let (is_shared, mut tests) = (
            |own, theirs| self.is_match(own) && other.is_match(theirs),
            0,
        );
        while let Some(((own, theirs, after_slash, in_parameter), path, is_new)) = open.pop_front()
        {
            if is_shared(own, theirs) {
                if test(&path) {
                    return Ok(Some(path));
                }
                tests += 1;
            }
            if seen.len() > MAX_STATES || tests > MAX_TESTS {
                return Err(TooComplex);
            }
            if !is_new {
                continue;
            }
            let mut step = |sent: &[u8], read: Option<u8>, in_parameter: bool| {
                let own = sent.iter().fold(own, |state, byte| self.next(state, *byte));
                let theirs = read.map_or(theirs, |byte| other.next(theirs, byte));
                let next = (
                    own,
                    theirs,
                    read.map_or(after_slash, |byte| byte == b'/'),
                    in_parameter,
                );
                if self.is_dead(own) || other.is_dead(theirs) {
                    return;
                }
                let is_new = seen.insert(next);
                if is_new || is_shared(own, theirs) {
                    open.push_back((
                        next,
                        format!("{path}{}", String::from_utf8_lossy(sent)),
                        is_new,
                    ));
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
