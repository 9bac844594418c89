//! Requests the claim of an exchange, waits for it, and handles each reply of the store.

use std::time::Duration;

use super::request::Request;
use super::{Effect, State, StepContext, StoreOp, Warning, lease};
use crate::clock::Timestamp;
use crate::config::{InFlight, OnAbandoned, OnStoreError, Rule};
use crate::metrics::Counter;
use crate::quota::budget::{QuotaError, Reservation};
use crate::record::{ClaimTerms, in_flight_ttl};
use crate::request::caller::Caller;
use crate::request::fingerprint::{Fingerprint, RequestDigests};
use crate::request::key::StoreKey;
use crate::response::refusal::{Problem, retry_after_seconds};
use crate::store::{Claim, ClaimRef, ClaimReply, StoreError, Write, WriteReply};

const FIRST_POLL: Duration = Duration::from_millis(25);
const MAX_POLL: Duration = Duration::from_secs(1);
/// What an upload counts while it waits for an earlier attempt: Envoy reads two HTTP/2 stream windows, of 16 MiB by default.
const WAITING_UPLOAD_BYTES: u64 = 32 << 20;

/// The claim is pending at the store.
#[derive(Debug)]
pub(super) struct Claiming {
    pub request: Request,
    taken: RequestDigests,
    /// The fingerprint in its stored form.
    fingerprint: Fingerprint,
    /// The lease is assumed to start no later.
    asked_at: Timestamp,
    /// The client disconnected, or another filter answered it.
    pub is_closed: bool,
    wait: Option<Wait>,
    /// The request's own key, while its stored redirect is being fetched.
    redirect_of: Option<StoreKey>,
    /// The store has shown another request's record, so this one must not run unprotected.
    has_seen_record: bool,
}

/// A duplicate that polls while the first execution runs, and may acquire the claim.
#[derive(Debug)]
pub(super) struct Waiting {
    pub request: Request,
    taken: RequestDigests,
    wait: Wait,
    poll_at: Timestamp,
}

#[derive(Debug)]
pub(super) struct Wait {
    until: Timestamp,
    pause: Duration,
    _place: Reservation,
}

/// Requests the claim.
pub(super) fn ask(
    request: Request,
    taken: RequestDigests,
    wait: Option<Wait>,
    cx: &mut StepContext<'_>,
) -> State {
    let fingerprint = cx.env.protection.fingerprint(taken.current);
    State::Claiming(ask_as(request, taken, fingerprint, wait, cx))
}

/// After a mismatch, looks for a stored redirect to replay: see [`Lease::end`](lease::Lease::end). The lookup uses a release, which
/// never changes another owner's record.
fn look_for_redirect(
    request: Request,
    taken: RequestDigests,
    fingerprint: Fingerprint,
    cx: &mut StepContext<'_>,
) -> State {
    let key = request.key.of_redirect(fingerprint.bytes());
    let claim = ClaimRef {
        key,
        owner: request.owner,
        fingerprint,
        attempt: 1,
    };
    cx.push(Effect::Store(StoreOp::End(claim, Write::Release)));
    State::Claiming(Box::new(Claiming::new(
        request,
        taken,
        fingerprint,
        None,
        cx,
    )))
}

fn ask_as(
    request: Request,
    taken: RequestDigests,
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
    cx.push(Effect::Store(StoreOp::Claim(Claim {
        key: request.key,
        terms,
        provenance: request.provenance.clone(),
    })));
    Box::new(Claiming::new(request, taken, fingerprint, wait, cx))
}

impl Waiting {
    pub fn on_ticked(self: Box<Self>, cx: &mut StepContext<'_>) -> State {
        if cx.now < self.poll_at {
            return State::Waiting(self);
        }
        let Self {
            request,
            taken,
            wait,
            ..
        } = *self;
        ask(request, taken, Some(wait), cx)
    }
}

impl Claiming {
    const fn new(
        request: Request,
        taken: RequestDigests,
        fingerprint: Fingerprint,
        wait: Option<Wait>,
        cx: &StepContext<'_>,
    ) -> Self {
        let (asked_at, is_closed, redirect_of) = (cx.now, false, None);
        let has_seen_record = wait.is_some();
        Self {
            request,
            taken,
            fingerprint,
            asked_at,
            is_closed,
            wait,
            redirect_of,
            has_seen_record,
        }
    }

    /// Handles the result of the redirect lookup.
    pub fn on_redirect_found(
        self,
        answer: Result<WriteReply, StoreError>,
        cx: &mut StepContext<'_>,
    ) -> State {
        let Self {
            mut request,
            taken,
            fingerprint,
            is_closed,
            ..
        } = self;
        if is_closed {
            return State::Done;
        }
        let key = request.key;
        if answer != Ok(WriteReply::Stale) {
            return request.refuse_mismatch(&key, answer.err(), cx);
        }
        request.key = key.of_redirect(fingerprint.bytes());
        let mut claiming = ask_as(request, taken, fingerprint, None, cx);
        claiming.redirect_of = Some(key);
        State::Claiming(claiming)
    }

    pub fn on_answered(
        self,
        answer: Result<ClaimReply, StoreError>,
        cx: &mut StepContext<'_>,
    ) -> State {
        if self.is_closed {
            return self.give_back(&answer, cx);
        }
        let Self {
            mut request,
            taken,
            fingerprint: asked_as,
            asked_at,
            wait,
            redirect_of,
            has_seen_record,
            ..
        } = self;
        // A claim that was granted too late may have been taken over.
        let is_known = has_seen_record || answer.is_ok();
        let answer = match answer {
            // Another request may have taken over by now.
            Ok(ClaimReply::Claimed { .. }) if cx.now >= lease::end(asked_at, &request.rule) => {
                Err(StoreError::Unavailable)
            }
            answer => answer,
        };
        let found = answer.as_ref().ok().and_then(ClaimReply::fingerprint);
        let is_same = |found: &Fingerprint| {
            taken
                .all()
                .any(|plain| cx.env.protection.is_of(*found, plain))
        };
        let fingerprint = found.filter(is_same).unwrap_or(asked_as);
        if let Ok(ClaimReply::Abandoned { .. }) = answer
            && redirect_of.is_none()
            && fingerprint != asked_as
            && request.rule.on_abandoned == OnAbandoned::Takeover
        {
            // It was claimed under other settings. The store lets only the same fingerprint take it over.
            let mut claiming = ask_as(request, taken, fingerprint, wait, cx);
            claiming.has_seen_record = true;
            return State::Claiming(claiming);
        }
        let claim = |attempt| ClaimRef {
            key: request.key,
            owner: request.owner,
            fingerprint,
            attempt,
        };
        if let Some(key) = redirect_of {
            if let Ok(ClaimReply::Completed { response, .. }) = answer {
                return request.answer_completed(&fingerprint, response, cx);
            }
            // The redirect has just expired, or can't be read yet.
            cx.push(Effect::Outbox {
                claim: claim(1),
                write: Write::Release,
                rule: request.rule.clone(),
            });
            let is_pending = matches!(answer, Ok(ClaimReply::InFlight { .. }));
            return request.refuse_mismatch(
                &key,
                answer
                    .err()
                    .or(is_pending.then_some(StoreError::Unavailable)),
                cx,
            );
        }
        let mut executed_as = String::new();
        let (outcome, problem, counter) = match answer {
            Ok(ClaimReply::Claimed { attempt }) => {
                let claim = claim(attempt);
                let labels = request.provenance.labels.len();
                let counted = if attempt == 1 {
                    cx.env.records.add(&claim, &request.rule, labels, cx.now)
                } else {
                    Ok(())
                };
                let Err(why) = counted else {
                    return request.execute(claim, true, asked_at, cx);
                };
                cx.push(Effect::Outbox {
                    claim,
                    write: Write::Release,
                    rule: request.rule.clone(),
                });
                cx.count(Counter::ReleasedNotSent);
                match why {
                    QuotaError::Full => ("store_full", Problem::StoreFull, Counter::StoreFull),
                    QuotaError::OverShare => ("over_share", Problem::OverShare, Counter::OverShare),
                }
            }
            Err(StoreError::Unavailable)
                if cx.env.config.on_store_error == OnStoreError::Allow && !is_known =>
            {
                cx.count(Counter::StoreErrors);
                cx.count(Counter::Unprotected);
                let claim = claim(1);
                return request.execute(claim, false, asked_at, cx);
            }
            Ok(
                ClaimReply::InFlight {
                    fingerprint: found, ..
                }
                | ClaimReply::Abandoned {
                    fingerprint: found, ..
                }
                | ClaimReply::Completed {
                    fingerprint: found, ..
                }
                | ClaimReply::Failed {
                    fingerprint: found, ..
                },
            ) if found != fingerprint => {
                if taken.all().all(|plain| plain.is_by_another_recipe(&found)) {
                    cx.count(Counter::MismatchesRecipe);
                }
                return look_for_redirect(request, taken, asked_as, cx);
            }
            Ok(ClaimReply::InFlight {
                elapsed, remaining, ..
            }) => {
                let has_waited = wait.is_some();
                if let Some(wait) = wait_on(&request.rule, request.key.caller(), wait, cx)
                    && request.hold_upload(WAITING_UPLOAD_BYTES, cx).is_ok()
                {
                    if !has_waited {
                        cx.count(Counter::Waited);
                    }
                    let poll_at = cx.now.after(wait.pause).min(wait.until);
                    return State::Waiting(Box::new(Waiting {
                        request,
                        taken,
                        wait,
                        poll_at,
                    }));
                }
                if has_waited {
                    cx.count(Counter::WaitTimeouts);
                }
                let retry_after =
                    retry_after_seconds(cx.env.usual_time(&request.rule), elapsed, remaining);
                (
                    "in_flight",
                    Problem::InFlight { retry_after },
                    Counter::Conflicts,
                )
            }
            Ok(ClaimReply::Abandoned { request, .. }) => {
                executed_as = request;
                ("abandoned", Problem::Abandoned, Counter::FailedReplies)
            }
            Ok(ClaimReply::Failed {
                reason, request, ..
            }) => {
                executed_as = request;
                ("failed", Problem::Failed { reason }, Counter::FailedReplies)
            }
            Ok(ClaimReply::Completed { response, .. }) => {
                return request.answer_completed(&fingerprint, response, cx);
            }
            Err(StoreError::Full) => ("store_full", Problem::StoreFull, Counter::StoreFull),
            Err(StoreError::OverShare) => ("over_share", Problem::OverShare, Counter::OverShare),
            Err(StoreError::Interrupted) => (
                "store_unavailable",
                Problem::StoreUnavailable,
                Counter::StoreErrors,
            ),
            Err(StoreError::Unreadable) => {
                cx.push(Effect::Warn(Warning::UnreadableRecord));
                (
                    "store_unreadable",
                    Problem::StoreUnavailable,
                    Counter::StoreErrors,
                )
            }
            Err(StoreError::Unavailable) => {
                // The store may have made the claim.
                cx.push(Effect::Outbox {
                    claim: claim(1),
                    write: Write::Release,
                    rule: request.rule.clone(),
                });
                if has_seen_record && cx.env.config.on_store_error == OnStoreError::Allow {
                    cx.count(Counter::StoreErrors);
                    (
                        "in_flight",
                        Problem::InFlight { retry_after: 1 },
                        Counter::Conflicts,
                    )
                } else {
                    (
                        "store_unavailable",
                        Problem::StoreUnavailable,
                        Counter::StoreErrors,
                    )
                }
            }
        };
        cx.count(counter);
        cx.publish(outcome, &request.rule, 0, &request.key);
        let reply = cx.problem_about(&executed_as, problem, (&request.client_key, &request.key));
        cx.send(reply)
    }

    /// Releases the claim, since nothing was forwarded.
    fn give_back(self, answer: &Result<ClaimReply, StoreError>, cx: &mut StepContext<'_>) -> State {
        let Self {
            request,
            fingerprint,
            ..
        } = self;
        let attempt = match answer {
            Ok(ClaimReply::Claimed { attempt }) => *attempt,
            Err(StoreError::Unavailable) => 1,
            Ok(
                ClaimReply::InFlight { .. }
                | ClaimReply::Abandoned { .. }
                | ClaimReply::Completed { .. }
                | ClaimReply::Failed { .. },
            )
            | Err(
                StoreError::Full
                | StoreError::OverShare
                | StoreError::Unreadable
                | StoreError::Interrupted,
            ) => return State::Done,
        };
        cx.count(Counter::ReleasedNotSent);
        let claim = ClaimRef {
            key: request.key,
            owner: request.owner,
            fingerprint,
            attempt,
        };
        cx.push(Effect::Outbox {
            claim,
            write: Write::Release,
            rule: request.rule,
        });
        State::Done
    }
}

/// Reserves a waiting slot, or computes a waiter's next pause. Returns `None` if the request must be refused.
fn wait_on(rule: &Rule, caller: Caller, wait: Option<Wait>, cx: &StepContext<'_>) -> Option<Wait> {
    match wait {
        None if rule.in_flight == InFlight::Wait => Some(Wait {
            until: cx.now.after(rule.wait_timeout),
            pause: FIRST_POLL,
            _place: cx.env.waiters.reserve(caller, 1).ok()?,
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
    /// `error` comes from the redirect lookup. If that failed, a 422 could make the client pay again under a new key.
    fn refuse_mismatch(
        &self,
        key: &StoreKey,
        error: Option<StoreError>,
        cx: &mut StepContext<'_>,
    ) -> State {
        let (outcome, problem, counter) = if matches!(
            error,
            Some(StoreError::Unavailable | StoreError::Interrupted)
        ) {
            (
                "store_unavailable",
                Problem::StoreUnavailable,
                Counter::StoreErrors,
            )
        } else {
            ("mismatch", Problem::Mismatch, Counter::Mismatches)
        };
        cx.count(counter);
        cx.publish(outcome, &self.rule, 0, key);
        cx.refuse_key(problem, &self.client_key, key)
    }
}
