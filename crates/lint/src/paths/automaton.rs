//! Compiles a path's regular expression to an automaton of bounded size.

use regex_automata::dfa::{StartKind, dense};
use regex_automata::util::syntax;

/// The memory limit of an automaton in bytes.
pub const LARGEST: usize = 4 * 1024 * 1024;

/// A search has reached its limit, and has no result.
#[derive(Debug, Clone, Copy)]
pub struct TooComplex;

/// Returns an anchored automaton, or `None` if the pattern is invalid or needs more than `limit` bytes.
pub fn compile(pattern: &str, config: dense::Config, limit: usize) -> Option<dense::DFA<Vec<u32>>> {
    let config = config
        .start_kind(StartKind::Anchored)
        .dfa_size_limit(Some(limit))
        .determinize_size_limit(Some(limit));
    // Classes such as \d match only ASCII, as in regex-lite.
    let syntax = syntax::Config::new().unicode(false).utf8(false);
    dense::Builder::new().configure(config).syntax(syntax).build(pattern).ok()
}
