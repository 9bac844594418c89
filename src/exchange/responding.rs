//! Follows the service's response from its head to its end.

use std::time::Duration;

use super::forwarded::Forwarded;
use super::lease::Lease;
use super::{Body, Effect, State, StepContext};
use crate::clock::Timestamp;
use crate::config::Commit;
use crate::http::headers::HeaderBlock;
use crate::response::capture::{Capture, Purpose, ResponseHead};
use crate::response::outage::MAINTENANCE_MODE;
use crate::response::outcome::{
    ClosingFacts, Outcome, ResponseFacts, ResponseSource, response_source,
};
use crate::response::replay::PROTECTION_HEADER;
use crate::response::verdict::{Verdict, is_sent_elsewhere};

/// How long the last frame is held for the end of the stream.
const MAX_LAST_FRAME_HOLD: Duration = Duration::from_secs(1);

/// The upstream's response arrives.
#[derive(Debug)]
pub(super) struct Responding {
    pub lease: Lease,
    pub started: Timestamp,
    capture: Capture,
    last_frame: LastFrame,
}

/// The body frame that completes the `content-length`. It is held back so that the client can't
/// have the whole response before its record is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LastFrame {
    Expected,
    Held(Timestamp),
    LetGo,
}

impl Forwarded {
    pub fn is_claim_always_kept(&self, status: u16, headers: &HeaderBlock, end: bool) -> bool {
        Verdict::is_always_kept(&self.lease.rule, status, headers, end)
    }

    /// Starts capturing the upstream's response. If Envoy made the response itself, ends the claim
    /// at once, except for a redirect of the route.
    pub fn on_response_head(
        self,
        facts: &ResponseFacts<'_>,
        headers: Option<&HeaderBlock>,
        end: bool,
        cx: &mut StepContext<'_>,
    ) -> State {
        let Self {
            mut lease,
            request_origin,
            started,
            protected,
            sending,
            ..
        } = self;

        lease.note_attempts(facts.attempts);
        if !protected {
            cx.push(Effect::SetResponseHeader(
                PROTECTION_HEADER,
                b"none".to_vec(),
            ));
        }

        let source = response_source(facts, lease.rule.trust_route_retries);
        match source {
            ResponseSource::Upstream => {}
            // The route itself redirected.
            ResponseSource::NotSent if is_sent_elsewhere(&lease.rule, facts.status) => {}
            ResponseSource::NotSent => {
                if facts.code_details == MAINTENANCE_MODE && lease.ran_before.is_none() {
                    for (name, value) in cx.refusal_context.unsent_headers(&lease.client_key) {
                        cx.push(Effect::SetResponseHeader(name, value.into_bytes()));
                    }
                }
                return lease.end_with_local_reply(Outcome::NotSent, cx);
            }
            ResponseSource::Failed(reason) => {
                return lease.end_with_local_reply(Outcome::Failed(reason), cx);
            }
        }

        if let Some(headers) = headers {
            cx.warn_of_unstable_scope(&lease.rule, &lease.client_key, headers);
        }

        let purpose = Purpose::Keep {
            request_origin: request_origin.as_deref(),
            provenance: &lease.provenance,
            logged_time: cx.env.logged_time(),
            memory: Some(cx.env.captured.begin(lease.claim.key.caller())),
        };
        let is_from_upstream = source == ResponseSource::Upstream;
        let head = ResponseHead {
            status: facts.status,
            headers,
            end,
            is_from_upstream,
            is_from_execution_listener: false,
            service_time: sending.service_time(facts, cx.now),
        };
        let request = cx.refusal_context.sent_request(&lease.client_key);
        let capture = Capture::start(head, &lease.rule, request, purpose);
        if lease.is_outcome_unknown(capture.outcome_by_head(headers), capture.verdict().terms) {
            cx.mark_outcome_unknown();
        }

        let responding = Responding::new(lease, started, capture);
        if end {
            responding.finish(cx)
        } else {
            State::Responding(Box::new(responding))
        }
    }
}

impl Lease {
    /// Ends the claim of a request that Envoy has answered itself.
    fn end_with_local_reply(self, outcome: Outcome, cx: &mut StepContext<'_>) -> State {
        if self.is_outcome_unknown(outcome, self.terms) {
            cx.mark_outcome_unknown();
        }
        self.end_stream(outcome, None, true, cx)
    }
}

impl Responding {
    pub const fn new(lease: Lease, started: Timestamp, capture: Capture) -> Self {
        Self {
            lease,
            started,
            capture,
            last_frame: LastFrame::Expected,
        }
    }

    pub const fn is_holding(&self) -> bool {
        matches!(self.last_frame, LastFrame::Held(_))
    }

    /// Lets the last frame go on to the client, if it is held back.
    pub const fn let_go(&mut self) {
        if self.is_holding() {
            self.last_frame = LastFrame::LetGo;
        }
    }

    pub const fn needs(&self) -> Body {
        Body::for_capture(&self.capture)
    }

    /// Captures a chunk of the body, and ends the claim if the response is complete.
    pub fn on_body(
        mut self: Box<Self>,
        chunk: &[u8],
        skipped: usize,
        end: bool,
        cx: &mut StepContext<'_>,
    ) -> State {
        self.capture.on_body(chunk, skipped, &self.lease.rule);

        // A client may disconnect once it has the last event of an event stream, so that event
        // counts as the end, and its frame waits for the record.
        if end || self.capture.has_last_event() {
            return self.finish(cx);
        }

        // This frame completes the body. Hold it until the end of the stream shows whether trailers
        // follow.
        if self.capture.has_announced_length()
            && self.lease.rule.commit == Commit::BeforeResponseEnd
            && self.last_frame == LastFrame::Expected
        {
            self.last_frame = LastFrame::Held(cx.now);
        }

        State::Responding(self)
    }

    pub fn on_trailers(
        mut self,
        trailers: Option<&HeaderBlock>,
        attempts: Option<u64>,
        cx: &mut StepContext<'_>,
    ) -> State {
        self.lease.note_attempts(attempts);
        self.capture.on_trailers(trailers, &self.lease.rule);
        self.finish(cx)
    }

    /// Releases a last frame that was held for too long, and renews the lease if that is due.
    pub fn on_ticked(mut self: Box<Self>, cx: &mut StepContext<'_>) -> State {
        if let LastFrame::Held(since) = self.last_frame
            && cx.now.since(since) >= MAX_LAST_FRAME_HOLD
        {
            self.let_go();
        }

        self.lease.renew_if_due(cx);
        State::Responding(self)
    }

    /// Ends the claim of a stream that has closed before the end of its response.
    pub fn on_closed(mut self, facts: &ClosingFacts<'_>, cx: &mut StepContext<'_>) -> State {
        let Some(outcome) = self.capture.on_closed(facts, &self.lease.rule) else {
            return self.finish(cx);
        };

        self.lease.note_response(&self.capture, cx);
        self.lease.end_stream(outcome, None, false, cx)
    }

    /// Ends the claim after the upstream response has ended.
    pub fn finish(mut self, cx: &mut StepContext<'_>) -> State {
        self.capture.end(&self.lease.rule);
        self.lease.note_response(&self.capture, cx);
        cx.env
            .learn_time(&self.lease.rule, cx.now.since(self.started));

        let outcome = self.capture.outcome();
        self.lease
            .end_stream(outcome, self.capture.finish(), true, cx)
    }
}
