//! The role `body_reader`: holds and copies the bodies that the filter behind it asks for.

use super::messages::{Ask, BodyReport, Progress, State};
use crate::http::headers::HeaderBlock;
use crate::response::replay::are_annotations;
use crate::worker::host::Action;

/// A proxy, as a reader sees it in a callback of one stream. If a call fails, the filter refuses
/// the request.
pub trait ReaderHost {
    /// Reads the filter state [`super::STATE`].
    fn state(&self) -> Option<Vec<u8>>;
    fn set_state(&mut self, value: &str);
    /// Returns the buffered body, which has this size.
    fn body(&self, size: usize) -> Option<Vec<u8>>;
    fn discard_body(&mut self, size: usize);
    fn trailers(&self) -> Option<HeaderBlock>;
    fn enqueue(&mut self, queue: u32, report: &[u8]);
}

/// One request in a reader.
#[derive(Debug, Clone, Default)]
pub struct BodyReader {
    phase: Phase,
}

#[derive(Debug, Clone, Copy, Default)]
enum Phase {
    /// The request streams through.
    #[default]
    Passing,
    Offered {
        id: u64,
    },
    /// Envoy buffers the body at the reader, where it answers 413 at its buffer's limit. At the
    /// filter it would just stop reading.
    Holding {
        ask: Ask,
        size: usize,
    },
    /// The filter is about to refuse the request.
    TooLarge,
}

impl BodyReader {
    /// Offers the body to the filters behind. `id` differs from that of any other reader of this
    /// request.
    pub fn on_head(host: &mut impl ReaderHost, id: u64, end: bool) -> Self {
        if end {
            return Self::default();
        }

        host.set_state(&State::Offer { reader: id }.encode());
        Self {
            phase: Phase::Offered { id },
        }
    }

    /// Holds and reports the body if the filter has asked for it, and otherwise passes it. `size`
    /// counts all buffered bytes.
    pub fn on_body(&mut self, host: &mut impl ReaderHost, size: usize, end: bool) -> Action {
        self.look_for_ask(host);

        match self.phase {
            Phase::Passing | Phase::Offered { .. } => Action::Continue,
            Phase::Holding { ask, .. } if size as u64 > ask.max_bytes => {
                report(host, ask, size, Progress::Partial);
                self.phase = Phase::TooLarge;
                self.on_body(host, size, end)
            }
            Phase::Holding { ask, .. } if end => self.finish(host, ask, size, Progress::Ended),
            Phase::Holding { ask, .. } => {
                report(host, ask, size, Progress::Partial);
                self.phase = Phase::Holding { ask, size };
                Action::Pause
            }
            Phase::TooLarge => {
                // Otherwise Envoy's plain 413 could overtake the filter's refusal.
                host.discard_body(size);
                Action::Pause
            }
        }
    }

    /// Reports a held body as complete, and passes it on.
    pub fn on_trailers(&mut self, host: &mut impl ReaderHost) -> Action {
        self.look_for_ask(host);

        match self.phase {
            Phase::Passing | Phase::Offered { .. } => Action::Continue,
            Phase::Holding { ask, size } => {
                let only_annotations = host
                    .trailers()
                    .is_some_and(|trailers| are_annotations(&trailers));
                let progress = if only_annotations {
                    Progress::Ended
                } else {
                    Progress::EndedWithTrailers
                };
                self.finish(host, ask, size, progress)
            }
            Phase::TooLarge => Action::Pause,
        }
    }

    /// Decides at the first part of a body whether it is held.
    fn look_for_ask(&mut self, host: &mut impl ReaderHost) {
        let Phase::Offered { id } = self.phase else {
            return;
        };

        self.phase = Phase::Passing;
        match host.state().as_deref().and_then(State::decode) {
            Some(State::Ask { reader, ask }) if reader == id => {
                self.phase = Phase::Holding { ask, size: 0 }
            }
            Some(State::Offer { reader }) if reader == id => {
                host.set_state(&State::Passed.encode())
            }
            Some(State::Ask { .. } | State::Offer { .. } | State::Passed) | None => {}
        }
    }

    /// Reports the complete body and lets it go on to the filter, where it waits with its head.
    fn finish(
        &mut self,
        host: &mut impl ReaderHost,
        ask: Ask,
        size: usize,
        progress: Progress,
    ) -> Action {
        report(host, ask, size, progress);
        self.phase = Phase::Passing;
        Action::Continue
    }
}

/// Queues a report for the filter, with all of a complete body or the requested start of a partial
/// one.
fn report(host: &mut impl ReaderHost, ask: Ask, size: usize, progress: Progress) {
    let wanted = if progress == Progress::Partial {
        size.min(ask.start_bytes)
    } else {
        size
    };
    let body = if wanted > 0 {
        host.body(wanted).unwrap_or_default()
    } else {
        Vec::new()
    };

    let report = BodyReport {
        exchange: ask.exchange,
        size: size as u64,
        progress,
        body,
    };
    host.enqueue(ask.queue, &report.encode());
}
