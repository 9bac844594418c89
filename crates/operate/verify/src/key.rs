//! Fresh keys in the format of the user's own.

use std::time::UNIX_EPOCH;

use idempotency::config::{KeyFormat, KeyPolicy, KeySyntax};

/// Longer than any limit that a server is known to have.
const MALFORMED_LENGTH: usize = 1100;
const UUID: &str = "xxxxxxxx-xxxx-4xxx-axxx-xxxxxxxxxxxx";
const UUID_5: &str = "xxxxxxxx-xxxx-5xxx-axxx-xxxxxxxxxxxx";
/// Where a UUID without hyphens has its version.
const VERSION_INDEX: usize = 12;
/// Stands for the current time in a pattern.
const TIME: &str = "tttttttt-tttt";
const UUID_7: &str = "tttttttt-tttt-7xxx-axxx-xxxxxxxxxxxx";

/// A key's form: fixed text around a random part.
#[derive(Debug)]
pub struct Format {
    before: String,
    /// `x` stands for a hexadecimal digit, and `n` for a decimal one.
    pattern: String,
    after: String,
}

impl Format {
    /// Derives a format from `user_key`, or takes a UUID if that is empty. The random part is long
    /// enough never to collide with a real key.
    pub fn new(user_key: &str) -> Self {
        let bare = user_key.trim_matches('"');
        let quote = if bare.len() < user_key.len() {
            "\""
        } else {
            ""
        };

        let uuid = find_uuid(bare);
        let (before, pattern, after) =
            if let Some((before, after)) = uuid.and_then(|uuid| bare.split_once(uuid)) {
                let is_version_7 = uuid.and_then(|uuid| uuid.get(14..15)) == Some("7");
                let pattern = if is_version_7 { UUID_7 } else { UUID };
                (before, pattern.to_owned(), after)
            } else if bare.is_empty() {
                ("", UUID.to_owned(), "")
            } else if bare.bytes().all(|byte| byte.is_ascii_digit()) {
                ("", "n".repeat(bare.len().max(18)), "")
            } else {
                let prefix = word_prefix(bare);
                (prefix, "x".repeat((bare.len() - prefix.len()).max(20)), "")
            };

        Self {
            before: format!("{quote}{before}"),
            pattern,
            after: format!("{after}{quote}"),
        }
    }

    /// Derives a format like `new`, and adapts it to the format, length and syntax that `policy`
    /// accepts.
    pub fn for_policy(user_key: &str, policy: &KeyPolicy, is_in_header: bool) -> Self {
        let mut format = Self::new(match policy.format {
            KeyFormat::Any => user_key,
            KeyFormat::Uuid => "",
            KeyFormat::Uuid7 => "00000000-0000-7000-a000-000000000000",
        });
        if format.before.len() + format.pattern.len() + format.after.len() > policy.max_length {
            // The shortest hexadecimal format: 20 digits and no prefix.
            format = Self::new("x");
        }

        if is_in_header && policy.syntax == KeySyntax::Strict && !format.before.starts_with('"') {
            format.before.insert(0, '"');
            format.after.push('"');
        }

        format
    }

    pub fn fresh(&self) -> Result<String, String> {
        self.fill(&self.pattern)
    }

    /// A fresh key of a form that two callers could both choose, so that the filter doesn't take it
    /// for a random key.
    pub fn fresh_non_random(&self) -> Result<String, String> {
        if [UUID, UUID_7].contains(&self.pattern.as_str()) {
            return self.fill(UUID_5);
        }

        // Hexadecimal digits could spell a ULID, or a UUID of version 4 or 7 without hyphens.
        let digits =
            (0..self.pattern.len()).map(|index| if index == VERSION_INDEX { '5' } else { 'n' });
        self.fill(&digits.collect::<String>())
    }

    /// A fresh key that is too long: its random part is padded with `1` to `MALFORMED_LENGTH`.
    pub fn malformed(&self) -> Result<String, String> {
        self.fill(&format!("{:1<MALFORMED_LENGTH$}", self.pattern))
    }

    /// Makes a key by replacing each `x` and `n` of `pattern` with a random digit, and `TIME` with
    /// the time.
    fn fill(&self, pattern: &str) -> Result<String, String> {
        let millis = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
        let time = format!("{:08x}-{:04x}", millis >> 16, millis & 0xffff);
        let pattern = pattern.replace(TIME, &time);

        let mut random = vec![0; pattern.len()];
        let source = idempotency_transport::tls::provider().secure_random;
        source
            .fill(&mut random)
            .map_err(|_| "the system gives no random numbers")?;

        let digits = pattern.chars().zip(random).map(|(form, byte)| match form {
            'x' => format!("{:x}", byte % 16),
            // Without zeros, since a JSON number can't begin with one.
            'n' => (1 + byte % 9).to_string(),
            fixed => fixed.to_string(),
        });
        Ok(format!(
            "{}{}{}",
            self.before,
            digits.collect::<String>(),
            self.after
        ))
    }
}

fn find_uuid(key: &str) -> Option<&str> {
    (0..key.len())
        .filter_map(|start| key.get(start..start + UUID.len()))
        .find(|text| is_uuid(text))
}

fn is_uuid(text: &str) -> bool {
    text.bytes().zip(UUID.bytes()).all(|(letter, form)| {
        if form == b'-' {
            letter == form
        } else {
            letter.is_ascii_hexdigit()
        }
    })
}

/// The first word of a key with its separator, such as `order-`. Empty if it has a digit, or is the
/// whole key.
fn word_prefix(key: &str) -> &str {
    let word = key
        .split_inclusive(['-', '_', ':'])
        .next()
        .unwrap_or_default();
    let is_prefix =
        word.len() < key.len() && !word.contains(|letter: char| letter.is_ascii_digit());
    if is_prefix { word } else { "" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_uuid_of_version_7_gives_keys_with_the_current_time() {
        let now = || UNIX_EPOCH.elapsed().unwrap().as_millis();
        let before = now();
        let key = Format::new("017f22e2-79b0-7cc3-98c4-dc0c0c07398f")
            .fresh()
            .unwrap();

        let digits = key.replace('-', "");
        let (time, rest) = digits.split_at(12);
        assert!((before..=now()).contains(&u128::from_str_radix(time, 16).unwrap()));
        assert!(is_uuid(&key) && rest.starts_with('7'), "{key}");
    }

    #[test]
    fn a_non_random_key_is_no_ulid_and_has_version_5_if_it_looks_like_a_uuid() {
        let non_random = |user_key| Format::new(user_key).fresh_non_random().unwrap();

        let key = non_random("pay-8e03978e-40d5-43e8-bc93-6894a57f9324");
        let uuid = key.strip_prefix("pay-").unwrap();
        assert!(is_uuid(uuid) && uuid.get(14..15) == Some("5"), "{key}");

        for user_key in [
            "01ARZ3NDEKTSV4RRFFQ69G5FAV",
            "8e03978e40d543e8bc936894a57f9324",
        ] {
            let key = non_random(user_key);
            assert_eq!((key.len(), key.get(12..13)), (user_key.len(), Some("5")));
            assert!(key.bytes().all(|byte| byte.is_ascii_digit()), "{key}");
        }
    }
}
