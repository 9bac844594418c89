//! What an output, and the outputs before it, were compared with.
//!
//! By that, a start tells a change that the user has accepted for `protect`, perhaps in CI, from an
//! older output that Git has put back.

use std::fmt;

use idempotency_settings::StoreSettings;
use serde_json::{Value, json};

use crate::text::short_digest;

/// More changes than go undeployed in practice. The oldest are forgotten.
const MAX_ENTRIES: usize = 32;
const DIGITS: usize = 12;

/// The digest of the filter's settings, or of a store's address. Outputs keep it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Digest(String);

/// The latest is the last.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Lineage(Vec<Digest>);

impl Digest {
    /// Takes the settings as the store's note has them.
    pub(crate) fn of_settings(settings: &Value) -> Self {
        let mut settings = settings.clone();
        settings.sort_all_objects();
        Self(short_digest(settings.to_string().as_bytes(), DIGITS))
    }

    pub(crate) fn of_store(store: &StoreSettings) -> Self {
        Self::of_settings(&json!(store.urls))
    }
}

impl Lineage {
    pub(crate) fn parse(text: &str) -> Self {
        let words = text.split_whitespace();
        Self(words.map(|word| Digest(word.to_owned())).collect())
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn has(&self, digest: &Digest) -> bool {
        self.0.contains(digest)
    }

    pub(crate) fn add(&mut self, digest: Digest) {
        self.0.retain(|known| *known != digest);
        self.0.push(digest);
        self.0.drain(..self.0.len().saturating_sub(MAX_ENTRIES));
    }
}

impl fmt::Display for Lineage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let digests = self.0.iter().map(|digest| digest.0.as_str());
        f.write_str(&Vec::from_iter(digests).join(" "))
    }
}
