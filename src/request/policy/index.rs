//! An index of the rules by their paths. It narrows the search, and never changes its result.

use std::collections::BTreeMap;
use std::rc::Rc;

use super::coverage::RouteOverride;
use crate::config::Rule;
use crate::http::path::plain_path;

/// Finds rules by their beginnings, so that a request doesn't read every rule. A rule's beginning
/// is the prefix that all of its paths share.
#[derive(Debug, Default)]
pub struct RuleIndex {
    /// The distinct lengths of the beginnings, in ascending order.
    lengths: Vec<usize>,
    /// Maps the hash of a beginning to the position of its first rule. A collision only adds
    /// candidates.
    first: BTreeMap<u64, u64>,
}

impl RuleIndex {
    #[must_use]
    pub fn new(rules: &[Rc<Rule>]) -> Self {
        let mut index = Self::default();
        for (position, rule) in rules.iter().enumerate().rev() {
            let beginning = rule.matcher.path.beginning().as_bytes();
            if let Err(at) = index.lengths.binary_search(&beginning.len()) {
                index.lengths.insert(at, beginning.len());
            }
            index
                .first
                .insert(extend_hash(0, beginning), position as u64);
        }
        index
    }

    /// Skips the leading `rules` that can't affect [`decide_coverage`](super::decide_coverage).
    /// Returns `None` if its result is certainly [`NotCovered`](super::Bypass::NotCovered). `rules`
    /// must be those of [`Self::new`], and `method` must not be safe.
    #[must_use]
    pub fn candidates<'c>(
        &self,
        rules: &'c [Rc<Rule>],
        method: &[u8],
        path_and_query: &[u8],
        route_override: &RouteOverride,
    ) -> Option<&'c [Rc<Rule>]> {
        if !matches!(route_override, RouteOverride::None) || method == b"CONNECT" {
            return Some(rules);
        }
        let Some(path) = plain_path(path_and_query) else {
            return Some(rules);
        };

        // Look up the path's beginning of each length, and extend one hash from each to the next.
        let mut hash = 0;
        let mut hashed_bytes = 0;
        let mut earliest = None;
        for &length in &self.lengths {
            let Some(bytes) = path.get(hashed_bytes..length) else {
                break;
            };
            hash = extend_hash(hash, bytes);
            hashed_bytes = length;

            if let Some(&position) = self.first.get(&hash)
                && earliest.is_none_or(|earliest| position < earliest)
            {
                earliest = Some(position);
            }
        }

        rules.get(earliest? as usize..)
    }
}

/// Applies the steps of FNV-1a, ignoring case.
fn extend_hash(hash: u64, bytes: &[u8]) -> u64 {
    bytes.iter().fold(hash, |hash, byte| {
        (hash ^ u64::from(byte | 0x20)).wrapping_mul(0x100_0000_01b3)
    })
}
