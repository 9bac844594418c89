//! What comes back from a detached execution's callout.

use crate::http::grpc::response_status;
use crate::http::headers::HeaderBlock;
use crate::http::protocol::is_grpc;

/// The result of a detached execution's callout.
#[derive(Debug)]
pub enum ExecutionAnswer<'a> {
    /// The request was never sent.
    NotDispatched(NotDispatched),
    /// The response is missing or truncated.
    Unanswered,
    Answered(ExecutionResponse<'a>),
}

/// Why a detached request was never sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NotDispatched {
    /// The held request could not be read.
    Unreadable,
    /// No cluster has that name.
    UnknownCluster,
    /// The cluster has no healthy endpoint.
    Unreachable,
    /// The configuration is being removed, or another request may have taken over.
    TooLate,
}

/// A complete response.
#[derive(Debug)]
pub struct ExecutionResponse<'a> {
    pub headers: &'a HeaderBlock,
    /// `None` if the body exceeded the budget or could not be read.
    pub body: Option<Vec<u8>>,
    /// Empty if there are none, and `None` if they could not be read.
    pub trailers: Option<HeaderBlock>,
}

impl ExecutionResponse<'_> {
    pub(super) fn status(&self) -> u16 {
        self.headers
            .number(":status")
            .and_then(|status| status.try_into().ok())
            .unwrap_or(502)
    }

    pub(super) fn has_trailers(&self) -> bool {
        self.trailers
            .as_ref()
            .is_none_or(|trailers| !trailers.is_empty())
    }

    /// Whether nothing followed the headers.
    pub(super) fn is_only_a_head(&self) -> bool {
        self.body.as_ref().is_some_and(Vec::is_empty) && !self.has_trailers()
    }

    pub(super) fn grpc_status(&self) -> Option<&[u8]> {
        response_status(self.headers, self.trailers.as_ref())
    }

    /// Whether this is a gRPC response that has lost its trailers, as over HTTP/1.1.
    pub(super) fn lacks_grpc_status(&self) -> bool {
        is_grpc(self.headers) && self.grpc_status().is_none()
    }
}
