//! Refuses a key that is older than the store's memory, although its claim was granted.

use super::lease::Lease;
use super::request::Request;
use super::saving::Delivery;
use super::{Effect, State, StepContext};
use crate::metrics::Counter;
use crate::record::Reason;
use crate::response::outcome::Outcome;
use crate::response::refusal::Problem;
use crate::store::ClaimRef;

impl Request {
    pub fn may_be_forgotten(&self, cx: &StepContext<'_>) -> bool {
        self.client_key
            .may_be_forgotten(&self.rule, cx.time_of_day())
    }

    /// Ends `claim` as failed without an execution. The refusal waits for that write, because it
    /// sends operators to the record.
    pub fn refuse_forgotten(self, claim: ClaimRef, cx: &mut StepContext<'_>) -> State {
        cx.count(Counter::FailedReplies);
        cx.push(Effect::ClaimHeld);

        let reason = Reason::Forgotten;
        let lease = Lease::new(self.client_key, claim, self.rule, self.provenance, cx.now);
        let delivery = Delivery::ReplyAfterWrite {
            reply: lease.refusal(Problem::Failed { reason }, cx),
            is_body_in_write: false,
        };
        let saving = lease.end(Outcome::Failed(reason), None, delivery, cx);
        State::Saving(Box::new(saving))
    }
}
