//! Decides whether a command may run: one of this project's scripts, on a key with the prefix.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

use crate::refusal::{NEWER_SCRIPT, OTHER_PREFIX, OfCommand, UNKNOWN_COMMAND};

static SCRIPTS: LazyLock<BTreeMap<&[u8], Script>> = LazyLock::new(|| {
    let lines = include_str!("scripts.txt")
        .lines()
        .filter(|line| !line.starts_with('#'));
    lines.filter_map(parse_line).collect()
});

/// A line of `scripts.txt`.
#[derive(Debug, Clone, Copy)]
pub struct Script {
    name: &'static str,
}

impl Script {
    /// What a database does in its place.
    pub fn operation(self) -> &'static str {
        self.name.trim_start_matches("compact-")
    }
}

/// Returns the script that a command calls, if it is a listed one and its key has the prefix.
/// Checking that key is enough: every listed script touches only it and names that begin with it,
/// and none takes a key from its arguments.
pub fn check(words: &[&[u8]], key_prefix: &str) -> Result<Script, OfCommand> {
    let (script, key) = match words {
        [b"EVALSHA", name, b"1", key, ..] => (SCRIPTS.get(name), key),
        // Another text for a given digest is a second preimage, which is out of reach even for
        // SHA-1.
        [b"EVAL", text, b"1", key, ..] => {
            let name = hex::encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, text));
            (SCRIPTS.get(name.as_bytes()), key)
        }
        _ => return Err(UNKNOWN_COMMAND),
    };

    let script = *script.ok_or(NEWER_SCRIPT)?;
    if key.starts_with(key_prefix.as_bytes()) {
        Ok(script)
    } else {
        Err(OTHER_PREFIX)
    }
}

/// Returns the digest and the script of a line of `scripts.txt`.
fn parse_line(line: &'static str) -> Option<(&'static [u8], Script)> {
    let mut words = line.split(' ').skip(1);
    let name = words.next()?;
    let digest = words.next()?;

    Some((digest.as_bytes(), Script { name }))
}
