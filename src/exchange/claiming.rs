//! Requests the claim of an exchange, waits for it, and handles each reply of the store.
//!
//! A request runs only under a claim whose lease still holds, or unprotected by
//! `on_store_error: allow`. A claim that may have been granted but goes unused is released.

mod mismatch;

use std::time::Duration;

use self::mismatch::{OtherClaim, RedirectLookup};
use super::replying::Rejection;
use super::request::Request;
use super::{Effect, State, StepContext, StoreOp, Warning, lease};
use crate::clock::Timestamp;
use crate::config::{InFlight, OnAbandoned, OnStoreError};
use crate::metrics::Counter;
use crate::quota::budget::{QuotaError, Reservation};
use crate::record::{ClaimTerms, in_flight_ttl};
use crate::request::fingerprint::{Fingerprint, RequestDigests};
use crate::request::key::StoreKey;
use crate::response::refusal::{OTHER_CREDENTIAL, Problem, retry_after_seconds};
use crate::store::{Claim, ClaimRef, ClaimReply, FirstRequest, StoreError, Write};

const FIRST_POLL: Duration = Duration::from_millis(25);
const MAX_POLL: Duration = Duration::from_secs(1);
/// The most memory reserved for an upload while it waits for an earlier attempt: Envoy reads two
/// HTTP/2 stream windows, of 16 MiB by default.
const WAITING_UPLOAD_BYTES: u64 = 32 << 20;

/// The claim is pending at the store.
#[derive(Debug)]
pub(super) struct Claiming {
    pub request: Request,
    digests: RequestDigests,
    /// The fingerprint in its stored form.
    fingerprint: Fingerprint,
    /// When the claim was requested. The owner counts its lease from this time.
    asked_at: Timestamp,
    /// The client disconnected, or another filter answered it.
    pub is_closed: bool,
    wait: Option<Wait>,
    /// Set while the store is asked for a redirect, in place of the claim.
    lookup: Option<RedirectLookup>,
    /// The request's own key, while its stored redirect is being fetched.
    redirect_of: Option<StoreKey>,
    /// The store has shown another request's record, so this one must not run unprotected.
    has_seen_record: bool,
}

/// A duplicate that polls while the first execution runs, and may acquire the claim.
#[derive(Debug)]
pub(super) struct Waiting {
    pub request: Request,
    digests: RequestDigests,
    wait: Wait,
    poll_at: Timestamp,
}

/// A duplicate's deadline, its current pause between polls, and its slot in `limits.waiters`.
#[derive(Debug)]
pub(super) struct Wait {
    until: Timestamp,
    pause: Duration,
    _slot: Reservation,
}

/// Requests the claim.
pub(super) fn request_claim(
    request: Request,
    digests: RequestDigests,
    wait: Option<Wait>,
    cx: &mut StepContext<'_>,
) -> State {
    let fingerprint = cx.env.protection.fingerprint(digests.current);
    State::Claiming(request_claim_as(request, digests, fingerprint, wait, cx))
}

/// Requests the claim under this stored form of the fingerprint.
fn request_claim_as(
    request: Request,
    digests: RequestDigests,
    fingerprint: Fingerprint,
    wait: Option<Wait>,
    cx: &mut StepContext<'_>,
) -> Box<Claiming> {
    let rule = &request.rule;
    let terms = ClaimTerms {
        owner: request.owner,
        fingerprint,
        lock_ttl: rule.lock_ttl,
        record_ttl: in_flight_ttl(rule),
        on_abandoned: rule.on_abandoned,
    };
    let claim = Claim {
        key: request.key,
        terms,
        provenance: request.provenance.clone(),
        mark: request
            .mark
            .map(|mark| mark.name(fingerprint.bytes(), &cx.refusal_context.variant)),
    };
    cx.push(Effect::Store(StoreOp::Claim(claim)));

    Box::new(Claiming::new(request, digests, fingerprint, wait, cx))
}

impl Waiting {
    /// Requests the claim again if the next poll is due.
    pub fn on_ticked(self: Box<Self>, cx: &mut StepContext<'_>) -> State {
        if cx.now < self.poll_at {
            return State::Waiting(self);
        }

        request_claim(self.request, self.digests, Some(self.wait), cx)
    }
}

impl Claiming {
    const fn new(
        request: Request,
        digests: RequestDigests,
        fingerprint: Fingerprint,
        wait: Option<Wait>,
        cx: &StepContext<'_>,
    ) -> Self {
        let has_seen_record = wait.is_some();
        Self {
            request,
            digests,
            fingerprint,
            asked_at: cx.now,
            is_closed: false,
            wait,
            lookup: None,
            redirect_of: None,
            has_seen_record,
        }
    }

    /// Handles the store's answer to the claim.
    pub fn on_answered(
        mut self,
        answer: Result<ClaimReply, StoreError>,
        cx: &mut StepContext<'_>,
    ) -> State {
        if answer
            .as_ref()
            .is_ok_and(|reply| !matches!(reply, ClaimReply::Claimed { .. }))
        {
            self.request.pass_turn_on(cx);
        }
        if self.is_closed {
            return self.release_after_close(&answer, cx);
        }

        let may_run_unprotected = self.may_run_unprotected(&answer, cx);
        let answer = match answer {
            // A claim that was granted too late may have been taken over.
            Ok(ClaimReply::Claimed { .. })
                if cx.now >= lease::valid_until(self.asked_at, &self.request.rule) =>
            {
                Err(StoreError::Unavailable)
            }
            answer => answer,
        };
        let fingerprint = self
            .matching_fingerprint(&answer, cx)
            .unwrap_or(self.fingerprint);

        if let Some(key) = &self.redirect_of {
            return self.request.answer_redirect(key, fingerprint, answer, cx);
        }

        match answer {
            Ok(reply) => self.on_reply(reply, fingerprint, cx),
            Err(_) if may_run_unprotected => {
                cx.count(Counter::StoreErrors);
                cx.count(Counter::Unprotected);
                let claim = self.request.claim_ref(fingerprint, 1);
                self.request
                    .execute(claim, self.digests, false, self.asked_at, cx)
            }
            Err(error) => self.on_store_error(error, fingerprint, cx),
        }
    }

    /// Whether `on_store_error: allow` lets the request run without a claim. It doesn't if there is
    /// a sign of an earlier execution: a record, or a key that is older than the store's memory.
    /// Nor does it after a wait for the service, during which a retry may have run.
    fn may_run_unprotected(
        &self,
        answer: &Result<ClaimReply, StoreError>,
        cx: &StepContext<'_>,
    ) -> bool {
        matches!(answer, Err(StoreError::Unavailable))
            && cx.env.config.on_store_error == OnStoreError::Allow
            && !self.has_seen_record
            && self.request.service_wait.is_none()
            && !self.request.may_be_forgotten(cx)
    }

    /// Returns the fingerprint of the record in `answer`, if it is a form of this request's.
    fn matching_fingerprint(
        &self,
        answer: &Result<ClaimReply, StoreError>,
        cx: &StepContext<'_>,
    ) -> Option<Fingerprint> {
        let found = answer.as_ref().ok()?.fingerprint()?;
        let is_same_request = self
            .digests
            .all()
            .any(|plain| cx.env.protection.is_of(found, plain));
        is_same_request.then_some(found)
    }

    /// Acts on the store's reply. `fingerprint` is the request's, in the record's form if the two
    /// match.
    fn on_reply(
        self,
        reply: ClaimReply,
        fingerprint: Fingerprint,
        cx: &mut StepContext<'_>,
    ) -> State {
        if matches!(reply, ClaimReply::Abandoned { .. })
            && fingerprint != self.fingerprint
            && self.request.rule.on_abandoned == OnAbandoned::Takeover
        {
            // The record was claimed under other fingerprint settings. The store allows a takeover
            // only with the same fingerprint, so ask again with the record's.
            let mut claiming =
                request_claim_as(self.request, self.digests, fingerprint, self.wait, cx);
            claiming.has_seen_record = true;
            return State::Claiming(claiming);
        }

        if let Some(found) = reply.fingerprint()
            && found != fingerprint
        {
            return self.on_mismatch(&found, OtherClaim::from_reply(&reply), cx);
        }

        match reply {
            ClaimReply::Claimed { attempt } => {
                let claim = self.request.claim_ref(fingerprint, attempt);
                self.on_granted(claim, cx)
            }
            ClaimReply::InFlight {
                elapsed, remaining, ..
            } => self.on_in_flight(elapsed, remaining, cx),
            ClaimReply::Abandoned {
                request: executed_as,
                ..
            } => {
                let rejection = Rejection::new(Problem::Abandoned, Counter::FailedReplies);
                self.request
                    .refuse_claim("abandoned", rejection, &executed_as, cx)
            }
            ClaimReply::Failed {
                reason,
                request: executed_as,
                ..
            } => {
                let rejection = Rejection::new(Problem::Failed { reason }, Counter::FailedReplies);
                self.request
                    .refuse_claim("failed", rejection, &executed_as, cx)
            }
            ClaimReply::Completed { response, .. } => {
                self.request.answer_completed(&fingerprint, response, cx)
            }
            ClaimReply::OtherCredential(first) => self.on_other_credential(first, cx),
        }
    }

    /// Handles a request that has already come with another credential. It never gets that
    /// request's response, which may be private to the other credential.
    fn on_other_credential(mut self, first: FirstRequest, cx: &mut StepContext<'_>) -> State {
        let (status, executed_as) = match first {
            FirstRequest::InFlight { elapsed, remaining } => {
                // This owner's claim has been released, so a further one needs another owner.
                self.request.owner = self.request.owner.successor();
                return self.on_in_flight(elapsed, remaining, cx);
            }
            FirstRequest::Abandoned { request } => (0, request),
            FirstRequest::Ended { status, request } => (status, request),
        };

        let problem = Problem::OtherCredential { status };
        let rejection = Rejection::new(problem, Counter::OtherCredential);
        self.request
            .refuse_claim(OTHER_CREDENTIAL, rejection, &executed_as, cx)
    }

    /// Executes the request, unless its record exceeds a quota or its key is too old.
    fn on_granted(self, claim: ClaimRef, cx: &mut StepContext<'_>) -> State {
        let request = self.request;
        let label_bytes = request.provenance.labels.len();

        // A takeover reuses a record that the first attempt has counted.
        if claim.attempt == 1
            && let Err(why) = cx
                .env
                .records
                .add(&claim, &request.rule, label_bytes, cx.now)
        {
            request.release(claim, cx);
            cx.count(Counter::ReleasedNotSent);
            return request.refuse_over_quota(why, cx);
        }

        if request.may_be_forgotten(cx) {
            return request.refuse_forgotten(claim, cx);
        }

        request.execute(claim, self.digests, true, self.asked_at, cx)
    }

    /// Lets a duplicate wait for the execution that is in flight, or refuses it.
    fn on_in_flight(
        self,
        elapsed: Duration,
        remaining: Duration,
        cx: &mut StepContext<'_>,
    ) -> State {
        let mut request = self.request;
        let has_waited = self.wait.is_some();

        if let Some(wait) = next_wait(&request, self.wait, cx)
            && request.reserve_upload(WAITING_UPLOAD_BYTES, cx).is_ok()
        {
            if !has_waited {
                cx.count(Counter::Waited);
            }
            let poll_at = cx.now.after(wait.pause).min(wait.until);
            return State::Waiting(Box::new(Waiting {
                request,
                digests: self.digests,
                wait,
                poll_at,
            }));
        }

        if has_waited {
            cx.count(Counter::WaitTimeouts);
        }
        let retry_after = retry_after_seconds(cx.env.usual_time(&request.rule), elapsed, remaining);
        let rejection = Rejection::new(Problem::InFlight { retry_after }, Counter::Conflicts);
        request.refuse_claim("in_flight", rejection, "", cx)
    }

    /// Refuses a request whose claim has failed, and releases the claim if the store may have made
    /// it.
    fn on_store_error(
        &self,
        error: StoreError,
        fingerprint: Fingerprint,
        cx: &mut StepContext<'_>,
    ) -> State {
        let request = &self.request;
        let unavailable = Rejection::new(Problem::StoreUnavailable, Counter::StoreErrors);

        match error {
            StoreError::Full => request.refuse_over_quota(QuotaError::Full, cx),
            StoreError::OverShare => request.refuse_over_quota(QuotaError::OverShare, cx),
            StoreError::Interrupted => {
                if request.mark.is_some() {
                    request.release(request.claim_ref(fingerprint, 1), cx);
                }
                request.refuse_claim("store_unavailable", unavailable, "", cx)
            }
            StoreError::Unreadable => {
                cx.push(Effect::Warn(Warning::UnreadableRecord));
                request.refuse_claim("store_unreadable", unavailable, "", cx)
            }
            StoreError::Unavailable => {
                // The store may have made the claim.
                request.release(request.claim_ref(fingerprint, 1), cx);

                if self.has_seen_record && cx.env.config.on_store_error == OnStoreError::Allow {
                    cx.count(Counter::StoreErrors);
                    let conflict =
                        Rejection::new(Problem::InFlight { retry_after: 1 }, Counter::Conflicts);
                    request.refuse_claim("in_flight", conflict, "", cx)
                } else {
                    request.refuse_claim("store_unavailable", unavailable, "", cx)
                }
            }
        }
    }

    /// Releases a claim that the store has or may have granted after the client left or got another
    /// answer. Nothing was forwarded.
    fn release_after_close(
        self,
        answer: &Result<ClaimReply, StoreError>,
        cx: &mut StepContext<'_>,
    ) -> State {
        let attempt = match answer {
            Ok(ClaimReply::Claimed { attempt }) => *attempt,
            Err(StoreError::Unavailable) => 1,
            Err(StoreError::Interrupted) if self.request.mark.is_some() => 1,
            Ok(
                ClaimReply::InFlight { .. }
                | ClaimReply::Abandoned { .. }
                | ClaimReply::Completed { .. }
                | ClaimReply::Failed { .. }
                | ClaimReply::OtherCredential(_),
            )
            | Err(
                StoreError::Full
                | StoreError::OverShare
                | StoreError::Unreadable
                | StoreError::Interrupted,
            ) => return State::Done,
        };

        cx.count(Counter::ReleasedNotSent);
        let claim = self.request.claim_ref(self.fingerprint, attempt);
        self.request.release(claim, cx);
        State::Done
    }
}

/// Reserves a waiting slot, or computes a waiter's next pause. Returns `None` if the request must
/// be refused.
fn next_wait(request: &Request, wait: Option<Wait>, cx: &StepContext<'_>) -> Option<Wait> {
    let rule = &request.rule;
    // The client's patience doesn't begin again after a wait for the service.
    let waiting_since = request
        .service_wait
        .as_ref()
        .map_or(cx.now, |wait| wait.first_claim);

    match wait {
        None if rule.in_flight == InFlight::Wait => Some(Wait {
            until: waiting_since.after(rule.wait_timeout),
            pause: FIRST_POLL,
            _slot: cx.env.waiters.reserve(request.key.caller(), 1).ok()?,
        }),
        None => None,
        Some(wait) if cx.now >= wait.until => None,
        Some(wait) => Some(Wait {
            pause: wait.pause.saturating_mul(2).min(MAX_POLL),
            ..wait
        }),
    }
}

impl Request {
    const fn claim_ref(&self, fingerprint: Fingerprint, attempt: u32) -> ClaimRef {
        ClaimRef {
            key: self.key,
            owner: self.owner,
            fingerprint,
            attempt,
        }
    }

    /// Leaves the release of `claim` to the outbox.
    pub fn release(&self, claim: ClaimRef, cx: &mut StepContext<'_>) {
        cx.push(Effect::Outbox {
            claim,
            write: Write::Release,
            rule: self.rule.clone(),
        });
    }

    /// Refuses a request that got no claim. `outcome` is for the access log. `executed_as` is the
    /// id of the request that ran under this key, or empty.
    fn refuse_claim(
        &self,
        outcome: &str,
        rejection: Rejection,
        executed_as: &str,
        cx: &mut StepContext<'_>,
    ) -> State {
        cx.count(rejection.counter);
        cx.log_with_key(outcome, &self.rule, 0, &self.key);

        let reply = cx.build_refusal_about(
            executed_as,
            rejection.problem,
            (&self.client_key, &self.key),
        );
        cx.send(reply)
    }

    fn refuse_over_quota(&self, why: QuotaError, cx: &mut StepContext<'_>) -> State {
        match why {
            QuotaError::Full => {
                let rejection = Rejection::new(Problem::StoreFull, Counter::StoreFull);
                self.refuse_claim("store_full", rejection, "", cx)
            }
            QuotaError::OverShare => {
                let rejection = Rejection::new(Problem::OverShare, Counter::OverShare);
                self.refuse_claim("over_share", rejection, "", cx)
            }
        }
    }
}
