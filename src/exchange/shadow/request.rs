//! Hashes the request while it passes, and then asks the store for its claim.

use sha2::{Digest as _, Sha256};

use super::report::UNDECIDED;
use super::{Phase, Shadow, report};
use crate::exchange::call::check_ended;
use crate::exchange::identify::{Unclaimed, too_large};
use crate::exchange::replying::Rejection;
use crate::exchange::{Effect, StepContext, StoreOp};
use crate::metrics::Counter;
use crate::record::ClaimTerms;
use crate::request::fingerprint::Plain;
use crate::store::Claim;

impl Shadow {
    /// Hashes a chunk of the body, and requests the claim after the last one. Stops following a
    /// request that `enforce` would have refused for its body.
    pub(super) fn on_request_body(&mut self, chunk: &[u8], end: bool, cx: &mut StepContext<'_>) {
        let Phase::Hashing {
            hasher,
            body,
            held,
            call,
        } = &mut self.phase
        else {
            return;
        };

        let room = held.grow(chunk.len() as u64).map_err(Rejection::no_room);
        let framing = match call {
            Some(call) => call.on_part(chunk, chunk.len(), &self.rule, cx.now),
            None => Ok(()),
        };
        if let Err(rejection) = framing.and(room) {
            return self.reject(rejection, cx);
        }
        if held.bytes() > self.rule.max_request_body_bytes {
            return self.reject(too_large(&self.rule), cx);
        }

        cx.refusal_context.update_body(chunk, end);
        if hasher.takes_whole_body() {
            // Envoy doesn't buffer the body in this mode, so copy it.
            body.extend_from_slice(chunk);
        } else {
            hasher.update_body(chunk);
        }

        if end {
            self.request_claim(cx);
        }
    }

    /// Finishes the fingerprint and requests the claim. The phase becomes `Done` instead if
    /// `enforce` would have refused or bypassed the request.
    pub(super) fn request_claim(&mut self, cx: &mut StepContext<'_>) {
        let phase = std::mem::replace(&mut self.phase, Phase::Done);
        let Phase::Hashing {
            mut hasher,
            body,
            call,
            ..
        } = phase
        else {
            return;
        };
        if call.is_some()
            && let Err(rejection) = check_ended(&body, &self.rule)
        {
            return self.reject(rejection, cx);
        }

        hasher.update_body(&body);
        if !body.is_empty() {
            let plain = Plain::from_bytes(Sha256::digest(&body).into());
            self.body_hash = cx.env.protection.fingerprint(plain).bytes().to_vec();
        }
        let digests = hasher.finish();
        if digests.unfit.is_some() {
            cx.count(Counter::FingerprintFallback);
        }

        if let Some(partial_identity) = self.partial_identity.take() {
            match partial_identity.identify(&self.rule, &digests.found, cx.time_of_day()) {
                Ok(identity) => {
                    self.client_key = identity.client_key;
                    self.key = identity.key;
                    self.mark = identity.mark;
                }
                Err(why) => return report::unclaimed(why, &self.rule, cx),
            }
        }

        let fingerprint = cx.env.protection.fingerprint(digests.current);
        let terms = ClaimTerms {
            owner: self.owner,
            fingerprint,
            lock_ttl: self.rule.lock_ttl,
            record_ttl: self.rule.record_ttl,
            on_abandoned: self.rule.on_abandoned,
        };
        let claim = Claim {
            key: self.key,
            terms,
            provenance: self.provenance.clone(),
            mark: self
                .mark
                .map(|mark| mark.name(fingerprint.bytes(), &cx.refusal_context.variant)),
        };
        self.phase = Phase::AwaitingClaim {
            digests,
            ended: None,
        };
        if let Some(detached) = &mut self.detached {
            detached.start(cx.now);
        }
        self.log(UNDECIDED, 0, cx);
        cx.push(Effect::Store(StoreOp::Claim(claim)));
    }

    /// Stops following a request that `enforce` would have refused before its claim.
    pub(super) fn reject(&mut self, rejection: Rejection, cx: &mut StepContext<'_>) {
        report::unclaimed(Unclaimed::Refused(rejection), &self.rule, cx);
        self.phase = Phase::Done;
    }
}
