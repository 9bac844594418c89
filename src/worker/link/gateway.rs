//! Carries commands to an HTTP gateway, with one callout for each.

use rustc_hash::FxHashMap;

use super::token::bearer;
use super::{Session, UNKNOWN_CLUSTER};
use crate::clock::Timestamp;
use crate::config::{Dialect, GatewayConfig};
use crate::store::redis::{Attempt, PendingCommand, Scheduler, gateway};
use crate::worker::error::SetupError;
use crate::worker::host::{AnswerSize, CalloutError, CalloutId, Host};

/// The maximum concurrent callouts.
const MAX_CALLOUTS: usize = 32;

const GATEWAY_REFUSES: &str = "the gateway rejects the commands: is the token that of this database, and may it write and run scripts?";
const GATEWAY_FAILS: &str = "the gateway sent no valid reply in time: is it up, and Redis behind it, and does \
    store.redis.cluster lead to it, with the dialect that store.redis.gateway says?";

#[derive(Debug)]
pub(super) struct Gateway {
    cluster: String,
    dialect: Dialect,
    authority: String,
    /// The value of `authorization`.
    authorization: Option<String>,
    waiting: Scheduler,
    in_flight: FxHashMap<CalloutId, Attempt>,
}

impl Gateway {
    pub fn open(cluster: &str, settings: &GatewayConfig) -> Result<Self, SetupError> {
        let authorization = match &settings.token_env {
            Some(token_env) => Some(bearer("gateway", token_env)?),
            None => None,
        };

        Ok(Self {
            cluster: cluster.to_owned(),
            dialect: settings.dialect,
            authority: settings.authority.clone(),
            authorization,
            waiting: Scheduler::default(),
            in_flight: FxHashMap::default(),
        })
    }

    pub fn submit(&mut self, pending: PendingCommand) {
        self.waiting.push(pending);
    }

    pub fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.in_flight.is_empty()
    }

    /// Sends waiting commands, one callout each, up to `MAX_CALLOUTS` in flight. Without `may_open`
    /// it sends none. Returns `false` if another callback is needed.
    pub fn send<H: Host>(
        &mut self,
        host: &mut H,
        session: &mut Session,
        now: Timestamp,
        may_open: bool,
    ) -> bool {
        if !may_open {
            return self.waiting.is_empty();
        }

        for _ in self.in_flight.len()..MAX_CALLOUTS {
            let Some(mut attempt) = self.waiting.pop(&session.context, now) else {
                break;
            };

            let request = gateway::encode(
                self.dialect,
                &attempt.pending.argv(&mut session.context, now),
            );
            let mut lines = vec![
                (":method", "POST"),
                (":path", request.path.as_str()),
                (":authority", &self.authority),
            ];
            lines.extend_from_slice(request.headers);
            if let Some(authorization) = &self.authorization {
                lines.push(("authorization", authorization));
            }

            let timeout = attempt.pending.time_for_try(&session.context, now);
            match host.callout(&self.cluster, &lines, &request.body, timeout) {
                Ok(id) => {
                    self.in_flight.insert(id, attempt);
                }
                Err(error) => {
                    session.report(match error {
                        CalloutError::UnknownCluster => UNKNOWN_CLUSTER,
                        CalloutError::Unreachable => GATEWAY_FAILS,
                    });
                    session.settled.push(self.waiting.on_refused(attempt));
                }
            }
        }

        true
    }

    /// Decodes the gateway's response to a command. A missing or invalid one counts as a lost
    /// attempt.
    pub fn on_callout<H: Host>(
        &mut self,
        host: &H,
        session: &mut Session,
        id: CalloutId,
        size: AnswerSize,
        now: Timestamp,
    ) {
        let Some(attempt) = self.in_flight.remove(&id) else {
            return;
        };

        // A failed callout has no response to read.
        let mut status = None;
        let mut body = Vec::new();
        if size.lines > 0 {
            status = host
                .answer_head()
                .and_then(|head| head.number(":status")?.try_into().ok());
            body = host.answer_body(size.body).unwrap_or_default();
        }

        let reply = match status {
            Some(status) if gateway::reads(self.dialect, status) => {
                gateway::answer(self.dialect, &body)
            }
            Some(_) | None => None,
        };
        let fault = if matches!(status, Some(401 | 403)) {
            GATEWAY_REFUSES
        } else {
            GATEWAY_FAILS
        };
        session.on_reply(&mut self.waiting, attempt, reply.as_deref(), fault, now);
    }

    pub fn on_tick(&mut self, session: &mut Session, now: Timestamp) {
        self.waiting
            .expire(&session.context, now, &mut session.settled);
    }
}
