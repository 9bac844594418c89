//! The error of this crate.

/// A file can't be read, or doesn't have what was asked for. The message names the file, and the
/// line if there is one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InputError(pub String);
