//! Recognises an error with which the service asks for a retry. If its rule replays that error, the
//! retry never runs.

use super::grpc_status::PUSHBACK;
use crate::config::{Rule, StatusRules};
use crate::encoding::digits::parse_decimal;
use crate::http::grpc::Code;
use crate::http::headers::HeaderBlock;

/// The headers with which a service tells the SDKs of OpenAI and Stripe to retry.
const SHOULD_RETRY: [&str; 2] = ["x-should-retry", "stripe-should-retry"];

/// The status of an error that asks for a retry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TemporaryError {
    Http(u16),
    Grpc(Code),
}

impl TemporaryError {
    /// Returns `None` for a success, and for a code that gRPC doesn't define.
    pub(super) fn from_grpc_code(code: u32) -> Option<Self> {
        let code = Code::from_number(code)?;
        (code != Code::Ok).then_some(Self::Grpc(code))
    }

    /// Says which setting of `rule` would let the retry run.
    pub fn advice(self, rule: &Rule) -> String {
        let name = &rule.name;
        match self {
            Self::Http(status) => format!(
                "rule {name}, status {status}. If such a request has no effect, {}",
                how_to_release(status, &rule.statuses)
            ),
            Self::Grpc(code) => format!(
                "rule {name}, status {}. If such a call has no effect, {}",
                code.name(),
                how_to_release_call(code, rule)
            ),
        }
    }
}

/// Names the settings that release `status`, and what writing the first list costs.
fn how_to_release(status: u16, statuses: &StatusRules) -> String {
    let lists = statuses.lists_that_release(&[status]);
    if statuses.is_release_written {
        return format!("set {lists}");
    }

    format!(
        "let your service send the header of not_processed with it. Or set {lists}, \
         but then even a prompt 503 or 408 of your service blocks its key"
    )
}

/// The same for the status of a gRPC call.
fn how_to_release_call(code: Code, rule: &Rule) -> String {
    let released = rule.grpc_calls.iter().flat_map(|calls| &calls.release);
    let mut names: Vec<&str> = released.map(|listed| listed.name()).collect();
    names.push(code.name());

    format!(
        "set grpc_release_statuses: [{}]. If you have set grpc_replay_statuses, remove it there",
        names.join(", ")
    )
}

/// Whether this is the head of a client error that asks for a retry.
pub(super) fn asks_for_retry(status: u16, headers: &HeaderBlock) -> bool {
    if !matches!(status, 400..500) {
        return false;
    }

    headers.first("retry-after").is_some()
        || SHOULD_RETRY
            .iter()
            .any(|name| headers.first(name) == Some(b"true"))
}

/// Whether the end of a gRPC response asks for a retry. A negative pushback forbids one.
pub(super) fn has_pushback(fields: &HeaderBlock) -> bool {
    fields.first(PUSHBACK).and_then(parse_decimal).is_some()
}
