//! Steps that most scenarios repeat, each as one call.

use idempotency::http::grpc::STATUS;
use idempotency::worker::host::StreamId;

use super::{Proxy, grpc_frame};
use crate::reference::ReferenceStore;

impl Proxy {
    /// Describes a request's state: `held`, `forwarded`, a refusal's status and type, or a
    /// response's status and body.
    pub fn outcome(&self, id: StreamId) -> String {
        let Some(response) = self.received.get(&id) else {
            return if self.executions.contains(&id) {
                "forwarded"
            } else {
                "held"
            }
            .to_owned();
        };
        let status = response.status;
        if let Some(kind) = response.line("x-idempotency-refusal") {
            return format!("{status} {kind}");
        }
        let source = if response.line("idempotent-replayed") == Some("true") {
            "replayed "
        } else {
            ""
        };
        format!(
            "{source}{status} {}",
            String::from_utf8_lossy(&response.body)
        )
        .trim_end()
        .to_owned()
    }

    /// Sends a request with the key `k` and returns its outcome.
    pub fn retry(&mut self, body: &str) -> String {
        let id = self.post("k", body);
        self.outcome(id)
    }

    /// Sends a request with the key `k`, and lets `store` answer its claim.
    pub fn claim_from(&mut self, store: &mut ReferenceStore, body: &str) -> StreamId {
        let id = self.post("k", body);
        self.answer_from(store);
        id
    }

    /// Lets `store` answer every operation that waits.
    pub fn serve_from(&mut self, store: &mut ReferenceStore) {
        while self
            .requests
            .as_ref()
            .is_some_and(|requests| !requests.is_empty())
        {
            self.answer_from(store);
        }
    }

    /// The upstream answers with a head, a body unless that is empty, and trailers.
    pub fn respond_with_trailers(
        &mut self,
        id: StreamId,
        status: u16,
        lines: &[(&str, &str)],
        body: impl AsRef<[u8]>,
        trailers: &[(&str, &str)],
    ) {
        self.response_head(id, status, lines, false);
        if !body.as_ref().is_empty() {
            self.response_body(id, body, false);
        }
        self.response_trailers(id, trailers);
    }

    /// The upstream answers a gRPC call with one message and the status OK.
    pub fn respond_grpc(&mut self, id: StreamId, message: impl AsRef<[u8]>) {
        let (lines, trailers) = ([("content-type", "application/grpc")], [(STATUS, "0")]);
        self.respond_with_trailers(id, 200, &lines, grpc_frame(message), &trailers);
    }

    /// The upstream answers a gRPC call with one head that has this status and these lines.
    pub fn respond_trailers_only(&mut self, id: StreamId, code: u32, lines: &[(&str, &str)]) {
        let code = code.to_string();
        let own = [
            ("content-type", "application/grpc"),
            (STATUS, code.as_str()),
        ];
        self.response_head(id, 200, &[&own, lines].concat(), true);
    }

    /// A first request with the key `k` and the body `b` is executed, with this response.
    pub fn execute(&mut self, status: u16, body: &str) -> StreamId {
        let id = self.post("k", "b");
        self.respond(id, status, body);
        id
    }
}
