//! Waits until replicas have everything that a primary has written so far. A barrier is one such
//! wait: a write that changes nothing, followed by `WAIT`.
//!
//! `WAIT` alone can't: since Redis 7.2, and in Valkey, it covers only the writes of its own
//! connection. A retried claim or result finds its record and writes nothing, so `WAIT` would
//! return at once. Replication is one ordered stream, so a replica that has a new write has all
//! earlier ones.

use redis::{ErrorKind, RedisError, RedisResult, ServerErrorKind, Value};

use crate::context::Context;
use crate::node::Node;

/// A write that leaves the record as it is: a compact one gets its first byte again. A full Redis
/// allows `HSET` and `SETRANGE` only after another write of the same script, even one that failed.
const NO_OP_WRITE: &str = "if type(redis.pcall('HDEL', KEYS[1], 'barrier')) == 'table' \
        and redis.pcall('GETRANGE', KEYS[1], 0, 0) == '\\255' then \
        redis.call('SETRANGE', KEYS[1], 0, '\\255') return 1 \
    end \
    redis.call('HSET', KEYS[1], 'barrier', '') \
    return redis.call('HDEL', KEYS[1], 'barrier')";

pub enum Verdict {
    Replicated,
    TooFewReplicas,
    /// Redis has refused `WAIT`.
    NoWait(RedisError),
    /// Redis has refused the write. The cause may be this key alone.
    NoWrite(RedisError),
}

/// Makes a write that changes nothing, and waits until enough replicas have it. `key` is any key of
/// this server, with a record or without. An error is one of the connection.
pub async fn wait_for_replicas(
    context: &Context,
    node: &mut Node,
    key: &[u8],
) -> RedisResult<Verdict> {
    match write_and_wait(context, node, key, false).await? {
        // A node that imports the key's slot serves it only after `ASKING`.
        Verdict::NoWrite(error) if error.kind() == ErrorKind::Server(ServerErrorKind::Moved) => {
            write_and_wait(context, node, key, true).await
        }
        verdict @ (Verdict::Replicated
        | Verdict::TooFewReplicas
        | Verdict::NoWait(_)
        | Verdict::NoWrite(_)) => Ok(verdict),
    }
}

/// Sends `NO_OP_WRITE` and `WAIT` in one pipeline, and interprets their replies.
async fn write_and_wait(
    context: &Context,
    node: &mut Node,
    key: &[u8],
    is_asking: bool,
) -> RedisResult<Verdict> {
    let min_replicas = context.min_replicas;
    let mut commands = redis::pipe();
    if is_asking {
        commands.cmd("ASKING");
    }
    commands.cmd("EVAL").arg(NO_OP_WRITE).arg(1).arg(key);
    commands
        .cmd("WAIT")
        .arg(min_replicas)
        .arg(context.wait_limit.get().as_millis());

    let replies: Vec<Value> = commands
        .ignore_errors()
        .query_async(node.raw_connection())
        .await?;
    // The last two replies are the write's, which is 1, and the number of replicas that have it.
    match replies.as_slice() {
        [.., Value::ServerError(error), _] => Ok(Verdict::NoWrite(error.clone().into())),
        [.., Value::Int(1), Value::ServerError(error)] => Ok(Verdict::NoWait(error.clone().into())),
        [.., Value::Int(1), Value::Int(count)] if *count >= min_replicas.into() => {
            Ok(Verdict::Replicated)
        }
        [.., Value::Int(1), Value::Int(_)] => Ok(Verdict::TooFewReplicas),
        _ => Err(std::io::Error::other("an unexpected reply to WAIT").into()),
    }
}
