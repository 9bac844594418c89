//! Finds a path for each combination of path matchers that some path has.
//!
//! All matchers read a path together, byte by byte, as in a trie. So the work grows with the number of rules, not of their pairs.

use std::cell::{Cell, OnceCell};
use std::collections::{HashSet, VecDeque};

use idempotency::config::PathMatcher;
use regex_automata::MatchKind;
use regex_automata::dfa::dense;
use regex_automata::util::primitives::StateID;

use super::automaton::{Automaton, LARGEST, TooComplex};

/// The memory limit of all automata together, in bytes. One that fails counts with its limit.
pub const ROOM: usize = 32 * LARGEST;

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
    beginning: &'a [u8],
    /// It ignores case and a final slash, as in all rules that aren't off.
    is_wide: bool,
    /// Only paths of such patterns are looked for.
    pub is_wanted: bool,
    /// Built when a path gets beyond `beginning`. `None` if that fails, as for a very large expression.
    automaton: OnceCell<Option<Automaton>>,
    /// What is left of [`ROOM`].
    room: &'a Cell<usize>,
}

/// How far a pattern has read.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Progress {
    /// So many bytes of its beginning.
    Beginning(usize),
    /// An exact path and a slash.
    Slash,
    /// Whatever follows may match.
    Open,
    Expression(StateID),
}

impl<'a> Pattern<'a> {
    pub fn new(matcher: &'a PathMatcher, is_wide: bool, room: &'a Cell<usize>) -> Self {
        let beginning = matcher.beginning().as_bytes();
        Self {
            matcher,
            beginning,
            is_wide,
            is_wanted: false,
            automaton: OnceCell::new(),
            room,
        }
    }

    pub fn lacks_automaton(&self) -> bool {
        matches!(self.automaton.get(), Some(None))
    }

    fn automaton(&self) -> Option<&Automaton> {
        let PathMatcher::Regex(regex) = self.matcher else {
            return None;
        };
        let build = || {
            let limit = LARGEST.min(self.room.get());
            let config = dense::Config::new()
                .match_kind(MatchKind::All)
                .accelerate(false);
            let built = Automaton::new(regex.as_str(), config, limit);
            self.room.set(
                self.room
                    .get()
                    .saturating_sub(built.as_ref().map_or(limit, Automaton::memory_usage)),
            );
            built
        };
        self.automaton.get_or_init(build).as_ref()
    }

    /// The progress after `read` bytes of the beginning.
    fn after(&self, read: usize) -> Progress {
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

    /// `None` if no path that goes on with `byte` matches.
    fn next(&self, progress: Progress, byte: u8) -> Option<Progress> {
        match progress {
            Progress::Beginning(read) => match self.beginning.get(read) {
                Some(own) => (*own == byte || self.is_wide && own.eq_ignore_ascii_case(&byte))
                    .then(|| self.after(read + 1)),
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

    fn is_match(&self, progress: Progress) -> bool {
        let has_slash = matches!(self.matcher, PathMatcher::Exact(path) | PathMatcher::Prefix(path) if path.ends_with('/'));
        match progress {
            Progress::Beginning(read) => {
                read == self.beginning.len() && (self.is_wide || !has_slash)
            }
            Progress::Slash => self.is_wide || has_slash,
            Progress::Open => true,
            Progress::Expression(state) => self
                .automaton()
                .is_some_and(|automaton| automaton.is_match(state)),
        }
    }
}

/// The patterns that can still match, by their index.
type Readers = Vec<(usize, Progress)>;

/// Calls `visit` with the shortest path of each combination that has a wanted pattern, and with the patterns' indexes.
pub fn each_combination(
    patterns: &[Pattern<'_>],
    budget: &mut Budget,
    mut visit: impl FnMut(&[u8], &[usize], &mut Budget) -> Result<(), TooComplex>,
) -> Result<(), TooComplex> {
    let is_wanted = |index: &usize| {
        patterns
            .get(*index)
            .is_some_and(|pattern| pattern.is_wanted)
    };
    let step = |readers: &Readers, byte: u8| -> Readers {
        readers
            .iter()
            .filter_map(|(index, at)| Some((*index, patterns.get(*index)?.next(*at, byte)?)))
            .collect()
    };
    let all = patterns
        .iter()
        .map(|pattern| pattern.after(0))
        .enumerate()
        .collect();
    let mut open = VecDeque::from([(b"/".to_vec(), step(&all, b'/'))]);
    let (mut seen, mut visited) = (HashSet::new(), HashSet::new());
    while let Some((path, readers)) = open.pop_front() {
        let is_match = |(index, at): &&(usize, Progress)| {
            patterns.get(*index).is_some_and(|it| it.is_match(*at))
        };
        let matching: Vec<usize> = readers
            .iter()
            .filter(is_match)
            .map(|(index, _)| *index)
            .collect();
        if matching.iter().any(is_wanted) && visited.insert(matching.clone()) {
            visit(&path, &matching, budget)?;
        }
        for byte in next_bytes(patterns, &readers, &path) {
            budget.spend(readers.len())?;
            let next = step(&readers, byte);
            // After a slash fewer bytes are tried, so that is another state.
            if next.iter().any(|(index, _)| is_wanted(index))
                && seen.insert((next.clone(), byte == b'/'))
            {
                // States are kept, so they cost more than a step.
                budget.spend(next.len() + path.len())?;
                open.push_back(([path.as_slice(), &[byte]].concat(), next));
            }
        }
    }
    Ok(())
}

/// Enough bytes to reach every state that can follow.
fn next_bytes(patterns: &[Pattern<'_>], readers: &Readers, path: &[u8]) -> Vec<u8> {
    let (mut bytes, mut has_expression, mut has_case) = (Vec::<u8>::new(), false, false);
    for (pattern, at) in readers
        .iter()
        .filter_map(|(index, at)| Some((patterns.get(*index)?, *at)))
    {
        has_expression |= matches!(at, Progress::Expression(_));
        has_case |= !pattern.is_wide;
        if let Progress::Beginning(read) = at {
            bytes.extend(
                pattern
                    .beginning
                    .get(read)
                    .copied()
                    .filter(|byte| !bytes.contains(byte)),
            );
        }
    }
    if has_case {
        let cases: Vec<u8> = bytes
            .iter()
            .flat_map(|it| [it.to_ascii_lowercase(), it.to_ascii_uppercase()])
            .collect();
        bytes.extend(cases);
    }
    let is_new =
        |byte: &u8| *byte != b'/' && !bytes.iter().any(|known| known.eq_ignore_ascii_case(byte));
    let others = if has_expression {
        ALPHABET.to_vec()
    } else {
        ALPHABET
            .iter()
            .copied()
            .find(is_new)
            .into_iter()
            .chain([b'/'])
            .collect()
    };
    // Services read `//` as `/`, so it leads to no other rule.
    bytes.extend(
        others
            .into_iter()
            .filter(|byte| *byte != b'/' || !path.ends_with(b"/")),
    );
    bytes
}
