//! Errors and warnings about a configuration.

use std::collections::BTreeSet;
use std::fmt;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
#[error("{path}: {message}")]
pub struct ConfigError {
    /// Where the error is, as in `rules[0].lock_ttl`; `configuration` for the whole.
    pub path: String,
    /// The value given and what is allowed.
    pub message: String,
    pub kind: ConfigErrorKind,
}

/// What is wrong at the path of a [`ConfigError`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum ConfigErrorKind {
    /// A required setting is absent.
    Missing,
    /// What is written there is not allowed.
    Invalid,
}

/// Every error in a configuration; never empty. Displayed as one line each.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))]
pub struct ConfigErrors(pub Vec<ConfigError>);

/// A setting that is valid, but risky or without effect.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConfigWarning {
    /// Where the setting is, as in `rules[0].on_failure`.
    pub path: String,
    pub message: String,
}

impl fmt::Display for ConfigWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.path, self.message)
    }
}

/// Collects errors and warnings. It drops duplicates, because an error in `defaults` recurs in
/// every rule that inherits it.
#[derive(Debug, Default)]
pub(crate) struct Problems {
    errors: Vec<ConfigError>,
    warnings: Vec<ConfigWarning>,
}

impl Problems {
    /// Records an error about the value at `path`. An empty path is the whole configuration.
    pub(crate) fn refuse(&mut self, path: &str, message: impl Into<String>) {
        self.push(ConfigErrorKind::Invalid, path, message.into());
    }

    /// Refuses the lack of a required setting.
    pub(crate) fn refuse_missing(&mut self, path: &str, message: impl Into<String>) {
        self.push(ConfigErrorKind::Missing, path, message.into());
    }

    fn push(&mut self, kind: ConfigErrorKind, path: &str, message: String) {
        let path = if path.is_empty() {
            "configuration"
        } else {
            path
        };
        self.errors.push(ConfigError {
            path: path.to_owned(),
            message,
            kind,
        });
    }

    pub(crate) fn warn(&mut self, path: &str, message: impl fmt::Display) {
        self.warnings.push(ConfigWarning {
            path: path.to_owned(),
            message: message.to_string(),
        });
    }

    /// The warnings, or the errors if there is any.
    pub(crate) fn into_warnings(self) -> Result<Vec<ConfigWarning>, ConfigErrors> {
        if self.errors.is_empty() {
            Ok(deduplicated(self.warnings))
        } else {
            Err(ConfigErrors(deduplicated(self.errors)))
        }
    }
}

/// Keeps only the first occurrence of each message.
fn deduplicated<T: Clone + Ord>(mut all: Vec<T>) -> Vec<T> {
    let mut seen = BTreeSet::new();
    all.retain(|item| seen.insert(item.clone()));
    all
}
