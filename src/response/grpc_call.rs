//! What the answer to a gRPC call depends on.

use crate::http::grpc::STATUS;
use crate::http::headers::HeaderBlock;
use crate::http::protocol::{is_grpc, is_grpc_web};

pub const GRPC_STATUS: &[u8] = STATUS.as_bytes();
pub const GRPC_MESSAGE: &[u8] = b"grpc-message";
pub const GRPC_DETAILS: &[u8] = b"grpc-status-details-bin";

/// The bytes of `grpc-accept-encoding` that are retained. Clients send a few short names.
const MAX_ENCODINGS_BYTES: usize = 256;

#[derive(Debug)]
pub struct GrpcCall {
    is_web: bool,
    /// The names in `grpc-accept-encoding`, each followed by a comma.
    encodings: Vec<u8>,
}

impl GrpcCall {
    /// Reads the protocol and the accepted encodings from a request's headers. Returns `None` if
    /// the request is neither gRPC nor gRPC-Web.
    pub fn from_headers(headers: &HeaderBlock) -> Option<Self> {
        if !is_grpc(headers) {
            return None;
        }

        let mut encodings = Vec::new();
        for name in headers.lines("grpc-accept-encoding").flat_map(names_in) {
            if encodings.len() + name.len() < MAX_ENCODINGS_BYTES {
                encodings.extend_from_slice(name);
                encodings.push(b',');
            }
        }

        Some(Self {
            is_web: is_grpc_web(headers),
            encodings,
        })
    }

    /// The `content-type` of an answer that the filter makes.
    pub const fn content_type(&self) -> &'static [u8] {
        if self.is_web {
            b"application/grpc-web+proto"
        } else {
            b"application/grpc"
        }
    }

    /// Whether the client can read messages in this `grpc-encoding`.
    pub fn accepts(&self, encoding: &[u8]) -> bool {
        let encoding = encoding.trim_ascii();
        encoding.eq_ignore_ascii_case(b"identity")
            || names_in(&self.encodings).any(|name| name.eq_ignore_ascii_case(encoding))
    }
}

fn names_in(list: &[u8]) -> impl Iterator<Item = &[u8]> {
    list.split(|byte| *byte == b',')
        .map(<[u8]>::trim_ascii)
        .filter(|name| !name.is_empty())
}
