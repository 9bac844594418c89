//! An index of the rules by their paths. It narrows the search, and never changes its result.

use std::collections::BTreeMap;
use std::rc::Rc;

use super::coverage::RouteOverride;
use crate::config::Rule;
use crate::http::path::plain_path;

/// Finds rules by the [beginnings](crate::config::PathMatcher::beginning) of their paths, so that a request doesn't read every rule.
#[derive(Debug, Default)]
pub struct RuleIndex {
    /// The distinct lengths of the beginnings, in ascending order.
    lengths: Vec<usize>,
    /// Maps the hash of a beginning to the position of its first rule. A collision only adds candidates.
    first: BTreeMap<u64, u64>,
}

impl RuleIndex {
    #[must_use]
    pub fn of(rules: &[Rc<Rule>]) -> Self {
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

    /// Skips the leading `rules` that can't affect [`decide_coverage`](super::decide_coverage). Returns `None` if its result is certainly
    /// [`NotCovered`](super::Bypass::NotCovered). `rules` must be those of [`Self::of`], and `method` must not be safe.
    #[must_use]
    pub fn candidates<'c>(
        &self,
        rules: &'c [Rc<Rule>],
        method: &[u8],
        path_and_query: &[u8],
        route_override: &RouteOverride,
    ) -> Option<&'c [Rc<Rule>]> {
        let is_by_path = matches!(route_override, RouteOverride::None) && method != b"CONNECT";
        let Some(path) = plain_path(path_and_query).filter(|_| is_by_path) else {
            return Some(rules);
        };
        let (mut hash, mut hashed) = (0, 0);
        let found = self.lengths.iter().map_while(|length| {
            (hash, hashed) = (extend_hash(hash, path.get(hashed..*length)?), *length);
            Some(self.first.get(&hash))
        });
        rules.get(*found.flatten().min()? as usize..)
    }
}

/// Applies the steps of FNV-1a, ignoring case.
fn extend_hash(hash: u64, bytes: &[u8]) -> u64 {
    bytes.iter().fold(hash, |hash, byte| {
        (hash ^ u64::from(byte | 0x20)).wrapping_mul(0x100_0000_01b3)
    })
}
