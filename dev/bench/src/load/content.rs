//! The bodies of requests.

use testkit::grpc;

/// The kind of request body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Content {
    Text,
    /// The message of a unary call.
    Grpc,
    /// Repeats `item` to fill the body, replacing each `#` with a number.
    Items {
        media_type: &'static str,
        begin: &'static str,
        item: &'static str,
        end: &'static str,
    },
}

impl Content {
    pub(super) const fn media_type(self) -> &'static str {
        match self {
            Self::Text => "text/plain",
            Self::Grpc => grpc::CONTENT_TYPE,
            Self::Items { media_type, .. } => media_type,
        }
    }

    /// Builds a body of at most `size` bytes.
    pub(super) fn body(self, size: usize) -> Vec<u8> {
        let (begin, item, end) = match self {
            Self::Text => return vec![b'x'; size],
            Self::Grpc => return grpc::frame(vec![b'x'; size.saturating_sub(grpc::PREFIX)]),
            Self::Items {
                begin, item, end, ..
            } => (begin, item, end),
        };
        let mut body = begin.to_owned();
        let mut random = fastrand::Rng::with_seed(7);
        while body.len() + 2 * item.len() < size {
            for part in item.split_inclusive('#') {
                body += part.trim_end_matches('#');
                if part.ends_with('#') {
                    body += &random.u16(..).to_string();
                }
            }
        }
        (body + end).into_bytes()
    }
}
