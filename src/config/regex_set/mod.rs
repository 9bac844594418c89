//! Reads a text once for the regexes of all rules, with the lazy DFA of regex-automata.
//!
//! regex-lite defines which patterns are valid, and what they mean. It takes a hundred times as
//! long for each regex as the DFA does for all, so it matches only those that the DFA lacks.

mod translate;

use std::cell::{Cell, OnceCell, RefCell};
use std::{fmt, ptr};

use regex_automata::hybrid::dfa::{Cache, DFA};
use regex_automata::nfa::thompson::{self, WhichCaptures};
use regex_automata::util::start;
use regex_automata::{Anchored, MatchKind, PatternID};
use regex_lite::Regex;
use rustc_hash::FxHashMap;

use crate::http::path::lossy_text;

/// Regexes that need more than this together get no DFA.
const MAX_NFA_BYTES: usize = 16 * 1024 * 1024;
/// A full cache starts anew, so a byte never costs more than one pass over the NFA.
const CACHE_BYTES: usize = 2 * 1024 * 1024;

/// The regexes of one configuration. Each must be anchored at both ends.
#[derive(Default)]
pub struct RegexSet {
    patterns: Vec<String>,
    /// Built by the first search, since most commands load rules without matching a path.
    automaton: OnceCell<Option<Automaton>>,
    bytes_read: Cell<usize>,
}

/// Remembers which regexes match one text.
#[derive(Default)]
pub(crate) struct Matches(OnceCell<Found>);

struct Found {
    /// Only compared: a caller may mix the rules of two configurations.
    searched: *const Automaton,
    /// `None` if the search has failed.
    ids: Option<Vec<PatternID>>,
}

struct Automaton {
    ids: FxHashMap<String, PatternID>,
    dfa: DFA,
    cache: RefCell<Cache>,
}

impl RegexSet {
    pub(super) fn new<'r>(regexes: impl Iterator<Item = &'r Regex>) -> Self {
        Self {
            patterns: regexes.map(|regex| regex.as_str().to_owned()).collect(),
            ..Self::default()
        }
    }

    /// Whether `regex` matches `text`. `matches` must always come with the same text.
    ///
    /// Bytes that aren't UTF-8 are replaced rather than left uncovered: `/pay/.*` has to see
    /// `/pay/\xff`.
    pub(crate) fn is_match(&self, regex: &Regex, text: &[u8], matches: &Matches) -> bool {
        self.ask_automaton(regex, text, matches).unwrap_or_else(|| {
            self.count(text);
            regex.is_match(&lossy_text(text))
        })
    }

    /// The total length of the texts that either engine was given.
    #[must_use]
    pub fn bytes_read(&self) -> usize {
        self.bytes_read.get()
    }

    fn ask_automaton(&self, regex: &Regex, text: &[u8], matches: &Matches) -> Option<bool> {
        let build = || Automaton::new(&self.patterns);
        let automaton = self.automaton.get_or_init(build).as_ref()?;
        let id = automaton.ids.get(regex.as_str())?;

        let found = matches.0.get_or_init(|| {
            self.count(text);
            Found {
                searched: automaton,
                ids: automaton.search(&lossy_text(text)),
            }
        });
        let ids = found.ids.as_ref()?;
        ptr::eq(found.searched, automaton).then(|| ids.contains(id))
    }

    fn count(&self, text: &[u8]) {
        self.bytes_read
            .set(self.bytes_read().wrapping_add(text.len()));
    }
}

impl fmt::Debug for RegexSet {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("RegexSet").finish_non_exhaustive()
    }
}

impl Automaton {
    fn new(patterns: &[String]) -> Option<Self> {
        let mut ids = FxHashMap::default();
        let mut expressions = Vec::new();
        for pattern in patterns {
            if !ids.contains_key(pattern)
                && let Some(expression) = translate::translate(pattern)
            {
                ids.insert(pattern.clone(), PatternID::new(expressions.len()).ok()?);
                expressions.push(expression);
            }
        }

        let nfa_config = thompson::Config::new()
            .which_captures(WhichCaptures::None)
            .nfa_size_limit(Some(MAX_NFA_BYTES));
        let nfa = thompson::Compiler::new()
            .configure(nfa_config)
            .build_many_from_hir(&expressions)
            .ok()?;

        // Without the check, the cache grows to hold a few states of a large NFA.
        let dfa_config = DFA::config()
            .match_kind(MatchKind::All)
            .cache_capacity(CACHE_BYTES)
            .skip_cache_capacity_check(true);
        let dfa = DFA::builder()
            .configure(dfa_config)
            .build_from_nfa(nfa)
            .ok()?;

        let cache = RefCell::new(dfa.create_cache());
        Some(Self { ids, dfa, cache })
    }

    /// Returns the patterns that match the whole text.
    fn search(&self, text: &str) -> Option<Vec<PatternID>> {
        let dfa = &self.dfa;
        let cache = &mut *self.cache.try_borrow_mut().ok()?;

        let anchored = start::Config::new().anchored(Anchored::Yes);
        let mut state = dfa.start_state(cache, &anchored).ok()?;
        for byte in text.bytes() {
            state = dfa.next_state(cache, state, byte).ok()?;
            if state.is_dead() {
                return Some(Vec::new());
            }
        }

        let end = dfa.next_eoi_state(cache, state).ok()?;
        if !end.is_match() {
            return Some(Vec::new());
        }
        let indexes = 0..dfa.match_len(cache, end);
        Some(
            indexes
                .map(|at| dfa.match_pattern(cache, end, at))
                .collect(),
        )
    }
}
