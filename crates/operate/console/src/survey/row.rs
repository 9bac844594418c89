//! What a list keeps of a record. Its size doesn't depend on the record's.

use std::time::Duration;

use idempotency_records::change::Change;
use idempotency_records::record::{Found, State};

use crate::fence;

/// Another program may have written a field of any length.
pub const MAX_TEXT_CHARACTERS: usize = 256;
/// As many as a rule can have.
const MAX_LABELS: usize = 9;
/// The record's page has the rest.
const MAX_LABEL_CHARACTERS: usize = 120;

/// A record in a list.
#[derive(Debug, Clone)]
pub struct Row {
    /// The store key without its prefix.
    pub record_id: String,
    pub state: State,
    pub rule: String,
    pub attempt: u64,
    pub created_ms: u64,
    /// The record's age when it was read.
    pub age: Duration,
    pub request: String,
    pub trace: String,
    /// Names and values.
    pub labels: Vec<(String, String)>,
    /// Whether it has labels whose key the console lacks.
    pub is_sealed: bool,
    pub can_release: bool,
    /// See [`fence::state_tag`].
    pub seen: String,
}

impl Row {
    pub fn from_record(found: &Found) -> Self {
        let labels = found.labels.shown().into_iter().take(MAX_LABELS);
        Self {
            record_id: found.record_id().to_owned(),
            state: found.state.clone(),
            rule: shortened(&found.rule),
            attempt: found.attempt,
            created_ms: found.created_ms,
            age: found.age,
            request: shortened(&found.request),
            trace: shortened(&found.trace),
            labels: labels
                .map(|(name, text)| (abridged(name), abridged(&text)))
                .collect(),
            is_sealed: found.labels.sealed_with().is_some(),
            can_release: Change::Release.check(found).is_ok(),
            seen: shortened(&fence::state_tag(found)),
        }
    }
}

pub fn shortened(text: &str) -> String {
    text.chars().take(MAX_TEXT_CHARACTERS).collect()
}

/// Cuts a label to `MAX_LABEL_CHARACTERS`. The cut is marked, because a part of a value would name
/// another request.
fn abridged(text: &str) -> String {
    let mut characters = text.chars();
    let start: String = characters.by_ref().take(MAX_LABEL_CHARACTERS).collect();
    if characters.next().is_some() {
        start + "…"
    } else {
        start
    }
}
