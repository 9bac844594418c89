//! Finds the last event of a `text/event-stream` body (HTML standard, "Parsing an event stream") in
//! one pass, across any split of frames.

use crate::http::headers::HeaderBlock;

/// A line that equals the wanted one has at most a colon and a space more, so one further byte
/// shows that it differs.
const LINE_SLACK_BYTES: usize = 3;

pub(super) fn is_event_stream(headers: &HeaderBlock) -> bool {
    const EVENT_STREAM: &[u8] = b"text/event-stream";
    let start = headers
        .first("content-type")
        .and_then(|value| value.get(..EVENT_STREAM.len()));
    start.is_some_and(|start| start.eq_ignore_ascii_case(EVENT_STREAM))
}

/// Whether the body has a content coding, which hides its events.
pub(super) fn is_compressed(headers: &HeaderBlock) -> bool {
    headers
        .lines("content-encoding")
        .any(|coding| !coding.eq_ignore_ascii_case(b"identity"))
}

/// Looks for the event that has the wanted line, and no other line of the same field.
#[derive(Debug)]
pub(super) struct LastEvent {
    wanted: Box<[u8]>,
    /// The beginning of the current line.
    line: Vec<u8>,
    is_after_cr: bool,
    field: Field,
    is_reached: bool,
}

/// What the current event has in the wanted line's field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Field {
    Absent,
    Wanted,
    Other,
}

impl LastEvent {
    pub fn new(wanted: &str) -> Self {
        let wanted = wanted.as_bytes().into();
        Self {
            wanted,
            line: Vec::new(),
            is_after_cr: false,
            field: Field::Absent,
            is_reached: false,
        }
    }

    pub const fn is_reached(&self) -> bool {
        self.is_reached
    }

    /// Searches the next part of the body for the last event. Returns `chunk` without any bytes
    /// that follow that event.
    pub fn search<'a>(&mut self, chunk: &'a [u8]) -> &'a [u8] {
        let max_line_bytes = self.wanted.len().saturating_add(LINE_SLACK_BYTES);

        for (at, &byte) in chunk.iter().enumerate() {
            let ends_crlf = self.is_after_cr && byte == b'\n';
            self.is_after_cr = byte == b'\r' && !self.is_reached;

            match byte {
                _ if ends_crlf => {}
                _ if self.is_reached => return chunk.get(..at).unwrap_or(chunk),
                b'\r' | b'\n' if self.line.is_empty() => {
                    // An empty line ends the event.
                    self.is_reached = self.field == Field::Wanted;
                    self.field = Field::Absent;
                }
                b'\r' | b'\n' => self.end_line(),
                _ if self.line.len() < max_line_bytes => self.line.push(byte),
                _ => {}
            }
        }
        chunk
    }

    /// Finishes the search at the end of the body, where the last event may lack its empty line.
    ///
    /// Such an event counts only if the wanted line is a `data` line. After any other field, the
    /// event's data may have been cut off.
    pub fn end(&mut self) {
        if !self.line.is_empty() {
            self.end_line();
        }
        self.is_reached |= self.field == Field::Wanted && split_field(&self.wanted).0 == b"data";
    }

    /// Compares the finished line with the wanted one, and begins a new line.
    fn end_line(&mut self) {
        let (name, value) = split_field(&self.line);
        let (wanted_name, wanted_value) = split_field(&self.wanted);
        if name == wanted_name {
            let is_wanted = self.field == Field::Absent && value == wanted_value;
            self.field = if is_wanted {
                Field::Wanted
            } else {
                Field::Other
            };
        }

        self.line.clear();
    }
}

/// Splits a line into the name and the value of its field.
pub(super) fn split_field(line: &[u8]) -> (&[u8], &[u8]) {
    let mut parts = line.splitn(2, |byte| *byte == b':');
    let name = parts.next().unwrap_or_default();
    let value = parts.next().unwrap_or_default();
    (name, value.strip_prefix(b" ").unwrap_or(value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[rustfmt::skip]
    fn the_last_event_is_found_with_every_line_end_and_split() {
        const DONE: &str = "data: [DONE]";
        // `|` stands behind the last event.
        for (wanted, stream) in [
            (DONE, "data: a\n\ndata: [DONE]\n\n|data: b\n\n"),
            (DONE, "data:[DONE]\n\n|"),
            ("data:[DONE]", "\n: ping\nid: 7\ndata: [DONE]\nretry: 1\n\n|\n"),
            ("event: stop", "event: stop\ndata: {\"a long\": \"text of any length\"}\n\n|"),
            (DONE, "data: [DONE]\n"),
            (DONE, "data:  [DONE]\n\ndata: [DONE] \n\ndata: [DONE]and much more\n\n"),
            (DONE, "data: say data: [DONE]\n\n: data: [DONE]\n\nmetadata: [DONE]\n\n"),
            (DONE, "data: a\ndata: [DONE]\n\ndata: [DONE]\ndata\n\n"),
            ("data", "data: more\n\n"),
        ] {
            for line_end in ["\n", "\r\n", "\r"] {
                let stream = stream.replace('\n', line_end);
                let (expected, body) = (stream.split('|').next().unwrap(), stream.replace('|', ""));

                for size in 1..=body.len() {
                    let mut last = LastEvent::new(wanted);
                    let read: Vec<u8> = body
                        .as_bytes()
                        .chunks(size)
                        .flat_map(|chunk| last.search(chunk))
                        .copied()
                        .collect();

                    let found = (last.is_reached(), read.as_slice());
                    assert_eq!(
                        found,
                        (stream.contains('|'), expected.as_bytes()),
                        "{stream:?} by {size}"
                    );
                }
            }
        }
    }

    #[test]
    fn only_a_data_marker_matches_an_unterminated_event() {
        for (wanted, body, is_reached) in [
            ("data: [DONE]", "data: [DONE]", true),
            ("data: [DONE]", "data: [DONE]\n", true),
            ("data: [DONE]", "data: [DON", false),
            ("event: stop", "event: stop\ndata: {", false),
        ] {
            let mut last = LastEvent::new(wanted);
            last.search(body.as_bytes());
            last.end();
            assert_eq!(last.is_reached(), is_reached, "{body:?}");
        }
    }
}
