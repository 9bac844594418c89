//! One command on its way to Redis, from the wait for a connection to its outcome.

use std::time::Duration;

use idempotency::store::redis::{Cause, Fault};
use redis::{Cmd, RedisError};
use tokio::time::{Instant, timeout_at};

use crate::connection::Connection;
use crate::connection_slot::{ConnectionSlot, DisconnectReason};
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
    pub size: usize,
    pub slot: u16,
    /// `None` for a probe, whose timeout says nothing about the time that the filters leave to the replicas.
    pub timeout: Option<Duration>,
    pub deadline: Instant,
    /// What is true if nothing else happens.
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

pub async fn carry(mut request: Request, mut connection_slot: ConnectionSlot) {
    let (deadline, mut used) = (request.deadline, None);
    let reply = async {
        loop {
            let (number, mut connection) = connection_slot
                .connection(used)
                .await
                .filter(|_| Instant::now() < deadline)?;
            used = Some(number);
            request.outcome = Outcome::Missing;
            let reply = connection.ask(&request.command).await;
            let is_elsewhere = reply
                .as_ref()
                .is_err_and(|error| error.redirect_node().is_some());
            if !is_elsewhere || matches!(connection, Connection::Cluster(_)) {
                return Some(reply);
            }
            // The server is a cluster node and did not run the command. Reconnect in cluster mode.
            request.outcome = Outcome::Unsent;
            connection_slot.report(number, DisconnectReason::Cluster);
        }
    };
    let reply = timeout_at(deadline, reply).await;
    let reason = match &reply {
        Err(_) => Some(DisconnectReason::TimedOut(request.size)),
        Ok(Some(Err(error))) if error.is_timeout() => {
            Some(DisconnectReason::TimedOut(request.size))
        }
        Ok(Some(Err(error))) => disconnect_reason(error),
        Ok(_) => None,
    };
    if let (Some(number), Some(reason)) = (used, reason) {
        connection_slot.report(number, reason);
    }
    if let Some(reply) = reply.ok().flatten().and_then(encode) {
        request.outcome = Outcome::Reply(reply);
    }
}

fn disconnect_reason(error: &RedisError) -> Option<DisconnectReason> {
    match refusal_of(error) {
        read_only @ Some(DisconnectReason::ReadOnly) => read_only,
        _ if error.is_cluster_error() => Some(DisconnectReason::Cluster),
        _ if error.is_unrecoverable_error() => Some(DisconnectReason::Dead),
        refusal => refusal,
    }
}

/// Reads an error as the filter does, which also knows how Redis 6 words the error of a command in a script.
fn refusal_of(error: &RedisError) -> Option<DisconnectReason> {
    let text = format!("{} {}", error.code()?, error.detail().unwrap_or_default());
    let Fault::Unavailable(cause) = Fault::of_error(text.as_bytes()) else {
        return None;
    };
    let reason = if cause == Cause::ReadOnly {
        DisconnectReason::ReadOnly
    } else {
        DisconnectReason::Refused
    };
    cause.needs_new_connection().then_some(reason)
}
