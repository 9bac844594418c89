//! Reports a fault as an error if the files prove it, and otherwise as a warning that says why they don't.

use idempotency_manifest::{Placed, Span};

use crate::codes::Code;
use crate::report::Report;

pub fn judge(
    report: &mut Report,
    doubt: Option<&str>,
    code: Code,
    at: (&str, Span),
    message: impl Into<String>,
    advice: impl Into<String>,
) {
    match doubt {
        Some(doubt) => report.warn(code, at, format!("{}; can't tell: {doubt}", message.into()), advice),
        None => report.error(code, at, message, advice),
    }
}

/// The place of a setting, or of its closest ancestor.
pub fn at<'m>(resource: &'m Placed, names: &[&str]) -> (&'m str, Span) {
    (&resource.path, resource.node.span_at(names))
}

/// Such as `the Service pay`.
pub fn title(resource: &Placed) -> String {
    format!("the {} {}", resource.kind(), resource.identity().0)
}
