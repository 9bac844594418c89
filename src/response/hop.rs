//! Recognises from its head a response that another hop, a proxy further upstream, has made.

use super::grpc_status::code_of;
use super::intermediary::may_be_encoded_error;
use super::request_checksums::{REFUSED_REQUEST_HEADER, RequestChecksums, SentTarget};
use crate::config::RefusalClass;
use crate::http::grpc::Code;
use crate::http::header_names::REFUSAL_HEADER;
use crate::http::headers::HeaderBlock;
use crate::http::protocol::is_grpc;
use crate::request::key::IdempotencyKey;
use crate::request::variant::Variant;

/// Identifies the refused key.
pub const REFUSED_KEY_HEADER: &str = "x-idempotency-refused-key";

/// The request that a response belongs to.
#[derive(Clone, Copy)]
pub(crate) struct SentRequest<'a> {
    pub key: &'a IdempotencyKey,
    /// `None` after an internal redirect.
    pub checksums: Option<&'a RequestChecksums>,
    pub target: Option<SentTarget<'a>>,
    pub variant: &'a Variant,
}

impl SentRequest<'_> {
    /// Whether a response that the service has made passes on what a filter has answered to a
    /// request of the service's own: a refusal, or the 503 of a pause or a failed wait.
    pub(super) fn is_passing_on_refusal(self, headers: &HeaderBlock) -> bool {
        // That 503 looks the same when a second filter on the way sends it for this very request.
        headers.first(REFUSAL_HEADER).is_some()
            || (headers.first(REFUSED_REQUEST_HEADER).is_some() && !self.is_refused_by(headers))
    }

    /// Whether the headers of a refusal prove that it is about this request, and not about one that
    /// the service has sent.
    fn is_refused_by(self, refusal: &HeaderBlock) -> bool {
        // A filter may refuse a request before it has found the key.
        let has_same_key = refusal
            .first(REFUSED_KEY_HEADER)
            .is_none_or(|refused| refused == self.key.digits().as_str().as_bytes());

        has_same_key
            && self
                .checksums
                .is_some_and(|checksums| checksums.match_refusal(refusal, self.target))
    }
}

/// What another hop has answered in the service's place.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HopReply {
    /// Its filter has refused this request for now, and has forwarded nothing.
    TemporaryRefusal,
    /// Its filter has refused this request, because an execution may have taken effect.
    RefusalAfterFailure,
    /// Any other refusal of this request. Its status decides the outcome.
    OtherRefusal,
    /// Perhaps an error of Envoy, whose `content-encoding` hides whether the request may have run.
    EncodedError,
}

impl HopReply {
    /// Classifies a head. `end` says that it is the whole response, as a gRPC refusal always is.
    pub(super) fn from_head(
        headers: &HeaderBlock,
        status: u16,
        end: bool,
        request: SentRequest<'_>,
    ) -> Option<Self> {
        if may_be_encoded_error(headers, status) {
            return Some(Self::EncodedError);
        }

        let kind = headers.first(REFUSAL_HEADER);
        let is_marked = kind.is_some() || headers.first(REFUSED_REQUEST_HEADER).is_some();
        if !is_marked || !request.is_refused_by(headers) {
            return None;
        }

        let is_grpc_error = end
            && status == 200
            && is_grpc(headers)
            && code_of(headers).is_some_and(|code| code != Code::Ok.number());
        let Some(kind) = kind else {
            // The 503 of a pause or a failed wait. After a route's retries, Envoy's text in it no
            // longer proves that nothing was sent.
            return (status == 503 || is_grpc_error).then_some(Self::TemporaryRefusal);
        };

        // Only `response-not-kept` can have the status of a success.
        let is_refusal = status >= 400 || is_grpc_error || kind == b"response-not-kept";
        is_refusal.then(|| Self::from_kind(kind))
    }

    /// Classifies a value of [`REFUSAL_HEADER`].
    pub(super) fn from_kind(kind: &[u8]) -> Self {
        match RefusalClass::from_kind(kind) {
            Some(RefusalClass::InFlight | RefusalClass::Unavailable) => Self::TemporaryRefusal,
            Some(RefusalClass::MayHaveRun) => Self::RefusalAfterFailure,
            None if kind == b"unreadable" => Self::EncodedError,
            Some(_) | None => Self::OtherRefusal,
        }
    }

    pub(super) fn is_refusal(self) -> bool {
        self != Self::EncodedError
    }
}
