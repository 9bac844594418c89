//! What a shadow record keeps in place of a response, and how a retry's status is compared with it.

use std::fmt;
use std::rc::Rc;

use crate::encoding::digits::parse_decimal;
use crate::http::grpc::{self, Code};
use crate::record::codec::{ResponseEncoder, StoredResponse};
use crate::request::variant::Variant;
use crate::response::capture::Capture;
use crate::response::temporary::TemporaryError;

/// The HTTP status of a gRPC response, whatever has happened.
const GRPC_HTTP_STATUS: u16 = 200;

/// The stored header with the hash of the request's raw body.
pub(super) const BODY_HASH: &[u8] = b"spelling";

/// The status of a response of the service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Status {
    Http(u16),
    Grpc(Code),
}

/// What `enforce` would have kept of a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ShadowResponse {
    Nothing,
    Whole(Status),
    Tombstone(Status),
}

impl Status {
    /// The client has left before the response began. Such a mark is a status that no response
    /// has, so that its record needs no other field.
    pub const CLIENT_LEFT: Self = Self::Http(0);
    /// The route has timed out. A detached execution has other time limits, so its end is unknown.
    pub const TIMED_OUT: Self = Self::Http(1);

    pub fn from_response(capture: &Capture) -> Self {
        match capture.grpc_status().and_then(Code::from_number) {
            Some(code) => Self::Grpc(code),
            None => Self::Http(capture.verdict().status),
        }
    }

    pub fn from_record(stored: &StoredResponse<'_>) -> Self {
        let code = stored
            .trailers
            .first()
            .and_then(|(_, digits)| parse_decimal(digits))
            .and_then(|number| u32::try_from(number).ok())
            .and_then(Code::from_number);

        code.map_or(Self::Http(stored.status), Self::Grpc)
    }

    /// Whether the two are known to differ. A tombstone, and a record of version 0.5.0, have only
    /// the HTTP status of a gRPC response.
    pub fn differs_from(self, other: Self) -> bool {
        match (self, other) {
            (Self::CLIENT_LEFT | Self::TIMED_OUT, _) | (_, Self::CLIENT_LEFT | Self::TIMED_OUT) => {
                false
            }
            (Self::Http(status), Self::Grpc(_)) | (Self::Grpc(_), Self::Http(status)) => {
                status != GRPC_HTTP_STATUS
            }
            (Self::Http(_), Self::Http(_)) | (Self::Grpc(_), Self::Grpc(_)) => self != other,
        }
    }

    /// Returns `None` for a success or a redirect.
    pub const fn error(self) -> Option<TemporaryError> {
        match self {
            Self::Http(..400) | Self::Grpc(Code::Ok) => None,
            Self::Http(status) => Some(TemporaryError::Http(status)),
            Self::Grpc(code) => Some(TemporaryError::Grpc(code)),
        }
    }

    const fn http(self) -> u16 {
        match self {
            Self::Http(status) => status,
            Self::Grpc(_) => GRPC_HTTP_STATUS,
        }
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Http(status) => write!(f, "{status}"),
            Self::Grpc(code) => f.write_str(code.name()),
        }
    }
}

impl ShadowResponse {
    pub const fn status(self) -> Option<Status> {
        match self {
            Self::Nothing => None,
            Self::Whole(status) | Self::Tombstone(status) => Some(status),
        }
    }

    /// Encodes the response of a shadow record: the status, an empty body if a replay would have
    /// been possible, and as headers `body_hash` and the variant's digest, unless they are empty. A
    /// gRPC status is a trailer.
    pub fn encode(self, body_hash: &[u8], variant: &Variant) -> Rc<[u8]> {
        let headers = [(BODY_HASH, body_hash), variant.stored_line()]
            .into_iter()
            .filter(|(_, value)| !value.is_empty());

        let bytes = match self {
            Self::Whole(Status::Http(status)) => {
                ResponseEncoder::begin(status, headers, None).map(ResponseEncoder::finish)
            }
            Self::Whole(Status::Grpc(code)) => {
                let digits = code.number().to_string();
                let trailers = [(grpc::STATUS.as_bytes(), digits.as_bytes())];
                ResponseEncoder::begin(GRPC_HTTP_STATUS, headers, None)
                    .and_then(|encoder| encoder.finish_with_trailers(trailers))
            }
            Self::Tombstone(status) => ResponseEncoder::tombstone(status.http(), headers),
            Self::Nothing => None,
        };
        Rc::from(bytes.unwrap_or_default())
    }
}

pub(super) fn stored_value<'a>(stored: &StoredResponse<'a>, name: &[u8]) -> Option<&'a [u8]> {
    let line = stored.headers.iter().find(|(found, _)| *found == name);
    line.map(|(_, value)| *value)
}
