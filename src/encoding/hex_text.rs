//! Bytes as hexadecimal digits, in the forms that stores, logs and escapes have.

use std::fmt;

use super::digits::{hex_digits, push_hex};

/// The first 8 hexadecimal digits of a hash.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct ShortHex([u8; 8]);

impl ShortHex {
    #[must_use]
    pub fn of(hash: &[u8; 32]) -> ShortHex {
        let mut digits = [b'0'; 8];
        for (digit, hex) in digits.iter_mut().zip(hash.iter().flat_map(|byte| hex_digits(*byte))) {
            *digit = hex;
        }
        ShortHex(digits)
    }

    #[must_use]
    pub fn as_str(&self) -> &str {
        std::str::from_utf8(&self.0).unwrap_or_default()
    }
}

impl fmt::Display for ShortHex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Debug for ShortHex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Two lower-case hexadecimal digits for each byte.
#[must_use]
pub fn hex(bytes: &[u8]) -> String {
    let mut digits = String::new();
    push_hex(&mut digits, bytes);
    digits
}

/// Parses 32 bytes in the format of [`hex`].
#[must_use]
pub fn parse_hex(digits: &[u8]) -> Option<[u8; 32]> {
    let (pairs, []) = digits.as_chunks::<2>() else { return None };
    let mut bytes = [0; 32];
    if pairs.len() != bytes.len() {
        return None;
    }
    for (byte, [high, low]) in bytes.iter_mut().zip(pairs) {
        *byte = digit(*high)? << 4 | digit(*low)?;
    }
    Some(bytes)
}

pub(crate) const fn digit(digit: u8) -> Option<u8> {
    match digit {
        b'0'..=b'9' => Some(digit - b'0'),
        b'a'..=b'f' => Some(digit - b'a' + 10),
        _ => None,
    }
}
