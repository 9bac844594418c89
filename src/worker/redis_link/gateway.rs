//! Carries commands to an HTTP gateway, with one callout for each.

use rustc_hash::FxHashMap;

use super::token::bearer;
use super::{Session, UNKNOWN_CLUSTER};
use crate::clock::Timestamp;
use crate::config::{Dialect, GatewayConfig};
use crate::store::redis::{Attempt, PendingCommand, Scheduler, gateway};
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
    out: FxHashMap<CalloutId, Attempt>,
}

impl Gateway {
    pub fn open(cluster: &str, settings: &GatewayConfig) -> Result<Self, String> {
        Ok(Self {
            cluster: cluster.to_owned(),
            dialect: settings.dialect,
            authority: settings.authority.clone(),
            authorization: settings
                .token_env
                .as_deref()
                .map(|name| bearer("gateway", name))
                .transpose()?,
            waiting: Scheduler::default(),
            out: FxHashMap::default(),
        })
    }

    pub fn submit(&mut self, job: PendingCommand) {
        self.waiting.push(job);
    }

    pub fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.out.is_empty()
    }

    /// Returns `false` if another callback is needed.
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
        for _ in self.out.len()..MAX_CALLOUTS {
            let Some(mut attempt) = self.waiting.pop(&session.context, now) else {
                break;
            };
            let request =
                gateway::encode(self.dialect, &attempt.job.argv(&mut session.context, now));
            let mut lines = vec![
                (":method", "POST"),
                (":path", request.path.as_str()),
                (":authority", &self.authority),
            ];
            lines.extend_from_slice(request.headers);
            lines.extend(
                self.authorization
                    .as_deref()
                    .map(|value| ("authorization", value)),
            );
            let timeout = attempt.job.time_for_try(&session.context, now);
            match host.callout(&self.cluster, &lines, &request.body, timeout) {
                Ok(id) => drop(self.out.insert(id, attempt)),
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

    pub fn on_callout<H: Host>(
        &mut self,
        host: &H,
        session: &mut Session,
        id: CalloutId,
        size: AnswerSize,
        now: Timestamp,
    ) {
        let Some(attempt) = self.out.remove(&id) else {
            return;
        };
        // A failed callout has no response to read.
        let head = if size.lines == 0 {
            None
        } else {
            host.answer_head()
        };
        let status = head.and_then(|head| head.number(":status")?.try_into().ok());
        let body = if size.lines == 0 {
            None
        } else {
            host.answer_body(size.body)
        }
        .unwrap_or_default();
        let reply = status
            .filter(|status| gateway::reads(self.dialect, *status))
            .and_then(|_| gateway::answer(self.dialect, &body));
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
