//! The filter's own answer to the request.

use std::fmt;

use idempotency::http::headers::HeaderBlock;
use idempotency::response::refusal::REFUSAL_HEADER;
use idempotency::response::reply::LocalReply;
use serde::Serialize;
use serde_json::Value;

use idempotency_grpc::Status;

/// A response that the filter generates.
#[derive(Serialize)]
pub struct Refusal {
    status: u16,
    #[serde(rename = "type")]
    kind: Option<String>,
    retry_after: Option<String>,
    pub detail: Option<String>,
    /// Only in the API's own format.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body: Option<String>,
    /// Only for a gRPC call under `protect`.
    #[serde(skip_serializing_if = "Option::is_none")]
    grpc: Option<Status>,
    /// `grpc-retry-pushback-ms`
    #[serde(skip_serializing_if = "Option::is_none")]
    pushback_ms: Option<u64>,
}

impl Refusal {
    pub fn from_reply(reply: &LocalReply) -> Self {
        let headers = HeaderBlock::parse(reply.headers.clone())
            .unwrap_or_else(|_| HeaderBlock::from_pairs([("", ""); 0]));
        let line = |name: &str| {
            headers
                .first(name)
                .map(|value| String::from_utf8_lossy(value).into_owned())
        };

        let problem: Option<Value> = serde_json::from_slice(reply.body()).ok();
        let detail = problem
            .as_ref()
            .and_then(|problem| problem.get("detail")?.as_str().map(str::to_owned));
        let grpc = Status::read(|name| headers.first(name));

        Self {
            status: reply.status,
            kind: line(REFUSAL_HEADER),
            retry_after: line("retry-after"),
            detail: detail.or_else(|| grpc.as_ref()?.message.clone()),
            body: None,
            grpc,
            pushback_ms: headers.number("grpc-retry-pushback-ms"),
        }
    }

    /// Describes `reply`, with the `detail` taken from `problem`: the same refusal as problem
    /// details. The body is included only if `reply` has a custom format.
    pub fn explained_by(reply: &LocalReply, problem: &LocalReply) -> Self {
        let body = (reply.body() != problem.body())
            .then(|| String::from_utf8_lossy(reply.body()).into_owned());
        Self {
            detail: Self::from_reply(problem).detail,
            body,
            ..Self::from_reply(reply)
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let status = self
            .grpc
            .as_ref()
            .map_or_else(|| self.status.to_string(), Status::to_string);
        match &self.kind {
            Some(kind) => write!(f, "{status} {kind}")?,
            None => write!(f, "{status}, replayed from the record")?,
        }

        if let Some(millis) = self.pushback_ms {
            write!(f, ", grpc-retry-pushback-ms: {millis}")?;
        }
        if let Some(seconds) = &self.retry_after {
            write!(f, ", Retry-After: {seconds}")?;
        }
        Ok(())
    }
}
