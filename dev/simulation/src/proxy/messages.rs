//! The requests and responses that a test sends and receives.

use std::collections::BTreeMap;

use idempotency::http::grpc::STATUS;
use idempotency::http::headers::HeaderBlock;

#[derive(Debug, Clone, Default)]
pub struct Request {
    pub(super) lines: Vec<(String, Vec<u8>)>,
    pub(super) body: Vec<u8>,
    /// Serialized values by slash-separated path.
    pub(super) attributes: BTreeMap<String, Vec<u8>>,
    /// The state handed over by the pass before an internal redirect.
    pub(super) offered: Option<Vec<u8>>,
    was_grpc_web: bool,
}

impl Request {
    /// Builds alice's `POST /pay`, which is routed to the cluster `service`. Without a body, it
    /// ends at the headers.
    pub fn post(key: &str, body: impl AsRef<[u8]>) -> Self {
        let lines = [
            (":method", "POST"),
            (":authority", "api.test"),
            (":path", "/pay"),
            ("idempotency-key", key),
            ("x-account-id", "alice"),
        ];
        Self {
            lines: lines
                .map(|(name, value)| (name.to_owned(), value.into()))
                .into(),
            body: body.as_ref().to_vec(),
            attributes: [("xds/cluster_name".to_owned(), b"service".to_vec())].into(),
            offered: None,
            was_grpc_web: false,
        }
    }

    /// Builds alice's unary gRPC call of `/pay` with this message.
    pub fn grpc(key: &str, message: impl AsRef<[u8]>) -> Self {
        Self::post(key, grpc_frame(message))
            .and("content-type", "application/grpc")
            .and("te", "trailers")
    }

    /// Envoy's `grpc_web` filter has made this gRPC call, so a local reply to it keeps its body.
    pub fn through_grpc_web(self) -> Self {
        Self {
            was_grpc_web: true,
            ..self
        }
    }

    /// Whether Envoy took it for a gRPC call before any filter ran.
    pub(super) fn is_grpc(&self) -> bool {
        let is_grpc =
            |kind: &[u8]| kind == b"application/grpc" || kind.starts_with(b"application/grpc+");
        !self.was_grpc_web
            && self
                .lines
                .iter()
                .any(|(name, value)| name == "content-type" && is_grpc(value))
    }

    /// Sets a header, replacing existing values.
    pub fn with(self, name: &str, value: impl AsRef<[u8]>) -> Self {
        self.without(name).and(name, value)
    }

    /// Appends a header.
    pub fn and(mut self, name: &str, value: impl AsRef<[u8]>) -> Self {
        self.lines.push((name.to_owned(), value.as_ref().to_vec()));
        self
    }

    pub fn without(mut self, name: &str) -> Self {
        self.lines.retain(|(found, _)| found != name);
        self
    }

    /// Sets a serialized attribute at a slash-separated path.
    pub fn attribute(mut self, path: &str, value: impl AsRef<[u8]>) -> Self {
        self.attributes
            .insert(path.to_owned(), value.as_ref().to_vec());
        self
    }
}

/// An answer to a callout.
#[derive(Debug, Clone)]
pub struct Answer {
    pub lines: HeaderBlock,
    pub body: Vec<u8>,
    pub trailers: HeaderBlock,
}

impl Answer {
    pub fn new(lines: &[(&str, &str)], body: impl AsRef<[u8]>) -> Self {
        Self {
            lines: block(lines),
            body: body.as_ref().to_vec(),
            trailers: block(&[]),
        }
    }

    pub fn with_trailers(self, lines: &[(&str, &str)]) -> Self {
        Self {
            trailers: block(lines),
            ..self
        }
    }
}

/// A request as the upstream received it, or a response as the client did.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// 0 for a request.
    pub status: u16,
    pub lines: HeaderBlock,
    pub body: Vec<u8>,
    pub trailers: Option<HeaderBlock>,
    pub is_whole: bool,
}

impl Message {
    pub fn line(&self, name: &str) -> Option<&str> {
        self.lines
            .first(name)
            .map(|value| std::str::from_utf8(value).expect("text"))
    }

    pub fn trailer(&self, name: &str) -> Option<&str> {
        self.trailers
            .as_ref()?
            .first(name)
            .map(|value| std::str::from_utf8(value).expect("text"))
    }

    /// The `grpc-status` of the trailers, or of a head that is the whole response.
    pub fn grpc_status(&self) -> Option<u32> {
        let is_trailers_only = self.is_whole && self.body.is_empty() && self.trailers.is_none();
        let status = if is_trailers_only {
            self.line(STATUS)
        } else {
            self.trailer(STATUS)
        };
        status.map(|status| status.parse().expect("a number"))
    }
}

/// Puts gRPC's prefix in front of an uncompressed message.
pub fn grpc_frame(message: impl AsRef<[u8]>) -> Vec<u8> {
    let message = message.as_ref();
    [
        &[0],
        u32::try_from(message.len())
            .unwrap()
            .to_be_bytes()
            .as_slice(),
        message,
    ]
    .concat()
}

/// A piece of a stream that reaches the filter.
pub(super) enum Piece<'a> {
    Head(HeaderBlock),
    Body(&'a [u8]),
    /// Trailers end the message.
    Trailers(HeaderBlock),
}

pub(super) fn block(lines: &[(&str, &str)]) -> HeaderBlock {
    HeaderBlock::from_pairs(lines.iter().copied())
}
