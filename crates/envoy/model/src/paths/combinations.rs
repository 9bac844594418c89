//! Finds a path for each combination of path matchers that some path has.
//!
//! All matchers read a path together, byte by byte, as in a trie. So the work grows with the number
//! of rules, not of their pairs.
//!
//! A rule's regex also matches a path whose escapes it reads as the characters that they stand for.
//! It then yields to any rule that matches the path as it is sent, so that is a combination of its
//! own.

use std::cell::{Cell, OnceCell};
use std::collections::{BTreeSet, HashSet, VecDeque};

use idempotency::config::PathMatcher;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode, percent_encode};
use regex_automata::MatchKind;
use regex_automata::dfa::dense;
use regex_automata::util::primitives::StateID;

use crate::automaton::{Automaton, MAX_AUTOMATON_BYTES, TooComplex};

/// The memory limit of all automata together, in bytes. One that fails counts with its limit.
pub const MAX_TOTAL_AUTOMATON_BYTES: usize = 32 * MAX_AUTOMATON_BYTES;

/// The bytes that are tried in a path. The first that fits appears in the example.
const ALPHABET: &[u8] =
    b"xabcdefghijklmnopqrstuvwyz1023456789/-_ABCDEFGHIJKLMNOPQRSTUVWXYZ~.:@!$&'()*+,=\"<>[]^`{|}%;\\";

/// The characters of ASCII that a regex may ask for, and that a path can have only as an escape.
const ALWAYS_ESCAPED: &str = " ?#";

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
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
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

    /// Advances the pattern by several bytes.
    fn after(&self, progress: Progress, bytes: &[u8]) -> Option<Progress> {
        bytes
            .iter()
            .try_fold(progress, |progress, byte| self.next(progress, *byte))
    }

    /// The text of a regex that also matches decoded paths.
    fn decoding_regex(&self) -> Option<&str> {
        match self.matcher {
            PathMatcher::Regex(regex) if self.is_lenient => Some(regex.as_str()),
            PathMatcher::Any
            | PathMatcher::Exact(_)
            | PathMatcher::Prefix(_)
            | PathMatcher::Regex(_) => None,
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
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Cursor {
    /// The pattern's index.
    index: usize,
    progress: Progress,
    /// Whether it has read the path's escapes as the characters that they stand for.
    is_decoded: bool,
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
            is_decoded: false,
        })
        .collect();
    let mut queue = VecDeque::from([(b"/".to_vec(), advance(patterns, &start, b'/'))]);
    let mut seen_states = HashSet::new();
    let mut seen_combinations = HashSet::new();

    while let Some((path, cursors)) = queue.pop_front() {
        let combination = matching_patterns(patterns, &cursors);
        let indexes: Vec<usize> = combination.iter().map(|(index, _)| *index).collect();
        if indexes.iter().copied().any(is_wanted) && seen_combinations.insert(combination) {
            visit(&path, &indexes, budget)?;
        }

        let mut enqueue = |sent: &[u8], next: Vec<Cursor>| {
            budget.spend(cursors.len())?;

            // After a slash fewer bytes are tried, so that is another state.
            if next.iter().any(|cursor| is_wanted(cursor.index))
                && seen_states.insert((next.clone(), sent == b"/"))
            {
                // States are kept, so they cost more than a step.
                budget.spend(next.len() + path.len())?;
                queue.push_back(([path.as_slice(), sent].concat(), next));
            }
            Ok(())
        };

        for byte in next_bytes(patterns, &cursors, &path) {
            enqueue(&[byte], advance(patterns, &cursors, byte))?;
        }
        for escape in next_escapes(patterns, &cursors) {
            enqueue(&escape, advance_by_escape(patterns, &cursors, &escape))?;
        }
    }

    Ok(())
}

/// The cursors that can still match after `byte`.
fn advance(patterns: &[Pattern<'_>], cursors: &[Cursor], byte: u8) -> Vec<Cursor> {
    let advanced = cursors.iter().filter_map(|cursor| {
        let progress = patterns.get(cursor.index)?.next(cursor.progress, byte)?;
        Some(Cursor {
            progress,
            ..*cursor
        })
    });

    without_repeats(advanced.collect())
}

/// The cursors that can still match after an escape. That of a regex splits in two: one reads the
/// escape as it is sent, and one decodes it.
fn advance_by_escape(patterns: &[Pattern<'_>], cursors: &[Cursor], escape: &[u8]) -> Vec<Cursor> {
    let decoded: Vec<u8> = percent_decode(escape).collect();
    let mut advanced = Vec::new();

    for cursor in cursors {
        let Some(pattern) = patterns.get(cursor.index) else {
            continue;
        };

        if !cursor.is_decoded
            && let Some(progress) = pattern.after(cursor.progress, escape)
        {
            advanced.push(Cursor {
                progress,
                ..*cursor
            });
        }
        if pattern.decoding_regex().is_some()
            && let Some(progress) = pattern.after(cursor.progress, &decoded)
        {
            advanced.push(Cursor {
                index: cursor.index,
                progress,
                is_decoded: true,
            });
        }
    }

    without_repeats(advanced)
}

/// Drops a decoded cursor that is where its pattern's other one is, since it can match nothing
/// more.
fn without_repeats(mut cursors: Vec<Cursor>) -> Vec<Cursor> {
    cursors.sort_unstable();
    cursors.dedup_by_key(|cursor| (cursor.index, cursor.progress));
    cursors
}

/// The patterns that match the path read so far: the index of each, and whether it has decoded it.
fn matching_patterns(patterns: &[Pattern<'_>], cursors: &[Cursor]) -> Vec<(usize, bool)> {
    cursors
        .iter()
        .filter(|cursor| {
            patterns
                .get(cursor.index)
                .is_some_and(|pattern| pattern.is_match(cursor.progress))
        })
        .map(|cursor| (cursor.index, cursor.is_decoded))
        .collect()
}

/// Chooses the escapes to try while a regex can decode them: those of the characters that it may
/// ask for, and those that another pattern expects next.
fn next_escapes(patterns: &[Pattern<'_>], cursors: &[Cursor]) -> BTreeSet<Vec<u8>> {
    let mut characters = BTreeSet::new();
    let mut escapes = BTreeSet::new();

    for cursor in cursors {
        let Some(pattern) = patterns.get(cursor.index) else {
            continue;
        };

        if let Some(regex) = pattern.decoding_regex() {
            characters.extend(ALWAYS_ESCAPED.chars());
            characters.extend(regex.chars().filter(|character| !character.is_ascii()));
        }
        if let Progress::Beginning(read) = cursor.progress
            && let Some(escape @ [b'%', _, _]) = pattern.beginning.get(read..read + 3)
        {
            escapes.insert(escape.to_vec());
        }
    }
    if characters.is_empty() {
        return BTreeSet::new();
    }

    for character in characters {
        let text = character.to_string();
        let escape = percent_encode(text.as_bytes(), NON_ALPHANUMERIC);
        escapes.insert(escape.to_string().into_bytes());
    }
    escapes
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
            && (pattern.decoding_regex().is_none() || !needs_escape(*expected))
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
        first_new.into_iter().chain(*b"/").collect()
    };

    // Services read `//` as `/`, so it leads to no other rule.
    if path.ends_with(b"/") {
        unexpected.retain(|byte| *byte != b'/');
    }

    bytes.extend(unexpected);
    bytes
}

fn needs_escape(byte: u8) -> bool {
    !byte.is_ascii() || ALWAYS_ESCAPED.as_bytes().contains(&byte)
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
