//! What HTTP says about a request's method, and the protocols that run on top of a request.

use crate::http::headers::{HeaderBlock, trim_ows};

/// Methods that change nothing (RFC 9110 section 9.2.1).
pub const SAFE_METHODS: [&str; 4] = ["GET", "HEAD", "OPTIONS", "TRACE"];

/// The unsafe methods whose requests mostly have no key.
pub const KEYED_METHODS: [&str; 2] = ["DELETE", "PUT"];

/// Whether a method is safe by definition (RFC 9110 section 9.2.1); methods compare with case
/// (section 9.1).
#[must_use]
pub fn is_safe(method: &[u8]) -> bool {
    SAFE_METHODS.iter().any(|safe| safe.as_bytes() == method)
}

/// Whether the text can be a method or a header name (RFC 9110 section 5.6.2).
pub(crate) fn is_token(text: &[u8]) -> bool {
    !text.is_empty()
        && text
            .iter()
            .all(|byte| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(byte))
}

/// Whether a request asks for a tunnel or another protocol: CONNECT, extended CONNECT (RFC 8441
/// section 4), or Upgrade (RFC 9110 section 7.8), which counts only if Connection names it.
pub(crate) fn is_upgrade(headers: &HeaderBlock) -> bool {
    let names_upgrade = |line: &[u8]| {
        line.split(|byte| *byte == b',')
            .any(|token| trim_ows(token).1.eq_ignore_ascii_case(b"upgrade"))
    };

    headers.first(":method") == Some(b"CONNECT")
        || headers.first(":protocol").is_some()
        || (headers.first("upgrade").is_some() && headers.lines("connection").any(names_upgrade))
}

/// Whether a request is gRPC or gRPC-Web: `application/grpc`, `application/grpc+…` or
/// `application/grpc-web…`.
pub(crate) fn is_grpc(headers: &HeaderBlock) -> bool {
    grpc_suffix(headers).is_some_and(|rest| {
        matches!(trim_ows(rest).1, [] | [b';', ..]) || rest.starts_with(b"+") || is_web(rest)
    })
}

/// Whether a request is gRPC-Web, whose status is in the response's body.
pub(crate) fn is_grpc_web(headers: &HeaderBlock) -> bool {
    grpc_suffix(headers).is_some_and(is_web)
}

/// What follows `application/grpc` in the content-type.
fn grpc_suffix(headers: &HeaderBlock) -> Option<&[u8]> {
    const GRPC: &[u8] = b"application/grpc";
    let (_, line) = trim_ows(headers.first("content-type")?);
    let (prefix, rest) = line.split_at_checked(GRPC.len())?;
    prefix.eq_ignore_ascii_case(GRPC).then_some(rest)
}

fn is_web(suffix: &[u8]) -> bool {
    suffix
        .get(..4)
        .is_some_and(|web| web.eq_ignore_ascii_case(b"-web"))
}
