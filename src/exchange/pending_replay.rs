//! Sends a replay. One with gRPC messages counts only once the proxy has taken them.

use std::rc::Rc;

use super::request::Request;
use super::reservation::ExecutionMemory;
use super::{Effect, State, StepContext};
use crate::metrics::Counter;
use crate::quota::budget::Reservation;
use crate::response::refusal::Problem;
use crate::response::reply::LocalReply;

/// The reserved memory and the deferred effects of a gRPC reply whose messages the proxy has yet to
/// take. If it can't take them, the client gets the reply's fallback, which is a refusal.
#[derive(Debug, Default)]
pub struct PendingReplay {
    /// Covers a replay for as long as it waits in the worker.
    memory: Option<Reservation>,
    /// Covers the response of a detached execution for as long as it waits.
    execution: Option<Rc<ExecutionMemory>>,
    /// To be applied if the client gets the replay.
    pub if_sent: Vec<Effect>,
    /// To be applied if the client gets the fallback.
    pub if_refused: Vec<Effect>,
}

impl PendingReplay {
    pub(super) fn for_execution(memory: &Rc<ExecutionMemory>) -> Self {
        Self {
            execution: Some(Rc::clone(memory)),
            ..Self::default()
        }
    }

    /// Frees the reserved memory, once the proxy has taken the messages.
    pub fn release_room(&mut self) {
        self.memory = None;
        self.execution = None;
    }
}

impl Request {
    /// Sends a replay. One with gRPC messages has to wait in the worker, so it needs a reservation
    /// and is refused without one.
    pub fn send_replay(&self, reply: LocalReply, cx: &mut StepContext<'_>) -> State {
        if !reply.has_grpc_messages() {
            cx.count(Counter::Replayed);
        } else {
            let bytes = reply.content.len() as u64;
            let Ok(memory) = cx.env.staged.reserve(self.key.caller(), bytes) else {
                cx.count(Counter::ReplayNoRoom);
                cx.log_with_key("replay_no_room", &self.rule, 0, &self.key);
                // The call has run. The usual refusals for a lack of room say that nothing did.
                return cx.refuse_key(Problem::StoreUnavailable, &self.client_key, &self.key);
            };

            let pending = self.pending_replay(memory, cx);
            cx.push(Effect::PendingReplay(Box::new(pending)));
        }

        cx.log_with_key("replayed", &self.rule, 0, &self.key);
        cx.send(reply)
    }

    /// Prepares the effects for both cases: that the client gets the replay, and that it gets the
    /// fallback. They are emitted as usual, then taken off the step's list to be applied later.
    fn pending_replay(&self, memory: Reservation, cx: &mut StepContext<'_>) -> PendingReplay {
        let start = cx.effects.len();

        cx.count(Counter::Replayed);
        let if_sent = cx.effects.split_off(start);

        self.note_not_kept(cx);
        let if_refused = cx.effects.split_off(start);

        PendingReplay {
            memory: Some(memory),
            execution: None,
            if_sent,
            if_refused,
        }
    }

    /// Counts and logs a retry whose response can't be replayed.
    pub fn note_not_kept(&self, cx: &mut StepContext<'_>) {
        cx.count(Counter::NotKeptReplies);
        cx.log_with_key("response_not_kept", &self.rule, 0, &self.key);
    }
}
