//! What the user is told about a line of their file.

use std::fmt;

use envoy_yaml::edit::EditError;
use envoy_yaml::{InputError, Span};
use serde::Serialize;

/// The field names are those of the `--json` output.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Diagnostic {
    pub line: Option<usize>,
    pub message: String,
}

#[derive(Debug)]
pub enum Error {
    /// The file can't be read, or the arguments don't fit it.
    Input(InputError),
    /// The arguments must name a listener. The message lists them.
    Choice(String),
    /// The result would be unsafe, or would change the meaning of the file.
    Refused(Vec<Diagnostic>),
}

impl Diagnostic {
    pub(crate) fn at(line: usize, message: impl Into<String>) -> Self {
        Self {
            line: Some(line),
            message: message.into(),
        }
    }

    pub(crate) fn general(message: impl Into<String>) -> Self {
        Self {
            line: None,
            message: message.into(),
        }
    }
}

impl fmt::Display for Diagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(line) = self.line {
            write!(f, "line {line}: ")?;
        }
        f.write_str(&self.message)
    }
}

impl From<Diagnostic> for Error {
    fn from(diagnostic: Diagnostic) -> Self {
        Self::Refused(vec![diagnostic])
    }
}

impl From<InputError> for Error {
    fn from(error: InputError) -> Self {
        Self::Input(error)
    }
}

impl From<EditError> for Error {
    fn from(error: EditError) -> Self {
        Diagnostic::general(error.to_string()).into()
    }
}

/// Unwraps the result of looking up, in the editable text, something that the manifest has at
/// `span`. If it is missing, the error says that this line can't be edited.
pub fn require_editable<T>(part: Option<T>, span: Span) -> Result<T, EditError> {
    part.ok_or(EditError::UnexpectedShape(span.line))
}

/// Sorts by line, and drops the repeats that aliases and copies cause.
pub fn sort_and_dedup(diagnostics: &mut Vec<Diagnostic>) {
    diagnostics.sort();
    diagnostics.dedup();
}
