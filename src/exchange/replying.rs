//! Answers a request in the service's place.

use super::{Effect, LogEntry, LogOutcome, State, StepContext};
use crate::config::Rule;
use crate::http::header_names::{OUTCOME_HEADER, UNKNOWN_OUTCOME};
use crate::http::headers::HeaderBlock;
use crate::metrics::Counter;
use crate::quota::budget::QuotaError;
use crate::request::key::{IdempotencyKey, StoreKey};
use crate::response::outcome::ClaimEnd;
use crate::response::refusal::Problem;
use crate::response::reply::LocalReply;

/// Why a request is refused, and the counter of such refusals.
pub(super) struct Rejection {
    pub problem: Problem,
    pub counter: Counter,
}

impl Rejection {
    pub const fn new(problem: Problem, counter: Counter) -> Self {
        Self { problem, counter }
    }

    /// The rejection for a failed reservation of memory.
    pub const fn no_room(why: QuotaError) -> Self {
        match why {
            QuotaError::Full => {
                Self::new(Problem::ExecutionUnavailable, Counter::ExecutionUnavailable)
            }
            QuotaError::OverShare => Self::new(Problem::OverShare, Counter::OverShare),
        }
    }
}

impl StepContext<'_> {
    /// Refuses a request of `rule` that has no key yet.
    pub(super) fn reject(&mut self, rejection: Rejection, rule: &Rule) -> State {
        self.refuse(rejection.problem, rejection.counter, Some(rule))
    }

    /// Refuses a request that has no key yet, and perhaps no rule.
    pub(super) fn refuse(
        &mut self,
        problem: Problem,
        counter: Counter,
        rule: Option<&Rule>,
    ) -> State {
        self.count(counter);
        self.log(&LogEntry::without_key(
            LogOutcome::Refused(problem.kind()),
            rule.map(|rule| rule.name.as_str()),
        ));

        let reply = self.build_refusal(problem, None);
        self.send(reply)
    }

    /// Sends the refusal of a request with this key. The caller counts and logs it.
    pub(super) fn refuse_key(
        &mut self,
        problem: Problem,
        key: &IdempotencyKey,
        record: &StoreKey,
    ) -> State {
        let reply = self.build_refusal(problem, Some((key, record)));
        self.send(reply)
    }

    /// Builds the refusal for `problem` in the request's protocol, without sending it.
    pub(super) fn build_refusal(
        &self,
        problem: Problem,
        key: Option<(&IdempotencyKey, &StoreKey)>,
    ) -> LocalReply {
        self.refusal_context.reply(&problem, &self.env.config, key)
    }

    /// Builds a refusal that refers to the execution with this `request_id`.
    pub(super) fn build_refusal_about(
        &self,
        request_id: &str,
        problem: Problem,
        key: (&IdempotencyKey, &StoreKey),
    ) -> LocalReply {
        self.refusal_context
            .reply_about(request_id, &problem, &self.env.config, Some(key))
    }

    /// Adapts a replay, or the response of a detached execution, to the request's protocol. `end`
    /// is how the response's claim ends.
    pub(super) fn adapt_reply(
        &self,
        reply: LocalReply,
        end: ClaimEnd,
        key: (&IdempotencyKey, &StoreKey),
    ) -> Result<LocalReply, Problem> {
        self.refusal_context
            .answer(reply, end, &self.env.config, key)
    }

    /// Adds the header to the arriving response which says that the request may have taken effect.
    pub(super) fn mark_outcome_unknown(&mut self) {
        self.push(Effect::SetResponseHeader(
            OUTCOME_HEADER,
            UNKNOWN_OUTCOME.to_vec(),
        ));
    }

    /// Sends a reply, and returns the state that waits for Envoy to build the response from it.
    pub(super) fn send(&mut self, reply: LocalReply) -> State {
        State::Replying(self.send_and_return_headers(reply))
    }

    /// Sends a reply, and returns its headers. Envoy changes them when it builds the response, so
    /// the caller keeps them to restore them then.
    pub(super) fn send_and_return_headers(&mut self, reply: LocalReply) -> Option<HeaderBlock> {
        let headers = reply.own_head();
        self.push(Effect::Reply(reply));
        headers
    }
}
