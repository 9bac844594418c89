//! One command on its way to Redis, from the wait for a connection to its outcome.

use std::time::Duration;

use idempotency::store::redis::{Cause, Fault, ring};
use redis::{Cmd, RedisError, RedisResult, Value};
use tokio::time::{Instant, timeout_at};

use crate::SCRIPT_WORD;
use crate::connection::Connection;
use crate::connection_slot::{ConnectionSlot, DisconnectReason};
use crate::node::word_of;
use crate::reply::encode;

/// The result of a command.
#[derive(Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The reply, as RESP.
    Reply(Vec<u8>),
    /// No reply arrived in time. The command may have run.
    Missing,
    /// There was no connection in time. The command has not run, and never will.
    Unsent,
}

pub type OnOutcome = Box<dyn FnOnce(Outcome) + Send>;

/// A pending command. Its callback always runs.
pub struct Request {
    pub command: Cmd,
    /// The bytes of the command's words.
    pub size: usize,
    pub slot: u16,
    /// `None` for a probe, whose timeout says nothing about the time that the filters leave to the
    /// replicas.
    pub timeout: Option<Duration>,
    pub deadline: Instant,
    /// The outcome so far. Dropping the request passes it to the callback.
    pub outcome: Outcome,
    pub on_outcome: Option<OnOutcome>,
}

impl Drop for Request {
    fn drop(&mut self) {
        if let Some(on_outcome) = self.on_outcome.take() {
            on_outcome(std::mem::replace(&mut self.outcome, Outcome::Missing));
        }
    }
}

/// Sends a request, and reports a connection that must be replaced. The request's callback runs at
/// the end, when the request is dropped.
pub async fn execute(mut request: Request, mut connection_slot: ConnectionSlot) {
    let deadline = request.deadline;
    let mut used = None;
    let sending = send(&mut request, &mut connection_slot, &mut used);
    let reply = timeout_at(deadline, sending).await;

    let reason = match &reply {
        Err(_) => Some(DisconnectReason::TimedOut(request.size)),
        Ok(Some(Err(error))) if error.is_timeout() => {
            Some(DisconnectReason::TimedOut(request.size))
        }
        // An ACL may deny the ring alone, and a new connection would hold up the claims.
        Ok(Some(Err(error))) if is_ring_append(&request.command) && refusal_of(error).is_some() => {
            None
        }
        Ok(Some(Err(error))) => disconnect_reason(error),
        Ok(_) => None,
    };
    if let Some(number) = used
        && let Some(reason) = reason
    {
        connection_slot.ask_to_replace(number, reason);
    }

    if let Ok(Some(reply)) = reply
        && let Some(bytes) = encode(reply)
    {
        request.outcome = Outcome::Reply(bytes);
    }
}

/// Waits for a connection and sends the command, and does so again if a single server turns out to
/// be a cluster node.
///
/// Returns `None` if there is no connection in time. `used` gets the number of the last connection
/// that carried the command.
async fn send(
    request: &mut Request,
    connection_slot: &mut ConnectionSlot,
    used: &mut Option<u64>,
) -> Option<RedisResult<Value>> {
    loop {
        let (number, mut connection) = connection_slot.wait_for_connection(*used).await?;
        if Instant::now() >= request.deadline {
            return None;
        }

        *used = Some(number);
        // From here on the command may run, even if the wait for its reply is given up.
        request.outcome = Outcome::Missing;
        let reply = connection.query(&request.command).await;

        let is_redirect = reply
            .as_ref()
            .is_err_and(|error| error.redirect_node().is_some());
        if !is_redirect || matches!(connection, Connection::Cluster(_)) {
            return Some(reply);
        }

        // The server is a cluster node and did not run the command. Reconnect in cluster mode.
        request.outcome = Outcome::Unsent;
        connection_slot.ask_to_replace(number, DisconnectReason::Cluster);
    }
}

fn is_ring_append(command: &Cmd) -> bool {
    word_of(command, SCRIPT_WORD) == Some(ring::SCRIPT.as_bytes())
}

/// Returns why this error calls for a new connection, if it does.
fn disconnect_reason(error: &RedisError) -> Option<DisconnectReason> {
    let refusal = refusal_of(error);

    if refusal == Some(DisconnectReason::ReadOnly) {
        refusal
    } else if error.is_cluster_error() {
        Some(DisconnectReason::Cluster)
    } else if error.is_unrecoverable_error() {
        Some(DisconnectReason::Dead)
    } else {
        refusal
    }
}

/// Returns the reason to reconnect, if the error is a refusal that a new connection may mend. It
/// reads the error as the filter does, which also knows how Redis 6 words the error of a command in
/// a script.
fn refusal_of(error: &RedisError) -> Option<DisconnectReason> {
    let text = format!("{} {}", error.code()?, error.detail().unwrap_or_default());
    let Fault::Unavailable(cause) = Fault::from_error(text.as_bytes()) else {
        return None;
    };

    let reason = if cause == Cause::ReadOnly {
        DisconnectReason::ReadOnly
    } else {
        DisconnectReason::Refused
    };
    cause.needs_new_connection().then_some(reason)
}
