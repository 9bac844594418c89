//! Answers a request whose record is completed.

use super::request::Request;
use super::{Effect, State, StepContext, Warning};
use crate::encoding::digits::parse_decimal;
use crate::metrics::Counter;
use crate::record::codec::StoredResponse;
use crate::record::encryption::OpenError;
use crate::request::fingerprint::Fingerprint;
use crate::response::mcp::replay_to;
use crate::response::outcome::ClaimEnd;
use crate::response::refusal::Problem;
use crate::response::replay::{FIRST_TIME, FIRST_TRACE, is_execution_report, replay};

impl Request {
    /// Replays the stored response `encoded`. Refuses the request instead if the response is
    /// unreadable or was not kept.
    pub fn answer_completed(
        &self,
        fingerprint: &Fingerprint,
        encoded: Vec<u8>,
        cx: &mut StepContext<'_>,
    ) -> State {
        let encoded = match cx.env.decrypt_and_inflate(&self.key, fingerprint, encoded) {
            Ok(encoded) => encoded,
            Err(OpenError::Sealed { status }) => {
                cx.push(Effect::Warn(Warning::SealedRecord));
                cx.count(Counter::Unreadable);
                return self.answer_not_kept(not_kept(status, &[]), cx);
            }
            Err(OpenError::Unreadable(_)) => Vec::new(),
        };

        // What could not be opened or inflated is empty, and fails here.
        let Ok(stored) = StoredResponse::decode(&encoded) else {
            cx.push(Effect::Warn(Warning::UnreadableRecord));
            cx.count(Counter::StoreErrors);
            cx.log_with_key("store_unreadable", &self.rule, 0, &self.key);
            return cx.refuse_key(Problem::StoreUnavailable, &self.client_key, &self.key);
        };
        if !cx.refusal_context.variant.matches(&stored.headers) {
            return self.refuse_mismatch(&self.key, None, cx);
        }
        if stored.body.is_none() {
            return self.answer_not_kept(not_kept(stored.status, &stored.headers), cx);
        }

        if cx.env.config.log_fields {
            publish_first_execution(&stored, cx);
        }

        let body = stored.body_range(&encoded);
        let mut reply = replay(&stored, body.start, &self.rule, self.origin.as_deref());
        reply.content = encoded;
        reply.content.truncate(body.end);

        if let Some(call) = cx.refusal_context.mcp() {
            cx.env.add_work(reply.body().len());
            let status = reply.status;
            let Some(mcp_reply) = replay_to(call, reply) else {
                return self.answer_not_kept(not_kept(status, &[]), cx);
            };
            reply = mcp_reply;
        }

        match cx.adapt_reply(reply, ClaimEnd::Complete, (&self.client_key, &self.key)) {
            Ok(reply) => self.send_replay(reply, cx),
            Err(problem) => self.answer_not_kept(problem, cx),
        }
    }

    /// Tells the client that its request has run, but that the response can't be replayed.
    fn answer_not_kept(&self, problem: Problem, cx: &mut StepContext<'_>) -> State {
        self.note_not_kept(cx);
        cx.refuse_key(problem, &self.client_key, &self.key)
    }
}

fn not_kept(status: u16, headers: &[(&[u8], &[u8])]) -> Problem {
    let headers = headers
        .iter()
        .filter(|(name, _)| !is_execution_report(name))
        .map(|(name, value)| (name.to_vec(), value.to_vec()))
        .collect();
    Problem::ResponseNotKept {
        status,
        headers,
        end: ClaimEnd::Complete,
    }
}

/// Tells loggers and tracers which execution a replay comes from.
fn publish_first_execution(stored: &StoredResponse<'_>, cx: &mut StepContext<'_>) {
    for (name, value) in &stored.headers {
        if *name == FIRST_TRACE {
            let trace = String::from_utf8_lossy(value).into_owned();
            cx.push(Effect::Publish("idempotency.trace", trace));
        } else if *name == FIRST_TIME
            && let Some(time) = parse_decimal(value)
        {
            let age = cx.env.unix_seconds.saturating_sub(time);
            cx.push(Effect::Publish("idempotency.age", age.to_string()));
        }
    }
}
