//! The filter's side: asks a reader for a body, and passes its reports to the exchange.

use super::messages::{Ask, BodyReport, Progress, STATE, State};
use crate::exchange::{Event, Warning};
use crate::worker::host::{Host, StreamId};

/// Asks the nearest reader in front for the body of a request whose head has just arrived.
///
/// # Errors
/// Returns why no reader can provide it.
pub fn ask_reader<H: Host>(host: &mut H, stream: StreamId, ask: Ask) -> Result<(), Warning> {
    let state = host.attribute(stream, &[STATE]).ok().flatten();

    match state.as_deref().and_then(State::decode) {
        Some(State::Offer { reader }) => {
            let asking = State::Ask { reader, ask }.encode();
            host.publish(stream, STATE, &asking)
                .map_err(|_| Warning::ReaderMissing)
        }
        Some(State::Ask { .. } | State::Passed) => Err(Warning::ReaderPassed),
        None => Err(Warning::ReaderMissing),
    }
}

impl BodyReport {
    /// Converts the report to an event for an exchange that already knows of `seen` bytes. A
    /// complete body is moved out of the report.
    pub fn take_event(&mut self, seen: usize) -> Event<'_> {
        let arrived = usize::try_from(self.size)
            .unwrap_or(usize::MAX)
            .saturating_sub(seen);

        match self.progress {
            Progress::Partial => Event::RequestBody {
                chunk: self.body.get(seen..).unwrap_or_default(),
                arrived,
                end: false,
            },
            Progress::Ended | Progress::EndedWithTrailers
                if self.body.len() as u64 != self.size =>
            {
                Event::RequestUnreadable
            }
            Progress::Ended | Progress::EndedWithTrailers => Event::RequestCopied {
                body: std::mem::take(&mut self.body),
                arrived,
                has_trailers: self.progress != Progress::Ended,
            },
        }
    }
}
