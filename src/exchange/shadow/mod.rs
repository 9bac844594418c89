//! Shadow mode: counts and logs what `enforce` would have done. It never pauses or refuses a
//! request, and only removes forged copies of the filter's headers, and the headers of `control`
//! and `not_processed`.
//!
//! Shadow records use separate store keys, so `enforce` never reads them. They store only a status,
//! whether a replay would have been possible, and a hash of the raw request body. Store errors are
//! counted and otherwise ignored. Shadow mode has its own table, counter and budget, so it takes no
//! room from `enforce`.
//!
//! Envoy cancels a request whose client leaves, or whose route times out. If `enforce` would have
//! detached it, it would have gone on, so its record is completed, with a mark in place of a
//! status.
//!
//! ```text
//! Hashing
//!  │ end of the request
//! Asking ──claimed──> Holding ──response ended, or closed──> Ending ──answered──> Done
//!  │  ├──completed: counted──> Comparing ──response ended, or closed──> Done
//!  │  └──anything else: counted──> Done
//!  └─ the response may end first: its outcome waits for the answer
//! ```

mod answers;
mod detached;
mod ending;
mod record;
mod report;
mod request;

use std::rc::Rc;

use self::detached::Detached;
use self::record::{ShadowResponse, Status};
use self::report::UNDECIDED;
use super::call::OpenCall;
use super::identify::{Identity, PartialIdentity, count_ignored_key, identify, start_hasher};
use super::lease::Lease;
use super::sending::Sending;
use super::{Body, Event, EventInterest, Gate, Head, LogOutcome, State, StepContext};
use crate::config::Rule;
use crate::http::headers::RequestHead;
use crate::metrics::Counter;
use crate::quota::budget::Reservation;
use crate::record::{Owner, Provenance};
use crate::request::fingerprint::{FingerprintHasher, RequestDigests};
use crate::request::grpc::is_call;
use crate::request::key::{IdempotencyKey, MarkStem, StoreKey};
use crate::response::capture::Capture;
use crate::response::outcome::Outcome;
use crate::response::temporary::TemporaryError;
use crate::response::verdict::RecordTerms;

#[derive(Debug)]
pub(super) struct Shadow {
    rule: Rc<Rule>,
    owner: Owner,
    client_key: IdempotencyKey,
    key: StoreKey,
    mark: Option<MarkStem>,
    provenance: Rc<Provenance>,
    /// Set if the key may be in the body.
    partial_identity: Option<PartialIdentity>,
    phase: Phase,
    sending: Sending,
    /// Set if `enforce` would have detached the request.
    detached: Option<Detached>,
    /// A hash of the raw body if the rule compares values; otherwise empty.
    body_hash: Vec<u8>,
    response: Option<Capture>,
    /// What the response would take of `max_bytes`.
    response_bytes: u64,
    terms: RecordTerms,
    /// Set if the response asks for a retry, and would be replayed.
    temporary_error: Option<TemporaryError>,
}

#[derive(Debug)]
enum Phase {
    Hashing {
        hasher: FingerprintHasher,
        body: Vec<u8>,
        held: Reservation,
        call: Option<OpenCall>,
    },
    AwaitingClaim {
        digests: RequestDigests,
        ended: Option<(Outcome, ShadowResponse)>,
    },
    HoldingLease(Lease),
    /// A retry waits for its response, to compare that with this status of the first try.
    Comparing(Status),
    Ending,
    Done,
}

impl Shadow {
    /// Identifies the request and starts hashing it. Returns `None` if `enforce` would not have
    /// claimed anything.
    pub(super) fn begin(
        rule: Rc<Rule>,
        head: &RequestHead<'_>,
        end: bool,
        owner: Owner,
        cx: &mut StepContext<'_>,
    ) -> Option<Self> {
        let is_call = is_call(&rule, head.headers);
        let (
            Identity {
                client_key,
                key,
                mark,
            },
            partial_identity,
        ) = match identify(&rule, head, is_call, cx) {
            Ok(identity) => identity,
            Err(why) => {
                count_ignored_key(&why, &rule, head, cx);
                report::unclaimed(why, &rule, cx);
                return None;
            }
        };

        let hasher = start_hasher(&rule, head, is_call, partial_identity.as_ref());
        let call = is_call.then(OpenCall::default);
        let is_complete = end || !hasher.takes_body();
        let held = cx.env.shadow_held.begin(key.caller());
        let mut shadow = Self {
            key,
            mark,
            client_key,
            provenance: Rc::new(cx.env.provenance(&rule, head.headers).in_shadow()),
            detached: Detached::for_request(&rule, &cx.env.config, head),
            rule,
            owner,
            partial_identity,
            phase: Phase::Hashing {
                hasher,
                body: Vec::new(),
                held,
                call,
            },
            sending: Sending::begin(cx.now, !end),
            body_hash: Vec::new(),
            response: None,
            response_bytes: 0,
            terms: RecordTerms::default(),
            temporary_error: None,
        };

        if is_complete {
            shadow.request_claim(cx);
        } else {
            report::log_without_key(LogOutcome::Word(UNDECIDED), &shadow.rule, cx);
        }
        Some(shadow)
    }

    pub(super) fn on_event(
        mut self: Box<Self>,
        event: Event<'_>,
        cx: &mut StepContext<'_>,
    ) -> State {
        match event {
            Event::RequestHead { .. }
            | Event::Adopted(_)
            | Event::RouteMisconfigured
            | Event::RequestCopied { .. }
            | Event::ReaderUnavailable(_)
            | Event::RequestAltered
            | Event::Executed(_) => cx.count(Counter::UnexpectedEvents),
            Event::RequestUnreadable => {
                if matches!(self.phase, Phase::Hashing { .. }) {
                    cx.count(Counter::ShadowUnchecked);
                }
                return State::Done;
            }
            Event::RequestBody { chunk, end, .. } => {
                self.sending.note_part(cx.now, end);
                self.on_request_body(chunk, end, cx);
            }
            Event::RequestTrailers { .. } => {
                self.sending.note_part(cx.now, true);
                if matches!(self.phase, Phase::Hashing { .. }) {
                    // A callout can't carry trailers.
                    self.detached = None;
                    self.request_claim(cx);
                }
            }
            Event::StoreAnswered(answer) => self.on_store_answered(answer, cx),
            Event::ResponseHead {
                facts,
                headers,
                end,
            } => self.on_response_head(&facts, headers, end, cx),
            Event::ResponseBody {
                chunk,
                skipped,
                end,
            } => self.on_response_body(chunk, skipped, end, cx),
            Event::ResponseTrailers { trailers, .. } => {
                if let Some(capture) = &mut self.response {
                    capture.on_trailers(trailers, &self.rule);
                }
                self.on_response_end(cx);
            }
            Event::Ticked => self.on_ticked(cx),
            Event::StreamClosed(facts) => self.on_closed(&facts, cx),
        }

        if matches!(self.phase, Phase::Done) {
            State::Done
        } else {
            State::Shadow(self)
        }
    }

    pub(super) const fn needs(&self) -> EventInterest {
        let is_open = matches!(
            self.phase,
            Phase::AwaitingClaim { .. } | Phase::HoldingLease(_) | Phase::Comparing(_)
        );
        let is_hashing = matches!(self.phase, Phase::Hashing { .. });
        let awaits_head = is_open && self.response.is_none();

        EventInterest {
            request: if is_hashing {
                Body::Bytes
            } else if awaits_head && self.sending.is_open {
                Body::Frames
            } else {
                Body::Unseen
            },
            response_head: if awaits_head {
                Head::Source
            } else {
                Head::Unseen
            },
            response: match &self.response {
                Some(capture) => Body::for_capture(capture),
                None => Body::Unseen,
            },
            end: is_open || is_hashing,
            gate: Gate::Pass,
        }
    }

    /// Renews the lease if that is due, or stops following a gRPC call that stays open for too
    /// long.
    fn on_ticked(&mut self, cx: &mut StepContext<'_>) {
        if let Phase::HoldingLease(lease) = &mut self.phase {
            lease.renew_if_due(cx);
        } else if let Phase::Hashing {
            call: Some(call), ..
        } = &self.phase
            && let Err(rejection) = call.on_ticked(&self.rule, cx.now)
        {
            self.reject(rejection, cx);
        }
    }

    /// Sets the access log's line to what `enforce` would have written.
    fn log(&self, outcome: &str, attempt: u32, cx: &mut StepContext<'_>) {
        cx.log(&report::entry(outcome, &self.rule, attempt, &self.key));
    }
}
