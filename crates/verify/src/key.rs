//! Fresh keys in the format of the user's own.

use idempotency::config::{KeyFormat, KeyPolicy, KeySyntax};

/// Longer than any limit that a server is known to have.
const MALFORMED_LENGTH: usize = 1100;
const UUID: &str = "xxxxxxxx-xxxx-4xxx-axxx-xxxxxxxxxxxx";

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
                (before, UUID.to_owned(), after)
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
        let mut format = Self::new(if policy.format == KeyFormat::Uuid {
            ""
        } else {
            user_key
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

    /// A fresh key that is too long: its random part is padded with `1` to `MALFORMED_LENGTH`.
    pub fn malformed(&self) -> Result<String, String> {
        self.fill(&format!("{:1<MALFORMED_LENGTH$}", self.pattern))
    }

    /// Makes a key by replacing each `x` and `n` of `pattern` with a random digit.
    fn fill(&self, pattern: &str) -> Result<String, String> {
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

/// The first word of a key with its separator, such as `order-`. Empty if it has a digit, or is the whole key.
fn word_prefix(key: &str) -> &str {
    let word = key
        .split_inclusive(['-', '_', ':'])
        .next()
        .unwrap_or_default();
    let is_prefix =
        word.len() < key.len() && !word.contains(|letter: char| letter.is_ascii_digit());
    if is_prefix { word } else { "" }
}
