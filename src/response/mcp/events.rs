//! Finds the JSON-RPC response among the events of a stream (HTML standard, "Parsing an event
//! stream").

use super::message::Response;
use crate::response::event_stream::split_field;

/// A place in a stream that may still grow. Each event is searched once, however the stream is cut
/// into frames.
#[derive(Debug, Default)]
pub(super) struct Events {
    /// Where the current event begins.
    start: usize,
    /// How many bytes have been read.
    read: usize,
    is_in_line: bool,
}

impl Events {
    /// Returns the data of the next event that is a response. `stream` begins with all that earlier
    /// calls were given.
    pub fn next_response(&mut self, stream: &[u8]) -> Option<Vec<u8>> {
        std::iter::from_fn(|| self.next_event(stream))
            .filter_map(message_in)
            .find(|data| Response::parse(data).is_some())
    }

    /// Returns the lines of the next complete event, or `None` if the stream has none yet.
    fn next_event<'a>(&mut self, stream: &'a [u8]) -> Option<&'a [u8]> {
        loop {
            let before = stream.get(..self.read)?;
            let byte = stream.get(self.read)?;
            self.read += 1;

            match byte {
                b'\n' if before.ends_with(b"\r") => {}
                b'\r' | b'\n' if self.is_in_line => self.is_in_line = false,
                // An empty line ends the event.
                b'\r' | b'\n' => {
                    let event = before.get(self.start..);
                    self.start = self.read;
                    return event;
                }
                _ => self.is_in_line = true,
            }
        }
    }
}

/// Returns the event's data, unless clients ignore its type.
fn message_in(event: &[u8]) -> Option<Vec<u8>> {
    let mut data = Vec::new();
    let mut is_message = true;
    for line in event.split(|byte| matches!(byte, b'\r' | b'\n')) {
        match split_field(line) {
            (b"data", value) => data.extend(value.iter().chain(b"\n")),
            (b"event", kind) => is_message = matches!(kind, b"" | b"message"),
            _ => {}
        }
    }

    data.pop();
    is_message.then_some(data)
}

/// Writes a stream that has only this message.
pub(super) fn stream_of(message: &[u8]) -> Vec<u8> {
    let mut stream = b"event: message\n".to_vec();
    for line in message.split(|byte| *byte == b'\n') {
        stream.extend(b"data: ".iter().chain(line).chain(b"\n"));
    }
    stream.push(b'\n');
    stream
}
