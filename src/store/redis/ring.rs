//! The ring of open records: hints that spare the record commands a scan. The record stays the
//! truth.
//!
//! The ring is one hash. Entry `i`, counted from 0, is the field `i mod CAPACITY`, and holds the
//! 64 digits of a record that has failed, or for which a client got 424. The field `expires`
//! is the end of the ring's life on Redis's clock, which no note moves back.

use std::borrow::Cow;
use std::time::Duration;

use super::operation::{decimal, millis, text};
use crate::request::key::StoreKey;

/// The ring's name is the `key_prefix`, followed by this.
pub const KEY_SUFFIX: &str = "open";

/// The field that counts all entries so far.
pub const COUNT_FIELD: &str = "n";

/// How many of the newest entries the ring has.
pub const CAPACITY: u64 = 65_536;

/// The most entries that one note adds.
pub const MAX_NOTE_KEYS: usize = 64;

/// The script that adds entries. Notes are rare, so each sends this text, and none finds it
/// missing.
pub const SCRIPT: &str = concat!(
    include_str!("scripts/now.lua"),
    include_str!("scripts/deadline.lua"),
    "local key = KEYS[1]\n",
    "local function operation(ARGV)\n",
    include_str!("scripts/note.lua"),
    "end\n",
    include_str!("scripts/frame.lua")
);

/// Entries to add to the ring.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RingAppend {
    pub keys: Vec<StoreKey>,
    /// The ring is kept at least this long.
    pub life: Duration,
}

impl RingAppend {
    /// Builds the command. Its reply starts with `nonce`.
    #[must_use]
    pub fn argv(&self, key_prefix: &str, nonce: u64) -> Vec<Cow<'static, [u8]>> {
        // One word for all: a store service ends a stream on which a command has more than 64.
        let record_ids: String = self.keys.iter().map(StoreKey::hex).collect();

        vec![
            text("EVAL"),
            text(SCRIPT),
            text("1"),
            key(key_prefix).into_bytes().into(),
            decimal(nonce),
            // The deadline: a note is never too late.
            decimal(u64::MAX),
            millis(self.life),
            record_ids.into_bytes().into(),
        ]
    }

    /// About how many bytes the script and the entries add to a command.
    pub(super) const fn bytes(&self) -> usize {
        SCRIPT.len() + 64 * self.keys.len()
    }
}

pub(super) fn key(key_prefix: &str) -> String {
    [key_prefix, KEY_SUFFIX].concat()
}
