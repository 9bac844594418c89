//! What the HTTP binding of CloudEvents 1.0 means for keys.

use crate::config::{KeyPart, KeySource};
use crate::http::headers::{HeaderBlock, trim_ows};
use crate::request::escape::{needs_escape, percent_encode};
use crate::request::key::KeyError;

/// Whether this entry of `key.from` reads `ce-id`, the header with an event's ID.
pub(super) fn has_id(source: &KeySource) -> bool {
    source
        .0
        .iter()
        .any(|part| matches!(part, KeyPart::Header(name) if name == "ce-id"))
}

/// Whether the body is the event itself, rather than its data (section 3).
pub(super) fn is_structured(headers: &HeaderBlock) -> bool {
    const PREFIX: &[u8] = b"application/cloudevents";
    headers
        .first("content-type")
        .and_then(|media_type| media_type.get(..PREFIX.len()))
        .is_some_and(|start| start.eq_ignore_ascii_case(PREFIX))
}

/// Recovers the value of a `ce-` header that the key grammar has rejected with `error`, and
/// percent-encodes it. Returns `None` unless the error is only about punctuation or a missing
/// escape.
///
/// An event's attribute is no structured field: a URI may have commas, semicolons and parentheses
/// (section 3.1.3.2).
pub(super) fn recover_attribute(
    headers: &HeaderBlock,
    name: &str,
    error: KeyError,
) -> Option<Vec<u8>> {
    if !name.starts_with("ce-") {
        return None;
    }
    let (_, value) = trim_ows(headers.first(name)?);

    let is_punctuation = matches!(
        error,
        KeyError::List { .. } | KeyError::ForbiddenCharacter { .. } | KeyError::OtherType { .. }
    );
    let is_unescaped = matches!(error, KeyError::Space { .. } | KeyError::NonAscii { .. });
    let is_attribute = is_unescaped || (is_punctuation && !value.starts_with(b"\""));
    // An ID may be any text. Elsewhere these are two lines that a proxy has joined.
    let is_list = name != "ce-id" && value.windows(2).any(|pair| pair == b", ");

    (is_attribute && !is_list).then(|| percent_encode(value, needs_escape))
}
