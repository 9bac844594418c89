//! Bytes as hexadecimal digits, in the forms that stores, logs and escapes have.

use std::fmt;

use hex::FromHex;

/// The first 8 hexadecimal digits of a hash.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct ShortHex([u8; 8]);

impl ShortHex {
    #[must_use]
    pub fn from_hash(hash: &[u8; 32]) -> ShortHex {
        let mut digits = [b'0'; 8];
        encode_into(&hash[..4], &mut digits);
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
    hex::encode(bytes)
}

/// Parses 32 bytes in the format of [`hex()`]. Upper-case digits are refused.
#[must_use]
pub fn parse_hex(digits: &[u8]) -> Option<[u8; 32]> {
    let bytes = FromHex::from_hex(digits).ok()?;
    digits.iter().all(is_lower_hex_digit).then_some(bytes)
}

pub(crate) fn is_lower_hex_digit(byte: &u8) -> bool {
    matches!(byte, b'0'..=b'9' | b'a'..=b'f')
}

/// Decodes two digits of either case.
pub(crate) fn decode_byte(digits: [u8; 2]) -> Option<u8> {
    FromHex::from_hex(digits).ok().map(|[byte]: [u8; 1]| byte)
}

/// Appends two lower-case digits for each byte.
pub(crate) fn push_hex(bytes: &[u8], out: &mut Vec<u8>) {
    let start = out.len();
    out.resize(start + 2 * bytes.len(), 0);
    encode_into(bytes, out.get_mut(start..).unwrap_or_default());
}

/// Writes lower-case digits into `digits`, which must be twice as long as `bytes`.
fn encode_into(bytes: &[u8], digits: &mut [u8]) {
    let encoded = hex::encode_to_slice(bytes, digits);
    debug_assert!(encoded.is_ok(), "each byte has two digits");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hash_is_parsed_only_as_it_is_written() {
        let digits = hex(&[0xab; 32]);
        assert_eq!(parse_hex(digits.as_bytes()), Some([0xab; 32]));
        for other in [
            &digits.to_uppercase(),
            &digits[1..],
            &digits[2..],
            &format!("{digits}00"),
            "",
        ] {
            assert_eq!(parse_hex(other.as_bytes()), None, "{other}");
        }
    }
}
