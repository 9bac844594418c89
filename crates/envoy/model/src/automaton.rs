//! A regular expression as an automaton of bounded size.

use regex_automata::Anchored;
use regex_automata::dfa::{Automaton as _, StartKind, dense};
use regex_automata::util::primitives::StateID;
use regex_automata::util::{start, syntax};

/// The memory limit of an automaton in bytes.
pub(crate) const MAX_AUTOMATON_BYTES: usize = 4 * 1024 * 1024;

/// A search has reached its limit, and has no result.
#[derive(Debug, Clone, Copy)]
pub struct TooComplex;

/// A set of paths that is read byte by byte, so that a search can run several in lockstep.
pub struct Automaton(dense::DFA<Vec<u32>>);

impl Automaton {
    /// Returns an anchored automaton, or `None` if the pattern is invalid or needs more than
    /// `limit` bytes.
    pub fn new(pattern: &str, config: dense::Config, limit: usize) -> Option<Self> {
        let config = config
            .start_kind(StartKind::Anchored)
            .dfa_size_limit(Some(limit))
            .determinize_size_limit(Some(limit));
        // Classes such as \d match only ASCII, as in regex-lite.
        let syntax = syntax::Config::new().unicode(false).utf8(false);

        dense::Builder::new()
            .configure(config)
            .syntax(syntax)
            .build(pattern)
            .ok()
            .map(Self)
    }

    /// Compiles a regular expression that must match the whole path.
    pub fn from_pattern(pattern: &str) -> Option<Self> {
        Self::new(
            &format!("^(?:{pattern})$"),
            dense::Config::new(),
            MAX_AUTOMATON_BYTES,
        )
    }

    pub(crate) fn memory_usage(&self) -> usize {
        self.0.memory_usage()
    }

    /// Feeds `text` to the automaton from its start, and returns the state that it reaches.
    pub fn after(&self, text: &[u8]) -> Option<StateID> {
        let anchored = start::Config::new().anchored(Anchored::Yes);
        let start = self.0.start_state(&anchored).ok()?;
        Some(self.advance(start, text))
    }

    /// The state that `text` leads to from `state`.
    pub(crate) fn advance(&self, state: StateID, text: &[u8]) -> StateID {
        text.iter()
            .fold(state, |state, byte| self.next(state, *byte))
    }

    /// The state after the slash with which every path begins.
    pub fn begin(&self) -> Option<StateID> {
        self.after(b"/")
    }

    pub fn next(&self, state: StateID, byte: u8) -> StateID {
        self.0.next_state(state, byte)
    }

    /// Bytes of one class lead to the same state, from any state.
    pub fn class_of(&self, byte: u8) -> u8 {
        self.0.byte_classes().get(byte)
    }

    /// Whether the text that led to `state` matches if it ends there.
    pub fn is_match(&self, state: StateID) -> bool {
        self.0.is_match_state(self.0.next_eoi_state(state))
    }

    /// Whether no path with this prefix matches.
    pub fn is_dead(&self, state: StateID) -> bool {
        self.0.is_dead_state(state)
    }

    /// Whether the automaton accepts `text`, which need not be a path.
    pub fn takes(&self, text: &[u8]) -> bool {
        self.after(text).is_some_and(|end| self.is_match(end))
    }
}
