//! Classifies and captures the response, and ends the claim.

use std::borrow::Cow;
use std::rc::Rc;
use std::time::Duration;

use super::claim::Request;
use super::lease::{Handover, Lease};
use super::request::hold;
use super::{ATTEMPT_HEADER, Body, Common, Cx, Effect, Gate, Head, State, StoreOp};
use crate::budget::Reservation;
use crate::clock::Timestamp;
use crate::config::{Commit, Rule, StatusMeaning};
use crate::headers::HeaderBlock;
use crate::metrics::Counter;
use crate::outcome::{
    ClaimEnd, ClosingFacts, Outcome, ResponseFacts, ResponseSource, TELLTALE_BYTES, claim_end, closed_reason,
    is_sent_elsewhere, may_be_intermediary, may_become_intermediary, response_source, upstream_outcome,
};
use crate::record::Reason;
use crate::record::codec::{ResponseEncoder, is_tombstone};
use crate::reply::problem::{Problem, refusal_mark};
use crate::reply::replay::{
    FIRST_TIME, FIRST_TRACE, PROTECTION_HEADER, has_cors, is_kept_by_tombstones, kept_headers,
    tombstone_headers,
};
use crate::reply::{LocalReply, fit_a_reply, put_right};
use crate::store::{ClaimRef, StoreError, Write, WriteReply, count_stale};

/// How long the last frame is held for the end of the stream.
const LAST_FRAME_HELD: Duration = Duration::from_secs(1);

/// The upstream has the request.
#[derive(Debug)]
pub(super) struct Forwarded {
    pub lease: Lease,
    pub request_origin: Option<Vec<u8>>,
    pub started: Timestamp,
    pub protected: bool,
    /// The body's reservation while no part of the request has been forwarded: Envoy below 1.37.6 and 1.38.4 loses a part of a body that was held
    /// and is resumed before its end (envoy#46842).
    pub held_back: Option<Reservation>,
}

/// The upstream's response arrives.
#[derive(Debug)]
pub(super) struct Responding {
    pub lease: Lease,
    pub started: Timestamp,
    status: u16,
    refusal: Option<Vec<u8>>,
    /// No body has arrived yet, and the headers may come from an upstream Envoy.
    is_head_undecided: bool,
    capture: Capture,
    announced: Option<u64>,
    received: u64,
    last_frame: LastFrame,
}

/// The frame that completes the announced length.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LastFrame {
    Expected,
    Held(Timestamp),
    LetGo,
}

#[derive(Debug)]
enum Capture {
    /// The response is encoded as it arrives.
    Keeping { encoder: ResponseEncoder, reservation: Reservation },
    /// A tombstone's encoding.
    Tombstone(Vec<u8>),
    /// A body prefix that identifies the sender.
    Telltale(Vec<u8>),
}

/// The claim's final write is pending.
#[derive(Debug)]
pub(super) struct Saving {
    claim: ClaimRef,
    rule: Rc<Rule>,
    write: Write,
    pub delivery: Delivery,
    /// Bytes of a detached execution's request and answer.
    pub room: Option<Reservation>,
}

/// How the client gets the answer whose record is being written.
#[derive(Debug)]
pub(super) enum Delivery {
    /// Envoy streams it, optionally holding its end until the record is written.
    Stream { holds_response: bool },
    /// The filter sends it once the record is written.
    After(LocalReply),
    /// The filter replied, and keeps its headers until Envoy builds the response.
    Before(Option<HeaderBlock>),
    /// The client is gone.
    NoClient,
}

impl Delivery {
    pub const fn gate(&self) -> Gate {
        match self {
            Self::Stream { holds_response: true } => Gate::HoldResponse,
            Self::Stream { holds_response: false } => Gate::Pass,
            // The client's own request is never forwarded after a detached execution.
            Self::After(_) | Self::Before(_) | Self::NoClient => Gate::HoldRequest,
        }
    }

    pub const fn head(&self) -> Head {
        match self {
            Self::After(_) => Head::Arrival,
            Self::Before(Some(_)) => Head::Lines,
            Self::Stream { .. } | Self::Before(None) | Self::NoClient => Head::Unseen,
        }
    }

    /// Releases the response before it is stored.
    pub const fn let_go(&mut self) {
        if let Self::Stream { holds_response } = self {
            *holds_response = false;
        }
    }

    pub fn lose_client(&mut self) {
        *self = match self {
            Self::Stream { .. } => Self::Stream { holds_response: false },
            Self::After(_) | Self::Before(_) | Self::NoClient => Self::NoClient,
        };
    }
}

impl Request {
    /// Forwards the request upstream.
    pub fn forward(self, claim: ClaimRef, protected: bool, asked_at: Timestamp, cx: &mut Cx<'_>) -> State {
        self.marks.remove(cx);
        cx.announce(&claim);
        if claim.attempt > 1 {
            cx.push(Effect::SetRequestHeader(ATTEMPT_HEADER, claim.attempt.to_string()));
        }
        if !protected {
            cx.push(Effect::SetRequestHeader(PROTECTION_HEADER, "none".to_owned()));
        }
        State::Forwarded(Box::new(Forwarded {
            held_back: self.is_body_open.then_some(self.held),
            lease: Lease::new(self.client_key, claim, self.rule, self.provenance, asked_at),
            request_origin: self.origin,
            started: cx.now,
            protected,
        }))
    }
}

impl Forwarded {
    /// Whether an upstream's response with this status is kept, however many attempts there were.
    pub fn keeps(&self, status: u16) -> bool {
        (200..300).contains(&status) && self.lease.rule.statuses.meaning(status) == StatusMeaning::Replay
    }

    pub fn on_body(mut self: Box<Self>, arrived: usize, end: bool, cx: &mut Cx<'_>) -> State {
        let Some(held) = &mut self.held_back else { return State::Forwarded(self) };
        if let Err((problem, counter)) = hold(held, &self.lease.rule, arrived) {
            return self.give_back(problem, counter, cx);
        }
        if self.held_back.take_if(|_| end).is_some() { self.go_on(cx) } else { State::Forwarded(self) }
    }

    /// Resumes the request, unless another Envoy may have taken over by now.
    pub fn go_on(self: Box<Self>, cx: &mut Cx<'_>) -> State {
        if self.protected && !self.lease.holds(cx.now) {
            return self.give_back(Problem::StoreUnavailable, Counter::StoreErrors, cx);
        }
        State::Forwarded(self)
    }

    pub fn on_ticked(mut self: Box<Self>, cx: &mut Cx<'_>) -> State {
        if self.held_back.is_some() && cx.now >= self.started.after(self.lease.rule.body_deadline) {
            return self.give_back(Problem::BodyTimeout, Counter::RejectedBodyTimeout, cx);
        }
        self.lease.renew_if_due(cx);
        State::Forwarded(self)
    }

    /// Refuses a request of which no part was forwarded.
    fn give_back(self, problem: Problem, counter: Counter, cx: &mut Cx<'_>) -> State {
        let word = format!("refused.{}", problem.kind());
        let reply = cx.problem(problem, Some((&self.lease.client_key, &self.lease.claim.key)));
        cx.count(counter);
        let mut saving = self.lease.end(Outcome::NotSent, None, Delivery::NoClient, cx);
        cx.publish(&word, &saving.rule, saving.claim.attempt, &saving.claim.key);
        saving.delivery = Delivery::Before(cx.deliver(reply));
        State::Saving(Box::new(saving))
    }

    pub fn on_response_head(
        self,
        facts: &ResponseFacts<'_>,
        headers: Option<&HeaderBlock>,
        end: bool,
        cx: &mut Cx<'_>,
    ) -> State {
        let Self { mut lease, request_origin, started, protected, .. } = self;
        lease.note_attempts(facts.attempts);
        if !protected {
            cx.push(Effect::SetResponseHeader(PROTECTION_HEADER, b"none".to_vec()));
        }
        match response_source(facts, lease.rule.trust_route_retries) {
            ResponseSource::Upstream => {}
            // The route itself redirected.
            ResponseSource::NotSent if is_sent_elsewhere(&lease.rule, facts.status) => {}
            ResponseSource::NotSent => return lease.end_stream(Outcome::NotSent, None, true, cx),
            ResponseSource::Failed(reason) => {
                return lease.end_stream(Outcome::Failed(reason), None, true, cx);
            }
        }
        let first = |name| headers.and_then(|headers| headers.first(name));
        // A response without a body may still announce the length that another one would have (304, RFC 9110
        // section 8.6).
        let announced = headers.filter(|_| !end).and_then(|headers| headers.number("content-length"));
        let capture =
            Capture::start(&lease, facts.status, headers, announced, request_origin.as_deref(), cx.common);
        let refusal = headers
            .and_then(|headers| refusal_mark(headers, facts.status, &lease.client_key))
            .map(<[u8]>::to_vec);
        let responding = Responding {
            lease,
            started,
            status: facts.status,
            refusal,
            is_head_undecided: !end
                && announced != Some(0)
                && may_be_intermediary(first("server"), first("content-type")),
            capture,
            announced,
            received: 0,
            last_frame: LastFrame::Expected,
        };
        if end { responding.finish(cx) } else { State::Responding(Box::new(responding)) }
    }

    pub fn on_closed(self, facts: &ClosingFacts<'_>, cx: &mut Cx<'_>) -> State {
        let Self { lease, request_origin, started, protected, held_back } = self;
        if held_back.is_some() {
            return lease.end_stream(Outcome::NotSent, None, false, cx);
        }
        let reason = closed_reason(facts, false);
        if reason == Reason::Redirected {
            cx.publish_unfinished(&lease.rule, &lease.claim, protected);
            cx.push(Effect::HandOver(Handover { lease, request_origin, started, protected }));
            return State::Done;
        }
        lease.end_stream(Outcome::Failed(reason), None, false, cx)
    }
}

impl Capture {
    fn start(
        lease: &Lease,
        status: u16,
        headers: Option<&HeaderBlock>,
        announced: Option<u64>,
        request_origin: Option<&[u8]>,
        common: &Common,
    ) -> Self {
        let rule = &*lease.rule;
        if rule.statuses.meaning(status) != StatusMeaning::Replay {
            return Self::Telltale(Vec::new());
        }
        let Some(headers) = headers else {
            return Self::Tombstone(ResponseEncoder::tombstone(status, []).unwrap_or_default());
        };
        let is_streamed = headers.first("content-type").is_some_and(is_event_stream);
        let mut lines = Vec::with_capacity(headers.len());
        lines.extend(kept_headers(headers, rule));
        let is_too_large = announced.is_some_and(|length| length > rule.max_response_body_bytes)
            || !fit_a_reply(lines.iter().copied());
        if is_streamed || is_too_large {
            return Self::tombstone(status, headers, rule);
        }
        let origin = request_origin.filter(|_| has_cors(headers));
        let time = common.config.log_fields.then(|| common.unix_seconds.to_string());
        if let Some(time) = &time {
            let trace = lease.provenance.trace.as_bytes();
            lines.extend((!trace.is_empty()).then_some((FIRST_TRACE, trace)));
            lines.push((FIRST_TIME, time.as_bytes()));
        }
        let Some(encoder) = ResponseEncoder::begin(status, lines, origin) else {
            return Self::tombstone(status, headers, rule);
        };
        let caller = lease.claim.key.caller();
        let Ok(reservation) = common.captured.reserve(caller, encoder.held_bytes() as u64) else {
            return Self::tombstone(status, headers, rule);
        };
        Self::Keeping { encoder, reservation }
    }

    fn tombstone(status: u16, headers: &HeaderBlock, rule: &Rule) -> Self {
        let fit = fit_a_reply(tombstone_headers(headers, rule));
        let lines = tombstone_headers(headers, rule).filter(|_| fit);
        Self::Tombstone(ResponseEncoder::tombstone(status, lines).unwrap_or_default())
    }

    /// Discards the captured body.
    fn drop_body(&mut self) {
        if let Self::Keeping { encoder, .. } = self {
            *self = Self::Tombstone(encoder.to_tombstone(is_kept_by_tombstones));
        }
    }

    fn begin_of_body(&self) -> &[u8] {
        match self {
            Self::Keeping { encoder, .. } => encoder.body(),
            Self::Tombstone(_) => &[],
            Self::Telltale(bytes) => bytes,
        }
    }

    /// Returns the encoding to store.
    fn finish(self) -> Option<Vec<u8>> {
        match self {
            Self::Keeping { encoder, .. } => Some(encoder.finish()),
            Self::Tombstone(bytes) => Some(bytes),
            Self::Telltale(_) => None,
        }
    }
}

impl Responding {
    pub const fn is_holding(&self) -> bool {
        matches!(self.last_frame, LastFrame::Held(_))
    }

    /// Releases the held last frame.
    pub const fn let_go(&mut self) {
        if self.is_holding() {
            self.last_frame = LastFrame::LetGo;
        }
    }

    pub const fn needs(&self) -> Body {
        match &self.capture {
            Capture::Keeping { .. } => Body::Bytes,
            Capture::Telltale(bytes) if bytes.len() < TELLTALE_BYTES => Body::Bytes,
            Capture::Telltale(_) | Capture::Tombstone(_) => Body::Frames,
        }
    }

    /// Whether the response may still turn out to be another Envoy's error for a lost request.
    fn is_undecided(&self) -> bool {
        let begun = self.capture.begin_of_body();
        self.is_head_undecided || (!begun.is_empty() && may_become_intermediary(begun))
    }

    pub fn on_body(mut self: Box<Self>, chunk: &[u8], skipped: usize, end: bool, cx: &mut Cx<'_>) -> State {
        let arrived = chunk.len().saturating_add(skipped) as u64;
        self.received = self.received.saturating_add(arrived);
        let is_too_large = self.received > self.lease.rule.max_response_body_bytes;
        if !chunk.is_empty() {
            self.is_head_undecided = false;
        }
        match &mut self.capture {
            Capture::Keeping { encoder, reservation } => {
                if is_too_large || skipped > 0 || reservation.grow(chunk.len() as u64).is_err() {
                    self.capture.drop_body();
                } else {
                    encoder.push(chunk);
                }
            }
            Capture::Tombstone(_) => {}
            Capture::Telltale(bytes) => {
                let room = TELLTALE_BYTES.saturating_sub(bytes.len());
                bytes.extend(chunk.iter().take(room));
            }
        }
        if end {
            return self.finish(cx);
        }
        // This frame completes the body. Hold it until the end of the stream shows whether trailers follow.
        if self.announced == Some(self.received)
            && self.lease.rule.commit == Commit::BeforeResponseEnd
            && self.last_frame == LastFrame::Expected
        {
            self.last_frame = LastFrame::Held(cx.now);
        }
        State::Responding(self)
    }

    pub fn on_trailers(mut self, cx: &mut Cx<'_>) -> State {
        self.capture.drop_body();
        self.finish(cx)
    }

    pub fn on_ticked(mut self: Box<Self>, cx: &mut Cx<'_>) -> State {
        if let LastFrame::Held(since) = self.last_frame
            && cx.now.since(since) >= LAST_FRAME_HELD
        {
            self.let_go();
        }
        self.lease.renew_if_due(cx);
        State::Responding(self)
    }

    pub fn on_closed(mut self, facts: &ClosingFacts<'_>, cx: &mut Cx<'_>) -> State {
        let meaning = self.lease.rule.statuses.meaning(self.status);
        if self.announced == Some(self.received) && self.received > 0 {
            // The body was complete, so the close doesn't affect the outcome.
            return self.finish(cx);
        }
        // Envoy never reports a lost request with a status that is replayed.
        if meaning != StatusMeaning::Replay && self.is_undecided() {
            return self.lease.end_stream(Outcome::Failed(Reason::Intermediary), None, false, cx);
        }
        let outcome = match meaning {
            // The status decides the outcome.
            StatusMeaning::Release => return self.finish(cx),
            StatusMeaning::Failure => Outcome::Failed(closed_reason(facts, true)),
            StatusMeaning::Replay => {
                match upstream_outcome(&self.lease.rule, self.status, self.refusal.as_deref(), &[]) {
                    Outcome::Completed => {
                        let reason = closed_reason(facts, true);
                        if reason == Reason::ClientGone {
                            // The service has responded, so its status decides the outcome despite the disconnect.
                            self.capture.drop_body();
                            return self.finish(cx);
                        }
                        Outcome::Failed(reason)
                    }
                    frozen @ (Outcome::NotProcessed
                    | Outcome::SentElsewhere
                    | Outcome::NotSent
                    | Outcome::Failed(_)) => frozen,
                }
            }
        };
        self.lease.end_stream(outcome, None, false, cx)
    }

    /// Ends the claim after the upstream response has ended.
    fn finish(mut self, cx: &mut Cx<'_>) -> State {
        cx.common.learn_time(&self.lease.rule, cx.now.since(self.started));
        let outcome = upstream_outcome(
            &self.lease.rule,
            self.status,
            self.refusal.as_deref(),
            self.capture.begin_of_body(),
        );
        if self.announced.is_some_and(|length| length != self.received) {
            // The length differs from `content-length`, so the capture is unreliable.
            self.capture.drop_body();
        }
        self.lease.end_stream(outcome, self.capture.finish(), true, cx)
    }
}

/// Encodes a complete response for the store, without its body if that is missing or must not be stored.
pub(super) fn keep_whole(
    lease: &Lease,
    status: u16,
    headers: &HeaderBlock,
    body: Option<&[u8]>,
    request_origin: Option<&[u8]>,
    common: &Common,
) -> Option<Vec<u8>> {
    let announced = headers.number("content-length").filter(|_| body.is_none_or(|body| !body.is_empty()));
    let mut capture = Capture::start(lease, status, Some(headers), announced, request_origin, common);
    if let Capture::Keeping { encoder, .. } = &mut capture {
        match body {
            Some(body)
                if body.len() as u64 <= lease.rule.max_response_body_bytes
                    && announced.is_none_or(|length| length == body.len() as u64) =>
            {
                encoder.push(body);
            }
            Some(_) | None => capture.drop_body(),
        }
    }
    capture.finish()
}

impl Lease {
    /// Ends a forwarded request's claim. `has_response` means that a response can be held until the write completes.
    pub fn end_stream(
        self,
        outcome: Outcome,
        response: Option<Vec<u8>>,
        has_response: bool,
        cx: &mut Cx<'_>,
    ) -> State {
        let holds_response = has_response && self.rule.commit == Commit::BeforeResponseEnd;
        State::Saving(Box::new(self.end(outcome, response, Delivery::Stream { holds_response }, cx)))
    }

    /// Sends the claim's final write, based on outcome and rule.
    pub fn end(
        self,
        outcome: Outcome,
        response: Option<Vec<u8>>,
        delivery: Delivery,
        cx: &mut Cx<'_>,
    ) -> Saving {
        let Self { claim, rule, ran_before, .. } = self;
        let outcome = match (outcome, ran_before) {
            // The outcome covers only the last pass or attempt. A release would let the first run again.
            (Outcome::SentElsewhere, Some(_)) if response.is_some() => Outcome::Completed,
            (Outcome::NotSent | Outcome::NotProcessed | Outcome::SentElsewhere, Some(reason)) => {
                Outcome::Failed(reason)
            }
            (outcome, None) | (outcome @ (Outcome::Completed | Outcome::Failed(_)), Some(_)) => outcome,
        };
        // Store the redirect separately for retries, because the redirected request will take the key.
        if let (Outcome::SentElsewhere, Some(redirect)) = (outcome, &response)
            && let claim = claim.of_redirect()
            && cx.common.records.add(&claim, &rule, cx.now).is_ok()
        {
            let redirect = cx.common.records.fit(&claim, redirect.clone(), &rule, cx.now);
            let redirect = cx.common.protection.seal(&claim, redirect, cx.now);
            let write = Write::Complete { response: Rc::from(redirect), record_ttl: rule.record_ttl };
            cx.push(Effect::Outbox { claim, write, rule: Rc::clone(&rule) });
        }
        let (write, word) = match claim_end(&rule, outcome) {
            ClaimEnd::Complete => {
                let response = cx.common.records.fit(&claim, response.unwrap_or_default(), &rule, cx.now);
                if is_tombstone(&response) {
                    cx.count(Counter::Tombstones);
                }
                let response = cx.common.protection.seal(&claim, response, cx.now);
                let write = Write::Complete { response: Rc::from(response), record_ttl: rule.record_ttl };
                (write, Cow::Borrowed("executed"))
            }
            ClaimEnd::Fail(reason) => {
                cx.count(Counter::retained(reason));
                (
                    Write::Fail { reason, failed_ttl: rule.failed_ttl },
                    format!("failed.{}", reason.as_str()).into(),
                )
            }
            ClaimEnd::Release(released) => {
                let counter = Counter::released(released);
                cx.count(counter);
                cx.common.records.remove(&claim, cx.now);
                (Write::Release, counter.name().into())
            }
        };
        cx.publish(&word, &rule, claim.attempt, &claim.key);
        cx.push(Effect::Store(StoreOp::End(claim, write.clone())));
        Saving { claim, rule, write, delivery, room: None }
    }
}

impl Saving {
    pub fn on_response_head(&mut self, headers: Option<&HeaderBlock>, cx: &mut Cx<'_>) {
        match &mut self.delivery {
            Delivery::Stream { .. } => cx.count(Counter::UnexpectedEvents),
            Delivery::Before(own) => replace_head(own.take(), headers, cx),
            // Envoy has already replied to the client.
            Delivery::After(_) | Delivery::NoClient => self.delivery.lose_client(),
        }
    }

    pub fn on_saved(self, answer: Result<WriteReply, StoreError>, cx: &mut Cx<'_>) -> State {
        let Self { claim, rule, write, delivery, room: _room, .. } = self;
        match answer {
            Ok(WriteReply::Applied) => {}
            Ok(WriteReply::AppliedAsTombstone) => cx.count(Counter::Tombstones),
            Ok(WriteReply::Stale) => count_stale(&write, &mut |counter| cx.count(counter)),
            Err(_) => {
                cx.count(Counter::StoreErrors);
                cx.push(Effect::Outbox { claim, write, rule });
            }
        }
        cx.push(Effect::ClaimEnded);
        match delivery {
            Delivery::Stream { .. } => State::Done,
            Delivery::After(reply) => cx.send(reply),
            Delivery::Before(own) => State::Replying(own),
            Delivery::NoClient => State::Spent,
        }
    }
}

/// Restores the filter's own headers in the response that Envoy built from them.
pub(super) fn replace_head(own: Option<HeaderBlock>, made: Option<&HeaderBlock>, cx: &mut Cx<'_>) {
    if let Some(head) = own.zip(made).and_then(|(own, made)| put_right(&own, made)) {
        cx.push(Effect::ReplaceResponseHead(head));
    }
}

fn is_event_stream(content_type: &[u8]) -> bool {
    const EVENT_STREAM: &[u8] = b"text/event-stream";
    content_type.get(..EVENT_STREAM.len()).is_some_and(|start| start.eq_ignore_ascii_case(EVENT_STREAM))
}
