//! One command on its way to Redis, from the wait for a connection to its outcome.

use std::time::Duration;

use redis::Cmd;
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
    pub timeout: Duration,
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
            let (number, mut connection) =
                connection_slot.connection(used).await.filter(|_| Instant::now() < deadline)?;
            used = Some(number);
            request.outcome = Outcome::Missing;
            let reply = connection.ask(&request.command).await;
            let is_elsewhere = reply.as_ref().is_err_and(|error| error.redirect_node().is_some());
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
        Ok(Some(Err(error))) if error.is_timeout() => Some(DisconnectReason::TimedOut(request.size)),
        Ok(Some(Err(error))) if error.code() == Some("READONLY") => Some(DisconnectReason::ReadOnly),
        Ok(Some(Err(error))) if error.is_cluster_error() => Some(DisconnectReason::Cluster),
        Ok(Some(Err(error))) if error.is_unrecoverable_error() => Some(DisconnectReason::Dead),
        Ok(_) => None,
    };
    if let (Some(number), Some(reason)) = (used, reason) {
        connection_slot.report(number, reason);
    }
    if let Some(reply) = reply.ok().flatten().and_then(encode) {
        request.outcome = Outcome::Reply(reply);
    }
}
