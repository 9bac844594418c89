//! An exchange with the state of its stream: feeds it events, and applies its effects.
//!
//! A staged reply is a local reply that is sent in steps, because proxy-wasm can't send trailers or
//! gRPC messages with it. Its response callbacks add them.

use std::time::Duration;

use super::ExchangeId;
use super::body_reader::{Ask, BodyReport, ask_reader};
use super::effects::{Effects, Withheld};
use super::host::{Action, Direction, Host, StreamId, number};
use super::lingering::{Lingering, RECEIVED};
use super::services::{Services, WorkerRefs};
use super::staged_reply::StagedReply;
use crate::clock::Timestamp;
use crate::config::BodyFrom;
use crate::exchange::{self, Event, Exchange, Gate, Step};
use crate::response::outcome::ResponseFacts;

/// The largest part of a response's body that is held back, in bytes. Envoy resets a response of
/// which it holds more than its buffer bound, and no attribute tells that bound. It is the
/// listener's `per_connection_buffer_limit_bytes` for HTTP/1, for which 32 KiB is the least that
/// Envoy's documentation recommends, and the stream's window for HTTP/2, which is never below 64
/// KiB.
const MAX_HELD_BYTES: usize = 16 * 1024;

/// An exchange and its stream state.
pub struct TrackedExchange {
    id: ExchangeId,
    pub exchange: Exchange,
    /// Absent once the stream has closed.
    pub stream: Option<StreamId>,
    /// The filter answered the stream: nothing may be sent or resumed any more.
    pub replied: bool,
    /// Store operations and executions whose answers are still to come.
    pending_operations: u32,
    /// Bytes of the held body that the exchange has seen.
    pub request_seen: usize,
    pub response_seen: usize,
    /// The head of a gRPC response was assumed to be the upstream's. That has to be checked if the
    /// call ends with any status but OK.
    pub is_upstream_assumed: bool,
    /// The size of the body that a reader reported, until it is compared with `request_shown`.
    reported_bytes: Option<usize>,
    /// The size of the body that Envoy last showed to the filter itself.
    pub request_shown: usize,
    /// The size of a request for whose end the filter's reply waits.
    pub upload: Option<u64>,
    pub withheld: Withheld,
    lingering: Option<Lingering>,
    /// The trailers and gRPC messages that are still to be added to the filter's own reply.
    staged: Option<Box<StagedReply>>,
}

impl TrackedExchange {
    pub const fn new(id: ExchangeId, exchange: Exchange, stream: StreamId) -> Self {
        Self {
            id,
            exchange,
            stream: Some(stream),
            replied: false,
            pending_operations: 0,
            request_seen: 0,
            response_seen: 0,
            is_upstream_assumed: false,
            reported_bytes: None,
            request_shown: 0,
            upload: None,
            withheld: None,
            lingering: None,
            staged: None,
        }
    }

    /// Feeds an event to the exchange and applies its effects. It resumes nothing: in a stream's
    /// own callback, the `Action` that the callback returns does that.
    pub fn feed<H: Host>(
        &mut self,
        event: Event<'_>,
        now: Timestamp,
        refs: &mut WorkerRefs<'_, H>,
    ) {
        let step = self.exchange.handle(event, now, refs.env);
        self.settle(step, now, refs);
    }

    /// Applies the effects of `step`, keeps what they changed about the stream, and counts the work
    /// as the callback's effort.
    pub fn settle<H: Host>(&mut self, step: Step, now: Timestamp, refs: &mut WorkerRefs<'_, H>) {
        let mut effects = Effects::new(refs.services, self.id, self.stream, now, self.replied);
        effects.withheld = self.withheld.take();
        exchange::settle(&mut self.exchange, step, now, refs.env, &mut effects);

        self.replied = effects.replied;
        self.withheld = effects.withheld;
        if effects.staged.is_some() {
            self.staged = effects.staged;
        }
        self.pending_operations = self.pending_operations.saturating_add(effects.sent);

        refs.services.effort.add_bytes(refs.env.take_work());
        refs.services
            .effort
            .add_bytes(refs.services.deferred.take_inflated_bytes());
    }

    /// Feeds an event outside the stream's own callbacks, and resumes the direction that the
    /// exchange no longer holds.
    pub fn feed_outside<H: Host>(
        &mut self,
        event: Event<'_>,
        now: Timestamp,
        refs: &mut WorkerRefs<'_, H>,
    ) {
        refs.services.effort.add_step();
        let before = self.exchange.needs().gate;
        self.feed(event, now, refs);

        let held = match before {
            Gate::HoldRequest => Direction::Request,
            Gate::HoldResponse => Direction::Response,
            Gate::Pass => return,
        };
        if let Some(stream) = self.stream
            && before != self.exchange.needs().gate
            && !self.replied
        {
            refs.services.effort.add_action(0);
            let resumed = refs.services.host.resume(stream, held);
            refs.services.count_if_failed(resumed);
        }
    }

    /// Delivers the reply to a pending operation.
    pub fn deliver_answer<H: Host>(
        &mut self,
        event: Event<'_>,
        now: Timestamp,
        refs: &mut WorkerRefs<'_, H>,
    ) {
        self.pending_operations = self.pending_operations.saturating_sub(1);
        self.feed_outside(event, now, refs);
    }

    /// Returns the longest body that the exchange accepts from a body reader, or `None` unless it
    /// waits for one.
    pub fn awaited_reader_bytes<H: Host>(&self, refs: &WorkerRefs<'_, H>) -> Option<u64> {
        let max_bytes = self.exchange.awaited_bytes()?;
        (refs.env.config.body_from == BodyFrom::Reader).then_some(max_bytes)
    }

    /// Asks a reader for the body if the exchange needs one, and refuses the request if none can
    /// provide it.
    pub fn ask_for_body<H: Host>(
        &mut self,
        stream: StreamId,
        now: Timestamp,
        refs: &mut WorkerRefs<'_, H>,
    ) {
        let Some(max_bytes) = self.awaited_reader_bytes(refs) else {
            return;
        };
        let Some(queue) = refs.services.host.report_queue() else {
            return;
        };

        let ask = Ask {
            queue,
            exchange: self.id.into(),
            max_bytes,
            start_bytes: self.exchange.awaited_start_bytes(),
        };
        if let Err(why) = ask_reader(&mut refs.services.host, stream, ask) {
            self.feed(Event::ReaderUnavailable(why), now, refs);
        }
    }

    /// Delivers a reader's report, unless the request has ended meanwhile.
    pub fn on_report<H: Host>(
        &mut self,
        mut report: BodyReport,
        now: Timestamp,
        refs: &mut WorkerRefs<'_, H>,
    ) {
        if self.stream.is_none() || self.awaited_reader_bytes(refs).is_none() {
            return;
        }

        let size = usize::try_from(report.size).unwrap_or(usize::MAX);
        let seen = std::mem::replace(&mut self.request_seen, size);
        self.reported_bytes = Some(size);

        refs.services.effort.add_bytes(report.body.len());
        self.feed_outside(report.take_event(seen), now, refs);
    }

    /// Tells the exchange if the body of a resumed request has another size than the reader
    /// reported. Envoy resumes a request with whatever is in its buffer, which a filter between the
    /// reader and this one may have taken or changed.
    pub fn check_resumed_body<H: Host>(&mut self, refs: &mut WorkerRefs<'_, H>) {
        if self.request_action() == Action::Continue
            && let Some(reported) = self.reported_bytes.take()
            && reported != self.request_shown
        {
            self.feed(Event::RequestAltered, refs.services.host.now(), refs);
        }
    }

    /// Handles the head of the filter's own reply, if trailers or gRPC messages are still to be
    /// added to it. Returns `None` for any other response.
    pub fn on_staged_head<H: Host>(
        &mut self,
        end: bool,
        refs: &mut WorkerRefs<'_, H>,
    ) -> Option<Action> {
        let staged = self.staged.as_mut()?;
        let stream = self.stream?;

        let (action, effects) = staged.on_head(&mut refs.services.host, stream, end);
        let now = refs.services.host.now();
        self.settle(Step { effects }, now, refs);

        // The exchange only has to learn that the head has arrived, so these facts are
        // placeholders. Given no headers, it changes nothing except to remove the control header.
        let facts = ResponseFacts {
            code_details: &[],
            attempts: None,
            status: 0,
            connection_wait: Duration::ZERO,
            service_time: None,
        };
        let event = Event::ResponseHead {
            facts,
            headers: None,
            end,
        };
        self.feed(event, now, refs);

        if self.pause_for_upload(Action::Continue, &refs.services.host, stream) == Action::PauseAll
        {
            return Some(Action::PauseAll);
        }
        Some(self.resume_later(action, refs))
    }

    /// Handles the body of the filter's own reply, if trailers or gRPC messages are added to it.
    /// Returns `None` for any other response.
    pub fn on_staged_body<H: Host>(
        &mut self,
        size: usize,
        end: bool,
        refs: &mut WorkerRefs<'_, H>,
    ) -> Option<Action> {
        let staged = self.staged.as_mut()?;
        let action = staged.on_body(&mut refs.services.host, self.stream?, size, end);
        Some(self.resume_later(action, refs))
    }

    /// Handles trailers that another filter has put on a reply to which this one adds its own.
    /// Returns `None` for any other response.
    pub fn on_staged_trailers<H: Host>(&mut self, refs: &mut WorkerRefs<'_, H>) -> Option<Action> {
        let staged = self.staged.as_mut()?;
        let action = staged.on_trailers(&mut refs.services.host, self.stream?);
        Some(self.resume_later(action, refs))
    }

    /// Schedules the resume of a staged reply if `action` pauses it. Returns `action`.
    fn resume_later<H: Host>(&mut self, action: Action, refs: &mut WorkerRefs<'_, H>) -> Action {
        if action != Action::Continue
            && let Some(staged) = &mut self.staged
            && staged.begin_pause()
        {
            refs.services.paused_replies.push_back(self.id);
            refs.services.host.wake();
        }
        action
    }

    /// Resumes the filter's own reply.
    pub fn resume_reply<H: Host>(&mut self, services: &mut Services<H>) {
        let Some(stream) = self.stream else { return };

        let bytes = self.staged.as_ref().map_or(0, |staged| staged.bytes());
        services.effort.add_action(bytes);

        let resumed = match &mut self.staged {
            Some(staged) => staged.resume(&mut services.host, stream),
            None => services.host.resume(stream, Direction::Response),
        };
        services.count_if_failed(resumed);
    }

    /// Returns `PauseAll` in place of `action` if the response is the filter's reply to an
    /// unfinished upload, and starts the wait for its end. Envoy would otherwise reset the stream,
    /// and the client could lose the reply.
    pub fn pause_for_upload<H: Host>(
        &mut self,
        action: Action,
        host: &H,
        stream: StreamId,
    ) -> Action {
        let Some(size) = self.upload.take() else {
            return action;
        };
        if !self.replied || action != Action::Continue {
            return action;
        }

        self.lingering = received_bytes(host, stream)
            .and_then(|bytes| Lingering::begin(size, bytes, host.now()));
        if self.lingering.is_some() {
            Action::PauseAll
        } else {
            action
        }
    }

    /// Resumes a reply that waits for the end of an upload, once that has ended or the wait is
    /// over.
    pub fn end_lingering_if_due<H: Host>(&mut self, now: Timestamp, refs: &mut WorkerRefs<'_, H>) {
        let Some(stream) = self.stream else { return };
        let Some(lingering) = &mut self.lingering else {
            return;
        };

        let is_due = received_bytes(&refs.services.host, stream)
            .is_none_or(|bytes| lingering.check_over(bytes, now));
        if is_due {
            self.lingering = None;
            self.resume_reply(refs.services);
        }
    }

    /// Reserves memory for a detached response body; returns `false` on failure.
    pub fn make_room(&mut self, bytes: usize) -> bool {
        self.exchange
            .make_room(u64::try_from(bytes).unwrap_or(u64::MAX))
    }

    /// Forgets the stream, which has closed, and any staged reply.
    pub fn close(&mut self) {
        self.stream = None;
        self.staged = None;
    }

    /// Whether the stream is closed and no operation is pending.
    pub const fn is_over(&self) -> bool {
        self.stream.is_none() && self.pending_operations == 0
    }

    pub const fn request_action(&self) -> Action {
        // Never forward the request after a local reply.
        let is_held = self.replied || matches!(self.exchange.needs().gate, Gate::HoldRequest);
        if is_held {
            Action::Pause
        } else {
            Action::Continue
        }
    }

    pub const fn response_action(&self) -> Action {
        if matches!(self.exchange.needs().gate, Gate::HoldResponse) {
            Action::Pause
        } else {
            Action::Continue
        }
    }

    /// Decides whether to hold the `size` buffered response bytes. More than `MAX_HELD_BYTES` are
    /// never held.
    pub fn response_body_action(&mut self, size: usize, end: bool) -> Action {
        if size > MAX_HELD_BYTES {
            self.exchange.let_response_go();
        }

        let mut action = self.response_action();
        // After a pause that buffers and a resume, Envoy 1.36 keeps the next frame in its buffer
        // for ever.
        if action == Action::Pause && !end && !self.exchange.holds_last_frame() {
            action = Action::PauseStreaming;
        }

        self.response_seen = if action == Action::Pause { size } else { 0 };
        action
    }
}

/// Returns how many bytes of the request, head included, Envoy has received.
fn received_bytes<H: Host>(host: &H, stream: StreamId) -> Option<u64> {
    let value = host.attribute(stream, &RECEIVED).ok().flatten()?;
    number(&value)
}
