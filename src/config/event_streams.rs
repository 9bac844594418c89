//! The `event_streams` setting.

use super::reader::field::{Field, Object};
use super::reader::json::Json;
use super::reader::problem::Problems;
use super::reader::table::{Group, read_group, refuse_absent};
use super::reader::text::Text;
use super::reader::value::{Members, Setting, Value, ValueKind, description};

/// How a rule keeps `text/event-stream` responses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EventStreams {
    /// One line, without its end; never empty. `None`: a stream is complete when the response ends.
    pub last_event: Option<String>,
}

settings! {
    /// Keeps and replays [event streams](guides/streams.md) (`text/event-stream`), up to
    /// `max_response_body_bytes`. They still reach the first client as they are written. A detached
    /// rule can't have it.
    EventStreamSettings: Any "an object such as {\"last_event\": \"data: [DONE]\"}, or {}" {
        /// The line with which the service ends a complete stream, such as `data: [DONE]`. The
        /// record is completed there, and a stream that doesn't reach it is not replayed.
        last_event: String [Text::Printable(1, 256)];
    }
}
