//! The headers with which a detached request is sent.

use crate::exchange::target::Target;
use crate::http::header_names::{
    ATTEMPT_HEADER, NOT_EXECUTED, ORIGINAL_DST_HEADER, PROTECTION_HEADER, ROUTE_HEADER,
    ROUTE_ID_HEADER, is_listed,
};
use crate::http::headers::HeaderBlock;
use crate::http::protocol::is_grpc;
use crate::response::replay::HopByHop;

/// Returns the headers for the callout, or `None` if they lack `:path` or are not UTF-8.
///
/// Drops hop-by-hop headers (RFC 9110 section 7.6.1) except `te: trailers`, which gRPC requires.
/// The callout sets `content-length` if there is a body; otherwise the client's is kept. `attempt`
/// is set from the second attempt on.
#[must_use]
pub fn execution_lines<'a>(
    headers: &'a HeaderBlock,
    target: &'a Target,
    attempt: Option<&'a str>,
    protected: bool,
    has_body: bool,
) -> Option<Vec<(&'a str, &'a str)>> {
    headers.first(":path")?;

    let hop_by_hop = HopByHop::from_headers(headers);
    let is_grpc = is_grpc(headers);
    let mut lines = Vec::with_capacity(headers.len());
    for (name, value) in headers.iter() {
        let is_empty_length = name == b"content-length" && !has_body;
        let is_not_executed = is_listed(&NOT_EXECUTED, name) && !is_empty_length;
        // The execution listener may remove or set these headers. A direct callout passes none.
        let is_for_listener = matches!(target, Target::Cluster(_))
            && is_listed(&[ORIGINAL_DST_HEADER, ROUTE_ID_HEADER], name);
        let is_te_trailers = name == b"te" && value.eq_ignore_ascii_case(b"trailers");
        let is_hop_by_hop = hop_by_hop.has(name) && !is_te_trailers;
        // The service would give up when the client does. `execute_timeout` is the deadline.
        let is_deadline = name == b"grpc-timeout" && is_grpc;
        if is_hop_by_hop || is_deadline || is_for_listener || is_not_executed {
            continue;
        }

        let name = std::str::from_utf8(name).ok()?;
        let value = std::str::from_utf8(value).ok()?;
        lines.push((name, value));
    }

    if let Some(attempt) = attempt {
        lines.push((ATTEMPT_HEADER, attempt));
    }
    if let Target::Listener {
        route: Some(route), ..
    } = target
    {
        lines.push((ROUTE_HEADER, route));
    }
    if !protected {
        lines.push((PROTECTION_HEADER, "none"));
    }

    Some(lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    static LISTENER: Target = Target::Listener {
        cluster: None,
        route: None,
        has_route_id: false,
    };

    #[test]
    fn a_detached_request_loses_hop_by_hop_and_router_headers() {
        let sent = |headers: &[(&str, &str)], attempt: u32, protected, has_body| {
            let attempt = (attempt > 1).then(|| attempt.to_string());
            let pseudo = [
                (":method", "POST"),
                (":path", "/pay"),
                (":authority", "a.example"),
            ];
            let block = HeaderBlock::from_pairs(pseudo.iter().chain(headers).copied());
            let lines = execution_lines(&block, &LISTENER, attempt.as_deref(), protected, has_body)
                .unwrap();
            lines
                .into_iter()
                .skip(pseudo.len())
                .map(|(name, value)| format!("{name}={value}"))
                .collect::<Vec<_>>()
                .join(" ")
        };
        // The first attempt of a protected request with a body.
        let sent_first = |headers: &[(&str, &str)]| sent(headers, 1, true, true);

        let plain = [("idempotency-key", "k"), ("x", "1"), ("y", ""), ("x", "2")];
        assert_eq!(sent_first(&plain), "idempotency-key=k x=1 y= x=2");

        for steering in [
            ("x-envoy-retry-on", "5xx"),
            ("x-envoy-max-retries", "3"),
            ("x-envoy-upstream-rq-timeout-ms", "1"),
            ("x-envoy-hedge-on-per-try-timeout", "true"),
            ("x-envoy-original-url", "/forged"),
            ("x-idempotency-attempt", "9"),
            ("idempotency-protection", "none"),
            ("content-length", "8"),
            ("transfer-encoding", "chunked"),
            ("te", "gzip"),
            ("upgrade", "h2c"),
        ] {
            assert_eq!(sent_first(&[steering, ("x", "1")]), "x=1", "{steering:?}");
        }

        // A header that `connection` names ends here too.
        assert_eq!(
            sent_first(&[("connection", "close, X"), ("x", "1"), ("y", "1")]),
            "y=1"
        );

        // Only a gRPC call loses its `grpc-timeout`.
        let call = [
            ("content-type", "application/grpc"),
            ("grpc-timeout", "1S"),
            ("te", "trailers"),
        ];
        assert_eq!(
            sent_first(&call),
            "content-type=application/grpc te=trailers"
        );
        assert_eq!(sent_first(&call[1..]), "grpc-timeout=1S te=trailers");

        // Without a body, the client's length is kept.
        assert_eq!(
            sent(&[("content-length", "0")], 1, true, false),
            "content-length=0"
        );

        assert_eq!(
            sent(&[], 2, false, true),
            "x-idempotency-attempt=2 idempotency-protection=none"
        );

        let forwarded = [
            ("x-forwarded-for", "192.0.2.1"),
            ("x-envoy-external-address", "192.0.2.1"),
        ];
        assert_eq!(
            sent_first(&forwarded),
            "x-forwarded-for=192.0.2.1 x-envoy-external-address=192.0.2.1"
        );
    }

    #[test]
    fn headers_without_pseudo_headers_or_with_invalid_utf8_are_not_sent() {
        assert!(
            execution_lines(
                &HeaderBlock::from_pairs([("x", "1")]),
                &LISTENER,
                None,
                true,
                true
            )
            .is_none()
        );
        let lines: [(&[u8], &[u8]); 2] = [(b":path", b"/"), (b"x", b"caf\xe9")];
        let block = HeaderBlock::parse(crate::http::headers::serialize_pairs(&lines)).unwrap();
        assert!(execution_lines(&block, &LISTENER, None, true, true).is_none());
    }
}
