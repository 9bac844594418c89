//! Decides whether a command may run: one of this project's scripts, on a key with the prefix.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

use crate::refusal::{NEWER_SCRIPT, OTHER_PREFIX, OfCommand, UNKNOWN_COMMAND};

static DIGESTS: LazyLock<BTreeSet<&[u8]>> = LazyLock::new(|| {
    let lines = include_str!("scripts.txt").lines().filter(|line| !line.starts_with('#'));
    lines.filter_map(|line| line.rsplit(' ').next()).map(str::as_bytes).collect()
});

/// Every listed script touches only its one key, and names that begin with that key. None takes a key from its arguments.
pub fn check(words: &[&[u8]], key_prefix: &str) -> Result<(), OfCommand> {
    let (is_known, key) = match words {
        [b"EVALSHA", name, b"1", key, ..] => (DIGESTS.contains(name), key),
        // Another text for a given digest is a second preimage, which is out of reach even for SHA-1.
        [b"EVAL", text, b"1", key, ..] => {
            (DIGESTS.contains(hex::encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, text)).as_bytes()), key)
        }
        _ => return Err(UNKNOWN_COMMAND),
    };
    if !is_known {
        return Err(NEWER_SCRIPT);
    }
    if key.starts_with(key_prefix.as_bytes()) { Ok(()) } else { Err(OTHER_PREFIX) }
}
