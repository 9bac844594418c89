//! What a stream leads to, Envoy's listener for Redis (`Link`) or the store service, and what the
//! log advises when it fails.

use super::token::bearer;
use crate::config::RedisConfig;
use crate::store::redis::service::{TIMEOUT_METADATA, status};
use crate::worker::error::SetupError;
use crate::worker::host::PipeTarget;

const LINK_IS_SILENT: &str = "nothing was answered on the stream to Redis: is Redis up, and does store.redis.cluster lead to the \
    listener redis_proxy, as TCP and through its framing filter? See docs/deploy/redis.md";
const LINK_STRAYS: &str = "a reply on the stream to Redis was not the expected one, so the filter closed the stream: does store.redis.cluster \
    lead to the listener redis_proxy, as TCP and through its framing filter?";

const SERVICE_IS_SILENT: &str = "the store service doesn't answer: is it up, and is store.redis.cluster an HTTP/2 cluster that leads to \
    its --listen address?";
const NO_SERVICE: &str = "what answers on the stream is not the store service: does store.redis.cluster lead to its --listen address, and \
    does a proxy in between have a route for store.redis.service.authority?";
const TOKEN_IS_WRONG: &str = "the store service refuses the token: the variable that store.redis.service.token_env names must have the \
    value of the service's IDEMPOTENCY_STORE_TOKEN";
const TOKEN_IS_MISSING: &str =
    "the store service requires a token: set store.redis.service.token_env";
const POLICY_DENIES: &str =
    "a proxy denies the stream to the store service: does the mesh's policy allow this workload?";
const SERVICE_IS_FULL: &str =
    "the store service refuses a stream or a message above its bounds: its log says which";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Peer {
    Link,
    Service { has_token: bool },
}

impl Peer {
    /// Returns what the streams lead to, and the target to open them with. Fails with a message for
    /// the operator if the token is missing.
    pub fn from_settings(
        settings: &RedisConfig,
        attempt_millis: u128,
    ) -> Result<(Self, PipeTarget), SetupError> {
        let cluster = settings.cluster.clone();
        let Some(service) = &settings.service else {
            let target = PipeTarget {
                cluster,
                authority: None,
                headers: Vec::new(),
            };
            return Ok((Self::Link, target));
        };

        let mut headers = vec![(TIMEOUT_METADATA, attempt_millis.to_string())];
        if let Some(token_env) = &service.token_env {
            headers.push(("authorization", bearer("service", token_env)?));
        }

        let target = PipeTarget {
            cluster,
            authority: Some(service.authority.clone()),
            headers,
        };
        let has_token = service.token_env.is_some();
        Ok((Self::Service { has_token }, target))
    }

    pub const fn is_service(self) -> bool {
        matches!(self, Self::Service { .. })
    }

    /// The advice for a stream on which nothing has arrived.
    pub const fn silence_advice(self) -> &'static str {
        if self.is_service() {
            SERVICE_IS_SILENT
        } else {
            LINK_IS_SILENT
        }
    }

    /// The advice for a stream on which something unexpected has arrived.
    pub const fn stray_reply_advice(self) -> &'static str {
        if self.is_service() {
            NO_SERVICE
        } else {
            LINK_STRAYS
        }
    }

    /// The advice for a stream that has ended with this gRPC status, if the status names a cause.
    pub const fn refusal_advice(self, status: u32) -> Option<&'static str> {
        let Self::Service { has_token } = self else {
            return None;
        };

        Some(match status {
            status::UNAUTHENTICATED if has_token => TOKEN_IS_WRONG,
            status::UNAUTHENTICATED => TOKEN_IS_MISSING,
            status::PERMISSION_DENIED => POLICY_DENIES,
            status::RESOURCE_EXHAUSTED => SERVICE_IS_FULL,
            status::UNIMPLEMENTED => NO_SERVICE,
            _ => return None,
        })
    }
}
