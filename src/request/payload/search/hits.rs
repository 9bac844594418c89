//! The result of a search.

use crate::request::payload::error::CanonicalizeError;

/// A search ends after this many members, items or fields, as the parser does.
pub(super) const MAX_COMPARED: usize = 100_000;

/// The values that a search has found.
#[derive(Debug)]
pub(crate) struct Hits {
    /// For each pointer: canonical JSON, which is empty for what is neither a string, a number nor
    /// a word.
    pub values: Vec<Option<Vec<u8>>>,
    /// A value that is missing here is certainly not in the body.
    pub is_exhaustive: bool,
    /// Why one of the values is empty, if it is ambiguous.
    pub error: Option<CanonicalizeError>,
}
