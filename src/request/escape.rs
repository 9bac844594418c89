//! Percent-encoding for parts of a key that have spaces or characters outside ASCII.

use crate::request::key::IdempotencyKey;

/// How the strings of a body become parts of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Spelling {
    Plain,
    Escaped,
}

impl Spelling {
    /// Percent-encodes `value` if the spelling is `Escaped`, and otherwise returns it unchanged.
    pub fn apply(self, value: Vec<u8>) -> Vec<u8> {
        match self {
            Self::Plain => value,
            Self::Escaped => percent_encode(&value, |byte| byte == b'%' || needs_escape(byte)),
        }
    }

    /// Returns the empty part that is appended to an escaped key. It keeps the escaped `a b` apart
    /// from the plain `a%20b`.
    pub fn extra_part(self) -> Option<IdempotencyKey> {
        (self == Self::Escaped).then(IdempotencyKey::empty)
    }
}

pub(super) const fn needs_escape(byte: u8) -> bool {
    byte == b' ' || !byte.is_ascii()
}

/// Percent-encodes the bytes that `is_escaped` selects. It stops once the result is longer than any
/// key, since a value may be as long as its body.
pub(super) fn percent_encode(value: &[u8], is_escaped: fn(u8) -> bool) -> Vec<u8> {
    const MAX_INPUT_BYTES: usize = 1 << 16;

    let mut text = Vec::new();
    for byte in value.iter().copied().take(MAX_INPUT_BYTES) {
        if is_escaped(byte) {
            text.push(b'%');
            text.extend(hex::encode_upper([byte]).bytes());
        } else {
            text.push(byte);
        }
    }
    text
}
