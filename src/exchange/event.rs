//! The events that an exchange handles.

use std::rc::Rc;

use super::{ExecutionAnswer, Handover, Warning};
use crate::config::Rule;
use crate::http::headers::{HeaderBlock, RequestHead};
use crate::record::Owner;
use crate::response::outcome::{ClosingFacts, ResponseFacts};
use crate::store::{ClaimReply, StoreError, WriteReply};

/// An input to an exchange.
#[derive(Debug)]
pub enum Event<'a> {
    /// The head of a request that `rule` covers arrived.
    RequestHead {
        rule: Rc<Rule>,
        head: &'a RequestHead<'a>,
        /// Whether this ends the request.
        end: bool,
        /// 16 random bytes, for this claim alone.
        owner: Owner,
    },
    /// The route names an unknown rule.
    RouteMisconfigured,
    /// The host could not return the head or a part of the body of a covered request.
    RequestUnreadable,
    /// The next pass of an internal redirect began and inherited the claim.
    Adopted(Box<Handover>),
    /// New request body bytes arrived.
    RequestBody {
        /// The bytes, if [`super::EventInterest`] requests them.
        chunk: &'a [u8],
        /// How many bytes arrived.
        arrived: usize,
        /// Whether this ends the request.
        end: bool,
    },
    /// Trailers ended the request.
    RequestTrailers {
        /// All of the body, where [`super::Body::Whole`] is needed.
        body: &'a [u8],
    },
    /// A body reader provided the whole body, which ends the request.
    RequestCopied {
        body: Vec<u8>,
        /// How many of its bytes no [`Self::RequestBody`] has announced.
        arrived: usize,
        has_trailers: bool,
    },
    /// No body reader can provide the body, for this reason.
    ReaderUnavailable(Warning),
    /// Envoy has passed on the head of a resumed request, and its body is not the one that the
    /// reader copied.
    RequestAltered,
    /// The store answered the operation that is pending.
    StoreAnswered(StoreAnswer),
    /// Response headers arrived from the service or Envoy.
    ResponseHead {
        facts: ResponseFacts<'a>,
        /// `None` if the host could not return the headers.
        headers: Option<&'a HeaderBlock>,
        /// Whether this ends the response.
        end: bool,
    },
    /// New response body bytes arrived.
    ResponseBody {
        chunk: &'a [u8],
        /// The number of bytes omitted from `chunk` as unneeded or unreadable.
        skipped: usize,
        /// Whether this ends the response.
        end: bool,
    },
    /// The detached execution ended.
    Executed(ExecutionAnswer<'a>),
    /// Trailers ended the response.
    ResponseTrailers {
        /// `None` if the host could not return them.
        trailers: Option<&'a HeaderBlock>,
        /// `upstream.request_attempt_count`, if it matters and was not read with the head.
        attempts: Option<u64>,
    },
    Ticked,
    /// The stream is gone.
    StreamClosed(ClosingFacts<'a>),
}

/// The store's reply to a pending operation.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum StoreAnswer {
    Claim(Result<ClaimReply, StoreError>),
    Renew(Result<WriteReply, StoreError>),
    /// The reply to the claim's final write.
    End(Result<WriteReply, StoreError>),
}

impl Event<'_> {
    /// The rule of the exchange that begins with this event.
    pub(super) fn rule(&self) -> Option<&Rule> {
        if let Self::RequestHead { rule, .. } = self {
            Some(rule)
        } else if let Self::Adopted(handover) = self {
            Some(handover.rule())
        } else {
            None
        }
    }
}
