//! Handles a request whose key has the record of another request.
//!
//! After a 307 or 308, that is not the client's mistake: the redirected request takes the key, and
//! the redirect is stored in a separate record. So the filter looks for that record before it
//! refuses the request. It does so by sending a release, which never changes another owner's
//! record. The store answers "stale" if the record exists.

use std::time::Duration;

use super::{Claiming, request_claim_as};
use crate::exchange::request::Request;
use crate::exchange::{Effect, State, StepContext, StoreOp};
use crate::metrics::Counter;
use crate::request::fingerprint::Fingerprint;
use crate::request::key::StoreKey;
use crate::response::refusal::Problem;
use crate::store::{ClaimRef, ClaimReply, StoreError, Write, WriteReply};

/// Another request that holds the key and is still running.
#[derive(Debug, Clone, Copy)]
pub(super) struct OtherClaim {
    fingerprint: Fingerprint,
    elapsed: Duration,
    remaining: Duration,
}

/// Whose redirect the store is asked for.
#[derive(Debug, Clone, Copy)]
pub(super) enum RedirectLookup {
    /// That of this request, which then gets the redirect again.
    Own(Option<OtherClaim>),
    /// That of the running request. After a double click, the duplicate may claim the key before
    /// the first request has followed its redirect. It will be redirected too, and release the key.
    Other(OtherClaim),
}

impl OtherClaim {
    pub fn from_reply(reply: &ClaimReply) -> Option<Self> {
        let ClaimReply::InFlight {
            fingerprint,
            elapsed,
            remaining,
        } = *reply
        else {
            return None;
        };

        Some(Self {
            fingerprint,
            elapsed,
            remaining,
        })
    }
}

impl Claiming {
    /// Handles a record whose fingerprint, `found`, is not the request's.
    pub(super) fn on_mismatch(
        self,
        found: &Fingerprint,
        running: Option<OtherClaim>,
        cx: &mut StepContext<'_>,
    ) -> State {
        let has_another_spec = self
            .digests
            .all()
            .all(|plain| plain.has_another_spec(found));
        if has_another_spec {
            cx.count(Counter::MismatchesSpec);
        }

        self.look_for_redirect(RedirectLookup::Own(running), cx)
    }

    fn look_for_redirect(mut self, lookup: RedirectLookup, cx: &mut StepContext<'_>) -> State {
        let fingerprint = match lookup {
            RedirectLookup::Own(_) => self.fingerprint,
            RedirectLookup::Other(other) => other.fingerprint,
        };
        let claim = ClaimRef {
            key: self.request.key.for_redirect(fingerprint.bytes()),
            owner: self.request.owner,
            fingerprint,
            attempt: 1,
        };
        cx.push(Effect::Store(StoreOp::End(claim, Write::Release)));

        self.lookup = Some(lookup);
        State::Claiming(Box::new(self))
    }

    /// Handles the store's answer to a lookup.
    pub fn on_redirect_lookup(
        mut self,
        answer: Result<WriteReply, StoreError>,
        cx: &mut StepContext<'_>,
    ) -> State {
        if self.is_closed {
            return State::Done;
        }

        let key = self.request.key;
        let has_redirect = match answer {
            Ok(reply) => reply == WriteReply::Stale,
            Err(error) => return self.request.refuse_mismatch(&key, Some(error), cx),
        };

        match self.lookup.take() {
            Some(RedirectLookup::Own(_)) if has_redirect => self.fetch_redirect(cx),
            Some(RedirectLookup::Own(Some(other))) => {
                self.look_for_redirect(RedirectLookup::Other(other), cx)
            }
            Some(RedirectLookup::Other(other)) if has_redirect => {
                self.on_in_flight(other.elapsed, other.remaining, cx)
            }
            Some(RedirectLookup::Own(None) | RedirectLookup::Other(_)) | None => {
                self.request.refuse_mismatch(&key, None, cx)
            }
        }
    }

    /// Claims the record of the request's redirect, which returns its response.
    fn fetch_redirect(self, cx: &mut StepContext<'_>) -> State {
        let mut request = self.request;
        let own_key = request.key;
        request.key = own_key.for_redirect(self.fingerprint.bytes());
        request.mark = None;

        let mut claiming = request_claim_as(request, self.digests, self.fingerprint, None, cx);
        claiming.redirect_of = Some(own_key);
        State::Claiming(claiming)
    }
}

impl Request {
    /// Replays the stored redirect that `answer` holds, or else refuses the request. `key` is the
    /// request's own.
    pub(super) fn answer_redirect(
        &self,
        key: &StoreKey,
        fingerprint: Fingerprint,
        answer: Result<ClaimReply, StoreError>,
        cx: &mut StepContext<'_>,
    ) -> State {
        // Unless it is completed, the redirect has just expired, or can't be read yet.
        let error = match answer {
            Ok(ClaimReply::Completed { response, .. }) => {
                return self.answer_completed(&fingerprint, response, cx);
            }
            Ok(ClaimReply::InFlight { .. }) => Some(StoreError::Unavailable),
            Ok(_) => None,
            Err(error) => Some(error),
        };

        self.release(self.claim_ref(fingerprint, 1), cx);
        self.refuse_mismatch(key, error, cx)
    }

    /// Refuses a request whose key was used for another request. If the redirect lookup has failed
    /// with `error`, reports the store as unavailable instead, because a 422 could make the client
    /// pay again under a new key.
    pub(in crate::exchange) fn refuse_mismatch(
        &self,
        key: &StoreKey,
        error: Option<StoreError>,
        cx: &mut StepContext<'_>,
    ) -> State {
        if let Some(StoreError::Unavailable | StoreError::Interrupted) = error {
            cx.count(Counter::StoreErrors);
            cx.log_with_key("store_unavailable", &self.rule, 0, key);
            return cx.refuse_key(Problem::StoreUnavailable, &self.client_key, key);
        }

        cx.count(Counter::Mismatches);
        cx.log_with_key("mismatch", &self.rule, 0, key);
        cx.refuse_key(Problem::Mismatch, &self.client_key, key)
    }
}
