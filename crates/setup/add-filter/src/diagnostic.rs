//! What the user is told about a line of their file.

use std::fmt;

use envoy_yaml::edit::EditError;
use envoy_yaml::{InputError, Span};
use idempotency_check::Code;
use serde::Serialize;

/// The field names are those of the `--json` output.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Diagnostic {
    pub line: Option<usize>,
    pub message: String,
    /// That of the finding which it words.
    #[serde(skip)]
    pub code: Option<Code>,
    /// What it is about, whatever its wording. Each difference from the user's file has one.
    #[serde(skip)]
    pub topic: String,
    /// The cluster that it names, if others get the same message about its topic.
    #[serde(skip)]
    pub cluster: Option<String>,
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
    pub(crate) fn new(line: Option<usize>, message: impl Into<String>) -> Self {
        Self {
            line,
            message: message.into(),
            ..Self::default()
        }
    }

    pub(crate) fn at(line: usize, message: impl Into<String>) -> Self {
        Self::new(Some(line), message)
    }

    pub fn general(message: impl Into<String>) -> Self {
        Self::new(None, message)
    }

    /// Those that agree in this are printed as one.
    pub fn group(&self) -> &str {
        match self.cluster {
            Some(_) => &self.topic,
            None => &self.message,
        }
    }

    pub(crate) fn about(mut self, topic: impl Into<String>) -> Self {
        self.topic = topic.into();
        self
    }

    pub(crate) fn of_cluster(mut self, name: &str) -> Self {
        self.cluster = Some(name.to_owned());
        self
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
