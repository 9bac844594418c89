//! The `control` and `not_processed` settings: response headers by which the service decides about
//! its record.

use std::time::Duration;

use super::reader::field::{Field, Object};
use super::reader::json::Json;
use super::reader::problem::Problems;
use super::reader::table::{Group, read_group, refuse_absent};
use super::reader::text::Text;
use super::reader::value::{MAX_DURATION, Members, Setting, Span, Value, ValueKind, description};
use crate::http::header_names::{HOP_BY_HOP, REMOVED};

/// The control header, and what the service may say in it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Control {
    /// In lower case.
    pub header: String,
    /// Whether the service may release the claim of a 2xx.
    pub release_success: bool,
    /// `None`: the service can only shorten a record's life.
    pub max_ttl: Option<Duration>,
}

/// A response header and its value that mean "not processed".
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NotProcessed {
    /// In lower case.
    pub header: String,
    pub value: String,
}

/// Headers that HTTP, Envoy or this filter put on responses regardless of the request's outcome.
const TAKEN: [&str; 14] = [
    "content-*",
    "cache-control",
    "date",
    "etag",
    "location",
    "server",
    "set-cookie",
    "vary",
    "access-control-*",
    "x-envoy-*",
    "x-idempotency-execution-*",
    "x-idempotency-refusal",
    "x-idempotency-refused-key",
    "x-idempotency-refused-request",
];

/// Headers that the client needs. They can't be the control header, which the filter removes.
const FOR_THE_CLIENT: [&str; 4] = [
    "retry-after",
    "www-authenticate",
    "x-should-retry",
    "stripe-should-retry",
];

const NO_OTHER_MEANING: &str = "a header that has no other meaning";
const CONTROL_HEADER: Text = Text::Header(&[(
    &[&HOP_BY_HOP, &REMOVED, &TAKEN, &FOR_THE_CLIENT],
    NO_OTHER_MEANING,
)]);
const NOT_PROCESSED_HEADER: Text =
    Text::Header(&[(&[&HOP_BY_HOP, &REMOVED, &TAKEN], NO_OTHER_MEANING)]);

settings! {
    /// Lets the service decide about its record in a response header, see [The control
    /// header](reference/service-protocol.md) and [Partially applied
    /// handlers](guides/partially-applied-handlers.md).
    ControlSettings: Any "an object such as {\"header\": \"x-idempotency-control\"}" {
        /// The header. The client never gets it.
        header: String [CONTROL_HEADER] = "x-idempotency-control";
        /// Whether the service may release the claim of a 2xx, so that a retry runs again.
        release_success: bool = false;
        /// The longest life that the service may give a record: at least 2 × `lock_ttl`. Without
        /// it, the service can only shorten it.
        max_ttl: Duration [Span("1s", MAX_DURATION, "72h")];
    }
}

settings! {
    /// A response header by which the service says "not processed": nothing is kept, and a retry
    /// runs again, see [The control header](reference/service-protocol.md).
    NotProcessedSettings: Any "an object such as {\"header\": \"stripe-should-retry\", \"value\": \"true\"}" {
        /// The header.
        header: String [NOT_PROCESSED_HEADER] = required;
        /// Its value.
        value: String [Text::HeaderValue] = required;
    }
}

impl ControlSettings {
    /// Returns `None` if a setting is invalid.
    pub(super) fn checked(&self) -> Option<Control> {
        Some(Control {
            header: self.header.value()?,
            release_success: self.release_success.value()?,
            max_ttl: self.max_ttl.value(),
        })
    }
}

impl NotProcessedSettings {
    /// Returns `None` if a setting is invalid.
    pub(super) fn checked(&self) -> Option<NotProcessed> {
        Some(NotProcessed {
            header: self.header.value()?,
            value: self.value.value()?,
        })
    }
}
