//! Single values, as YAML spells them.

use std::fmt;
use std::path::Path;
use std::time::Duration;

/// A string.
#[derive(Clone)]
pub struct Scalar(String);

impl Scalar {
    /// For a text of our own, which is known to need no quotes.
    pub fn plain(text: &'static str) -> Self {
        Self(text.to_owned())
    }

    /// A text from the user, quoted with Rust's escapes.
    pub fn quoted(text: &str) -> Self {
        Self(format!("{text:?}"))
    }

    /// Any text, in the quotes of JSON.
    pub fn json(text: &str) -> Self {
        Self(serde_json::json!(text).to_string())
    }

    pub fn from_path(path: &Path) -> Self {
        Self::json(&path.to_string_lossy())
    }
}

impl fmt::Display for Scalar {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A duration.
#[derive(Clone, Copy)]
pub enum Seconds {
    /// With the decimals that it needs: `15s`, `0.25s`.
    Short(f64),
    /// With three decimals: `15.000s`.
    Millis(Duration),
}

impl From<Duration> for Seconds {
    fn from(duration: Duration) -> Self {
        Self::Short(duration.as_secs_f64())
    }
}

impl fmt::Display for Seconds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            // Envoy refuses more than nine decimals, which a product such as 1.5 × 0.4 has.
            Self::Short(seconds) => write!(f, "{}s", (seconds * 1e9).round() / 1e9),
            Self::Millis(duration) => {
                write!(f, "{}.{:03}s", duration.as_secs(), duration.subsec_millis())
            }
        }
    }
}
