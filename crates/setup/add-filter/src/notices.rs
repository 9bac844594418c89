//! Collects what the steps of an insertion tell the user.

use crate::diagnostic::Diagnostic;
use crate::warnings::Warnings;

#[derive(Default)]
pub struct Notices {
    /// What is different outside the filter's own parts.
    pub changes: Vec<Diagnostic>,
    pub warnings: Warnings,
}
