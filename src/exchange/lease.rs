//! The lease of a claim that an exchange owns: how long it holds, when it is renewed, and how it
//! moves to the next pass of an internal redirect. A pass is one stream of the request: Envoy
//! starts a new one for each such redirect.
//!
//! The owner measures its lease on its own clock, from when it sent the request, so the store's
//! lease can't expire earlier. After expiry another request may take over. The owner keeps trying
//! to renew, and the store decides by its token.

use std::rc::Rc;
use std::time::Duration;

use super::control::report_ignored_control_header;
use super::router_retries::is_guarded;
use super::sending::Sending;
use super::{Effect, Forwarded, State, StepContext, StoreOp, Warning};
use crate::clock::Timestamp;
use crate::config::{LabelWord, Rule};
use crate::http::headers::Attributes;
use crate::metrics::Counter;
use crate::record::encryption::LabelPart;
use crate::record::{Provenance, Reason, in_flight_ttl};
use crate::request::key::IdempotencyKey;
use crate::request::variant::Variant;
use crate::response::capture::Capture;
use crate::response::outcome::{ClaimEnd, Outcome, claim_end};
use crate::response::refusal::Problem;
use crate::response::reply::LocalReply;
use crate::response::verdict::RecordTerms;
use crate::store::{ClaimRef, StoreError, Write, WriteReply};

/// The minimum delay before a failed renewal is retried is the lease divided by this, capped at
/// [`MAX_PAUSE`].
const MIN_PAUSE_DIVISOR: u32 = 64;
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// Returns when a lease requested at `asked_at` expires, less an eighth as a margin for clock drift
/// and processing time.
pub(super) fn valid_until(asked_at: Timestamp, rule: &Rule) -> Timestamp {
    asked_at.after(rule.lock_ttl - rule.lock_ttl / 8)
}

/// A claim that this exchange owns.
#[derive(Debug, Clone)]
pub(super) struct Lease {
    pub client_key: IdempotencyKey,
    pub claim: ClaimRef,
    pub rule: Rc<Rule>,
    pub provenance: Rc<Provenance>,
    /// When the current lease was requested.
    asked_at: Timestamp,
    renew_at: Timestamp,
    /// When the pending renewal was requested.
    renewal: Option<Timestamp>,
    is_lost: bool,
    /// Why the upstream may have executed before the final response: a redirect that Envoy
    /// followed, or an earlier attempt of the route's retries. Such a claim is never released as
    /// not processed.
    pub ran_before: Option<Reason>,
    pub terms: RecordTerms,
    /// The label `error`, as it is stored.
    pub error: Option<Rc<str>>,
}

impl Lease {
    /// Creates the lease of a claim that was requested at `asked_at`, and counts it from that time.
    pub fn new(
        client_key: IdempotencyKey,
        claim: ClaimRef,
        rule: Rc<Rule>,
        provenance: Rc<Provenance>,
        asked_at: Timestamp,
    ) -> Self {
        let renew_at = asked_at.after(rule.lock_ttl / 3);
        Self {
            client_key,
            claim,
            rule,
            provenance,
            asked_at,
            renew_at,
            renewal: None,
            is_lost: false,
            ran_before: None,
            terms: RecordTerms::default(),
            error: None,
        }
    }

    /// Whether the lease is certainly still valid, so that no other worker can have taken over.
    pub fn is_valid_at(&self, now: Timestamp) -> bool {
        !self.is_lost && now < valid_until(self.asked_at, &self.rule)
    }

    /// Notes that an earlier attempt of the route's retries may have executed.
    pub fn note_attempts(&mut self, attempts: Option<u64>) {
        if attempts.is_some_and(|attempts| attempts > 1) && !self.rule.trust_route_retries {
            self.ran_before = self.ran_before.or(Some(Reason::Intermediary));
        }
    }

    /// Notes what the service has asked for its record, and what it has said about a failure. A
    /// claim has one final response.
    pub fn note_response(&mut self, response: &Capture, cx: &mut StepContext<'_>) {
        self.terms = response.verdict().terms;
        report_ignored_control_header(response.verdict(), &self.rule, cx);
        cx.remove_mark_if_declined(response, &self.rule, self.claim.owner);
        if let Some(error) = response.temporary_error() {
            cx.count(Counter::StoredWithRetryAfter);
            let advice = error.advice(&self.rule);
            cx.push(Effect::WarnOfRule(Warning::TemporaryErrorStored, advice));
        }

        if self.rule.labels.has(LabelWord::Error) && cx.env.stores_labels(&self.rule) {
            let ClaimRef { key, owner, .. } = &self.claim;
            self.error = response.error_label().map(|json| {
                let sealed = cx
                    .env
                    .protection
                    .seal_label(key, owner, LabelPart::Error, json);
                sealed.into()
            });
        }
    }

    /// Builds a refusal for this execution's own client.
    pub fn refusal(&self, problem: Problem, cx: &StepContext<'_>) -> LocalReply {
        cx.build_refusal_about(
            &self.provenance.request,
            problem,
            (&self.client_key, &self.claim.key),
        )
    }

    /// Asks for a renewal when a third of the lease is over.
    pub fn renew_if_due(&mut self, cx: &mut StepContext<'_>) {
        if self.renewal.is_some() || self.is_lost || cx.now < self.renew_at {
            return;
        }

        self.renewal = Some(cx.now);
        let write = Write::Renew {
            lock_ttl: self.rule.lock_ttl,
            record_ttl: in_flight_ttl(&self.rule),
        };
        cx.push(Effect::Store(StoreOp::Renew(self.claim, write)));
    }

    /// Handles the answer to a renewal: extends the lease, marks it as lost, or schedules a retry.
    pub fn on_renewed(
        &mut self,
        answer: &Result<WriteReply, StoreError>,
        cx: &mut StepContext<'_>,
    ) {
        let asked_at = self.renewal.take().unwrap_or(self.asked_at);

        match answer {
            Ok(WriteReply::Applied | WriteReply::AppliedAsTombstone) => {
                self.asked_at = asked_at;
                self.renew_at = asked_at.after(self.rule.lock_ttl / 3);
            }
            Ok(WriteReply::Stale) => {
                self.is_lost = true;
                cx.count(Counter::StaleWrites);
                cx.count(Counter::ClaimsLost);
                cx.push(Effect::Warn(Warning::LeaseLost));
            }
            Err(_) => {
                cx.count(Counter::StoreErrors);

                // Wait a quarter of the remaining lease, so that several retries fit.
                let remaining = self.asked_at.after(self.rule.lock_ttl).since(cx.now);
                let min_pause = (self.rule.lock_ttl / MIN_PAUSE_DIVISOR).min(MAX_PAUSE);
                self.renew_at = cx.now.after((remaining / 4).max(min_pause));
            }
        }
    }
}

/// A claim on its way from one pass of an internal redirect to the next.
#[derive(Debug, Clone)]
pub struct Handover {
    pub(super) lease: Lease,
    pub(super) request_origin: Option<Vec<u8>>,
    pub(super) started: Timestamp,
    pub(super) protected: bool,
    /// Whether the route of the next pass is marked as guarded.
    pub(super) is_guarded: bool,
    pub(super) variant: Variant,
}

impl Handover {
    #[must_use]
    pub const fn claim(&self) -> &ClaimRef {
        &self.lease.claim
    }

    #[must_use]
    pub const fn rule(&self) -> &Rc<Rule> {
        &self.lease.rule
    }

    /// Returns the final write and the counter for a claim that no pass adopts.
    #[must_use]
    pub fn end_unadopted(&self) -> (Write, Counter) {
        let rule = self.rule();
        match claim_end(rule, Outcome::Failed(Reason::Redirected)) {
            ClaimEnd::Fail(reason) => {
                let write = Write::Fail {
                    reason,
                    failed_ttl: rule.failed_ttl,
                    error: None,
                };
                (write, Counter::retained(reason))
            }
            ClaimEnd::Release(released) => (Write::Release, Counter::released(released)),
            ClaimEnd::Complete => (Write::Release, Counter::UnexpectedEvents),
        }
    }

    /// Reads the route of the next pass from its attributes.
    pub fn note_route(&mut self, attributes: &dyn Attributes) {
        self.is_guarded = is_guarded(attributes);
    }

    /// Continues the claim in the next pass.
    pub(super) fn adopt(self, cx: &mut StepContext<'_>) -> State {
        let Self {
            mut lease,
            request_origin,
            started,
            protected,
            is_guarded,
            ..
        } = self;
        lease.ran_before = Some(Reason::Redirected);
        // The reply to a pending renewal goes to the pass that requested it.
        lease.renewal = None;

        cx.count(Counter::HandedOver);
        // The next pass is a new stream, without the filter state of the first, and the router has
        // removed its header.
        cx.restrict_router(&lease.rule, is_guarded);

        let forwarded = Forwarded {
            lease,
            request_origin,
            started,
            protected,
            held_back: None,
            upload_until: None,
            sending: Sending::begin(cx.now, false),
        };
        Box::new(forwarded).resume(cx)
    }
}
