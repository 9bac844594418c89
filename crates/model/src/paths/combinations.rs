//! Finds a path for each combination of path matchers that some path has.
//!
//! All matchers read a path together, byte by byte, as in a trie. So the work grows with the number
//! of rules, not of their pairs.

use std::cell::{Cell, OnceCell};
use std::collections::{HashSet, VecDeque};

use idempotency::config::PathMatcher;
use regex_automata::MatchKind;
use regex_automata::dfa::dense;
use regex_automata::util::primitives::StateID;

use super::automaton::{Automaton, MAX_AUTOMATON_BYTES, TooComplex};

/// The memory limit of all automata together, in bytes. One that fails counts with its limit.
pub const MAX_TOTAL_AUTOMATON_BYTES: usize = 32 * MAX_AUTOMATON_BYTES;

/// The bytes that are tried in a path. The first that fits appears in the example.
const ALPHABET: &[u8] =
    b"xabcdefghijklmnopqrstuvwyz1023456789/-_ABCDEFGHIJKLMNOPQRSTUVWXYZ~.:@!$&'()*+,=\"<>[]^`{|}%;\\";

/// The steps that a comparison may still take.
pub struct Budget(pub usize);

impl Budget {
    pub fn spend(&mut self, steps: usize) -> Result<(), TooComplex> {
        self.0 = self.0.checked_sub(steps).ok_or(TooComplex)?;
        Ok(())
    }
}

/// A path matcher, which several rules may share.
pub struct Pattern<'a> {
    matcher: &'a PathMatcher,
    /// The literal text with which every matching path begins.
    beginning: &'a [u8],
    /// Whether the pattern ignores case and a final slash, as in all rules that aren't off.
    is_lenient: bool,
    /// Only paths of such patterns are looked for.
    pub is_wanted: bool,
    /// Built when a path gets beyond `beginning`. `None` if that fails, as for a very large
    /// expression.
    automaton: OnceCell<Option<Automaton>>,
    /// What is left of [`MAX_TOTAL_AUTOMATON_BYTES`].
    bytes_left: &'a Cell<usize>,
}

/// How far a pattern has read.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Progress {
    /// This many bytes of the literal beginning have matched.
    Beginning(usize),
    /// The whole of an exact path has matched, and then a slash.
    Slash,
    /// Whatever follows may match.
    Open,
    Expression(StateID),
}

impl<'a> Pattern<'a> {
    pub fn new(matcher: &'a PathMatcher, is_lenient: bool, bytes_left: &'a Cell<usize>) -> Self {
        let beginning = matcher.beginning().as_bytes();
        Self {
            matcher,
            beginning,
            is_lenient,
            is_wanted: false,
            automaton: OnceCell::new(),
            bytes_left,
        }
    }

    /// Whether compiling the regex was tried and has failed.
    pub fn lacks_automaton(&self) -> bool {
        matches!(self.automaton.get(), Some(None))
    }

    /// The automaton of a regex. The first call builds it, at the cost of `bytes_left`.
    fn automaton(&self) -> Option<&Automaton> {
        let PathMatcher::Regex(regex) = self.matcher else {
            return None;
        };

        self.automaton
            .get_or_init(|| self.build_automaton(regex.as_str()))
            .as_ref()
    }

    /// Compiles the regex within the memory that is left, and deducts what it took.
    fn build_automaton(&self, regex: &str) -> Option<Automaton> {
        let bytes_left = self.bytes_left.get();
        let limit = MAX_AUTOMATON_BYTES.min(bytes_left);
        let config = dense::Config::new()
            .match_kind(MatchKind::All)
            .accelerate(false);
        let automaton = Automaton::new(regex, config, limit);

        let used = automaton.as_ref().map_or(limit, Automaton::memory_usage);
        self.bytes_left.set(bytes_left.saturating_sub(used));

        automaton
    }

    /// Returns the progress once `read` bytes of the literal beginning have matched. At its end, a
    /// regex goes on in its automaton; without one, any continuation counts as a match.
    fn progress_at(&self, read: usize) -> Progress {
        if read < self.beginning.len() {
            return Progress::Beginning(read);
        }

        match self.matcher {
            PathMatcher::Any => Progress::Open,
            PathMatcher::Prefix(prefix) if !prefix.ends_with('/') => Progress::Open,
            PathMatcher::Prefix(_) | PathMatcher::Exact(_) => Progress::Beginning(read),
            PathMatcher::Regex(_) => {
                let state = self
                    .automaton()
                    .and_then(|automaton| automaton.after(self.beginning));
                state.map_or(Progress::Open, Progress::Expression)
            }
        }
    }

    /// Advances the pattern by one byte. Returns `None` if no path that continues this way matches.
    fn next(&self, progress: Progress, byte: u8) -> Option<Progress> {
        match progress {
            Progress::Beginning(read) => match self.beginning.get(read) {
                Some(expected) => {
                    let is_expected = *expected == byte
                        || (self.is_lenient && expected.eq_ignore_ascii_case(&byte));
                    is_expected.then(|| self.progress_at(read + 1))
                }
                // `beginning` lacks the matcher's last slash, so only a slash can follow it.
                None if matches!(self.matcher, PathMatcher::Exact(_)) => {
                    (byte == b'/').then_some(Progress::Slash)
                }
                None => (byte == b'/').then_some(Progress::Open),
            },
            Progress::Slash => None,
            Progress::Open => Some(Progress::Open),
            Progress::Expression(state) => {
                let automaton = self.automaton()?;
                let next = automaton.next(state, byte);
                (!automaton.is_dead(next)).then_some(Progress::Expression(next))
            }
        }
    }

    /// Whether the pattern matches a path that ends at this point.
    fn is_match(&self, progress: Progress) -> bool {
        let has_slash = match self.matcher {
            PathMatcher::Exact(path) | PathMatcher::Prefix(path) => path.ends_with('/'),
            PathMatcher::Any | PathMatcher::Regex(_) => false,
        };

        match progress {
            Progress::Beginning(read) => {
                read == self.beginning.len() && (self.is_lenient || !has_slash)
            }
            Progress::Slash => self.is_lenient || has_slash,
            Progress::Open => true,
            Progress::Expression(state) => self
                .automaton()
                .is_some_and(|automaton| automaton.is_match(state)),
        }
    }
}

/// A pattern that can still match, and how far it has read.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Cursor {
    /// The pattern's index.
    index: usize,
    progress: Progress,
}

/// Finds each set of patterns that match some path together and include a wanted one. Calls `visit`
/// once for each, with its shortest path and the patterns' indexes. Fails when `budget` runs out.
pub fn each_combination(
    patterns: &[Pattern<'_>],
    budget: &mut Budget,
    mut visit: impl FnMut(&[u8], &[usize], &mut Budget) -> Result<(), TooComplex>,
) -> Result<(), TooComplex> {
    let is_wanted = |index: usize| patterns.get(index).is_some_and(|pattern| pattern.is_wanted);

    let start: Vec<Cursor> = patterns
        .iter()
        .enumerate()
        .map(|(index, pattern)| Cursor {
            index,
            progress: pattern.progress_at(0),
        })
        .collect();
    let mut queue = VecDeque::from([(b"/".to_vec(), advance(patterns, &start, b'/'))]);
    let mut seen_states = HashSet::new();
    let mut seen_combinations = HashSet::new();

    while let Some((path, cursors)) = queue.pop_front() {
        let combination = matching_patterns(patterns, &cursors);
        if combination.iter().copied().any(is_wanted)
            && seen_combinations.insert(combination.clone())
        {
            visit(&path, &combination, budget)?;
        }

        for byte in next_bytes(patterns, &cursors, &path) {
            budget.spend(cursors.len())?;
            let next = advance(patterns, &cursors, byte);
            if !next.iter().any(|cursor| is_wanted(cursor.index)) {
                continue;
            }

            // After a slash fewer bytes are tried, so that is another state.
            if seen_states.insert((next.clone(), byte == b'/')) {
                // States are kept, so they cost more than a step.
                budget.spend(next.len() + path.len())?;
                queue.push_back(([path.as_slice(), &[byte]].concat(), next));
            }
        }
    }

    Ok(())
}

/// The cursors that can still match after `byte`.
fn advance(patterns: &[Pattern<'_>], cursors: &[Cursor], byte: u8) -> Vec<Cursor> {
    cursors
        .iter()
        .filter_map(|&Cursor { index, progress }| {
            let progress = patterns.get(index)?.next(progress, byte)?;
            Some(Cursor { index, progress })
        })
        .collect()
}

/// The indexes of the patterns that match the path read so far.
fn matching_patterns(patterns: &[Pattern<'_>], cursors: &[Cursor]) -> Vec<usize> {
    cursors
        .iter()
        .filter(|cursor| {
            patterns
                .get(cursor.index)
                .is_some_and(|pattern| pattern.is_match(cursor.progress))
        })
        .map(|cursor| cursor.index)
        .collect()
}

/// Chooses the bytes to try after `path`: few, but enough to reach every state that can follow.
fn next_bytes(patterns: &[Pattern<'_>], cursors: &[Cursor], path: &[u8]) -> Vec<u8> {
    let mut bytes: Vec<u8> = Vec::new();
    let mut has_expression = false;
    let mut is_case_sensitive = false;

    for cursor in cursors {
        let Some(pattern) = patterns.get(cursor.index) else {
            continue;
        };

        has_expression |= matches!(cursor.progress, Progress::Expression(_));
        is_case_sensitive |= !pattern.is_lenient;
        if let Progress::Beginning(read) = cursor.progress
            && let Some(expected) = pattern.beginning.get(read)
            && !bytes.contains(expected)
        {
            bytes.push(*expected);
        }
    }

    if is_case_sensitive {
        let cases: Vec<u8> = bytes
            .iter()
            .flat_map(|byte| [byte.to_ascii_lowercase(), byte.to_ascii_uppercase()])
            .collect();
        bytes.extend(cases);
    }

    // Without an expression, one byte that no pattern expects stands for all such bytes.
    let mut unexpected = if has_expression {
        ALPHABET.to_vec()
    } else {
        let first_new = first_unexpected_byte(&bytes);
        first_new.into_iter().chain([b'/']).collect()
    };

    // Services read `//` as `/`, so it leads to no other rule.
    if path.ends_with(b"/") {
        unexpected.retain(|byte| *byte != b'/');
    }

    bytes.extend(unexpected);
    bytes
}

/// Finds a byte other than `/` that is not among `expected`, in either case.
fn first_unexpected_byte(expected: &[u8]) -> Option<u8> {
    ALPHABET.iter().copied().find(|byte| {
        *byte != b'/'
            && !expected
                .iter()
                .any(|known| known.eq_ignore_ascii_case(byte))
    })
}
