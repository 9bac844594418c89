//! Where the service sends a command.

use std::time::Duration;

use idempotency_redis_client::{Outcome, Redis};
use idempotency_sql_store::{self as sql, Call, Engine};

use crate::refusal::{MALFORMED_CALL, OfCommand};
use crate::script::Script;

/// The filter knows this word of Redis for a store without room.
const FULL: &[u8] = b"-OOM the store has no room\r\n";

pub enum Store {
    Redis(Redis),
    Database(Engine),
}

impl Store {
    /// Hands a command to Redis or to the database. `words` are those of a command that runs
    /// `script`. `on_outcome` is called exactly once, also for a refusal.
    pub(crate) fn send(
        &self,
        script: Script,
        words: &[&[u8]],
        timeout: Duration,
        on_outcome: impl FnOnce(Result<Outcome, OfCommand>) + Send + 'static,
    ) {
        match self {
            Self::Redis(redis) => {
                redis.send(words, timeout, Box::new(|outcome| on_outcome(Ok(outcome))))
            }
            Self::Database(engine) => match decode(script, words) {
                Ok(call) => engine.submit(
                    call,
                    timeout,
                    Box::new(|outcome| on_outcome(Ok(to_redis_outcome(outcome)))),
                ),
                Err(refusal) => on_outcome(Err(refusal)),
            },
        }
    }
}

fn decode(script: Script, words: &[&[u8]]) -> Result<Call, OfCommand> {
    // The command, the script and the number of keys come first.
    words
        .get(3..)
        .and_then(|words| Call::decode(script.operation(), words))
        .ok_or(MALFORMED_CALL)
}

fn to_redis_outcome(outcome: sql::Outcome) -> Outcome {
    match outcome {
        sql::Outcome::Reply(bytes) => Outcome::Reply(bytes),
        sql::Outcome::Full => Outcome::Reply(FULL.to_vec()),
        sql::Outcome::Unsent => Outcome::Unsent,
        sql::Outcome::Unknown => Outcome::Missing,
    }
}
