//! Recognizes a random key: one that two honest callers never choose alike.

use super::IdempotencyKey;
use crate::config::{MarkKeys, Rule};
use crate::encoding::digits::parse_decimal;

const UUID_LENGTH: usize = 36;
const UUID_HYPHENS: [usize; 4] = [8, 13, 18, 23];
const BARE_UUID_LENGTH: usize = 32;
const ULID_LENGTH: usize = 26;

impl IdempotencyKey {
    /// Whether a request with this key claims a [mark](crate::record::mark) under `rule`.
    #[doc(hidden)]
    #[must_use]
    pub fn is_marked(&self, rule: &Rule) -> bool {
        match rule.mark_keys {
            MarkKeys::Random => self.random_part().is_some(),
            MarkKeys::All => true,
            MarkKeys::None => false,
        }
    }

    /// Returns the first UUID or ULID in the key that has no letter or digit beside it.
    pub(crate) fn random_part(&self) -> Option<&[u8]> {
        find_random(self.as_bytes()).or_else(|| joined_parts(self.as_bytes()).find_map(find_random))
    }
}

/// Splits what [`IdempotencyKey::join`] has made, where the next part's length touches each part.
fn joined_parts(mut key: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let digits = key.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let length = parse_decimal(key.split_off(..digits)?)?;
        key = key.strip_prefix(b":")?;
        key.split_off(..usize::try_from(length).ok()?)
    })
}

fn find_random(mut rest: &[u8]) -> Option<&[u8]> {
    loop {
        if let Some((uuid, after)) = rest.split_at_checked(UUID_LENGTH)
            && !after.first().is_some_and(u8::is_ascii_alphanumeric)
            && is_random_uuid(uuid)
        {
            return Some(uuid);
        }

        let length = rest
            .iter()
            .take_while(|byte| byte.is_ascii_alphanumeric())
            .count();
        let word = rest.split_off(..length)?;
        if is_random_bare_uuid(word) || is_ulid(word) {
            return Some(word);
        }
        rest.split_off_first()?;
    }
}

/// Versions 3 and 5 are hashes of a name. Any other bits count, because some clients set none.
fn is_random_uuid(text: &[u8]) -> bool {
    let has_shape = text.iter().enumerate().all(|(index, byte)| {
        if UUID_HYPHENS.contains(&index) {
            *byte == b'-'
        } else {
            byte.is_ascii_hexdigit()
        }
    });
    let is_hash = matches!(text.get(14), Some(b'3' | b'5')) && is_standard_variant(text.get(19));
    has_shape && !is_hash
}

/// Only its version tells such a UUID from an MD5 hash.
fn is_random_bare_uuid(word: &[u8]) -> bool {
    word.len() == BARE_UUID_LENGTH
        && word.iter().all(u8::is_ascii_hexdigit)
        && matches!(word.get(12), Some(b'4' | b'7'))
        && is_standard_variant(word.get(16))
}

/// Whether this digit begins with the bits of RFC 9562's variant.
pub(super) fn is_standard_variant(digit: Option<&u8>) -> bool {
    digit.is_some_and(|digit| b"89abAB".contains(digit))
}

/// A ULID has 128 bits in Crockford's Base32. One without a letter is more likely an order number.
fn is_ulid(word: &[u8]) -> bool {
    word.len() == ULID_LENGTH
        && matches!(word.first(), Some(b'0'..=b'7'))
        && word.iter().any(u8::is_ascii_alphabetic)
        && !word.iter().any(|byte| b"ILOUilou".contains(byte))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::policy::fixture;

    const UUID: &str = "8e03978e-40d5-43e8-bc93-6894a57f9324";

    fn key(text: &str) -> IdempotencyKey {
        IdempotencyKey::from_value(text.as_bytes(), &fixture::rule().key).unwrap()
    }

    #[test]
    fn a_uuid_or_a_ulid_is_random_in_either_case_and_at_any_place() {
        for random in [
            UUID,
            "017f22e2-79b0-7cc3-98c4-dc0c0c07398f",
            "c232ab00-9414-11ec-b3c8-9f6bdeced846",
            // Without version bits, and with those of version 5 but another variant.
            "8e03978e-40d5-f3e8-0c93-6894a57f9324",
            "8e03978e-40d5-53e8-0c93-6894a57f9324",
            "8e03978e40d543e8bc936894a57f9324",
            "017f22e279b07cc398c4dc0c0c07398f",
            "01arz3ndektsv4rrffq69g5fav",
        ] {
            for random in [random.to_owned(), random.to_uppercase()] {
                for form in ["{}", "pay_{}", "{}-2", "stripe-node-retry-{}", "a:{}.b"] {
                    let key = key(&form.replace("{}", &random));
                    assert_eq!(
                        key.random_part(),
                        Some(random.as_bytes()),
                        "{form} {random}"
                    );
                }
                for form in ["x{}", "{}0"] {
                    let key = key(&form.replace("{}", &random));
                    assert_eq!(key.random_part(), None, "{form} {random}");
                }
            }
        }
    }

    #[test]
    fn a_key_that_two_callers_may_choose_alike_is_not_random() {
        for text in [
            "order-42",
            "5df41881-3aed-3515-88a7-2f4a814cf09e",
            "2ed6657d-e927-568b-95e1-2665a8aea6a2",
            "9e107d9d372bb6826bd81d3542a419d6",
            "8e03978e40d543e80c936894a57f9324",
            "d7a8fbb307d7809469ca9abcb0082e4f8d5651e46d3cdb762d02d0bf37c9e592",
            "01234567890123456789012345",
            "81ARZ3NDEKTSV4RRFFQ69G5FAV",
            "0rderNumberFortyTwoOfJune1",
            "8e03978e-40d5-43e8-bc93-6894a57f932",
            "V1StGXR8_Z5jdHi6B-myT",
            "-",
            "99999999999999999999999:x",
        ] {
            assert_eq!(key(text).random_part(), None, "{text}");
        }
    }

    #[test]
    fn any_part_of_a_joined_key_makes_it_random() {
        for parts in [[UUID, "shop"], ["shop", UUID]] {
            let joined = IdempotencyKey::join(parts.map(key).into()).unwrap();
            assert_eq!(joined.random_part(), Some(UUID.as_bytes()));
        }
    }
}
