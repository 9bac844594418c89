//! Diagnostic data about a record's origin.

use crate::http::headers::HeaderBlock;

/// Longest identifier that is taken from a request, in bytes.
const MAX_IDENTIFIER_BYTES: usize = 128;

/// What a shadow record has in front of its trace id. No format has a field for the mode, and no
/// client can send this mark, because an identifier has no space.
const SHADOW_MARK: &str = "shadow mode ";

/// The rule and the execution that made a record. No decision of the filter depends on it.
#[derive(Clone, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serialize", derive(serde::Serialize, serde::Deserialize))]
pub struct Provenance {
    /// The rule's name.
    pub rule: String,
    /// The trace id of the executed request; empty if it named none.
    pub trace: String,
    /// The request's `x-request-id`; empty if it had none.
    pub request: String,
    /// The request's labels: a JSON object, which may be
    /// [sealed](super::encryption::Encryption::seal_label). Empty if it has none.
    #[cfg_attr(feature = "serialize", serde(default))]
    pub labels: String,
}

/// Labels may hold a key or a caller.
impl std::fmt::Debug for Provenance {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self {
            rule,
            trace,
            request,
            labels,
        } = self;
        write!(
            f,
            "Provenance({rule:?}, {trace:?}, {request:?}, {} bytes of labels)",
            labels.len()
        )
    }
}

impl Provenance {
    /// Reads the trace id and the request id from the request's headers.
    ///
    /// The trace id is that of `traceparent` (W3C Trace Context section 3.2), or `x-b3-traceid`.
    #[must_use]
    pub fn new(rule: &str, headers: &HeaderBlock) -> Self {
        let parent = headers
            .first("traceparent")
            .and_then(|line| line.split(|byte| *byte == b'-').nth(1));
        Self {
            rule: rule.to_owned(),
            trace: identifier(parent.or_else(|| headers.first("x-b3-traceid"))),
            request: identifier(headers.first("x-request-id")),
            labels: String::new(),
        }
    }

    /// Returns a copy that marks its record as one of shadow mode.
    #[must_use]
    pub(crate) fn in_shadow(&self) -> Self {
        Self {
            trace: [SHADOW_MARK, &self.trace].concat(),
            ..self.clone()
        }
    }

    /// If a stored `trace` has the mark of shadow mode, returns the trace id behind it.
    #[doc(hidden)]
    #[must_use]
    pub fn strip_shadow_mark(trace: &str) -> Option<&str> {
        trace.strip_prefix(SHADOW_MARK)
    }
}

/// Returns `value` if it is short and all visible ASCII, and otherwise an empty string. Clients
/// choose these values, and they are shown on terminals and in logs.
pub(crate) fn identifier(value: Option<&[u8]>) -> String {
    let value = value
        .and_then(|value| std::str::from_utf8(value).ok())
        .unwrap_or_default();
    let is_identifier =
        value.len() <= MAX_IDENTIFIER_BYTES && value.bytes().all(|byte| byte.is_ascii_graphic());
    if is_identifier {
        value.to_owned()
    } else {
        String::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_identifiers_are_taken_from_a_request() {
        let of = |lines: &[(&str, &str)]| {
            let found =
                Provenance::new("payments", &HeaderBlock::from_pairs(lines.iter().copied()));
            assert_eq!(found.rule, "payments");
            (found.trace, found.request)
        };
        let trace = "4bf92f3577b34da6a3ce929d0e0e4736";
        let parent = format!("00-{trace}-00f067aa0ba902b7-01");
        let named = |trace: &str, request: &str| (trace.to_owned(), request.to_owned());
        assert_eq!(
            of(&[("traceparent", &parent), ("x-request-id", "r-1")]),
            named(trace, "r-1")
        );
        assert_eq!(
            of(&[("x-b3-traceid", "80f198ee56343ba8")]),
            named("80f198ee56343ba8", "")
        );
        assert_eq!(
            of(&[("x-request-id", "a b"), ("traceparent", "none")]),
            named("", "")
        );
        assert_eq!(of(&[("x-request-id", &"r".repeat(129))]), named("", ""));
    }
}
