//! Recognises the error of another Envoy between this one and the service, which may have lost a
//! request that ran.
//!
//! That Envoy is the intermediary. A request is lost if it timed out or was reset there after it
//! may have reached the service.

use std::borrow::Cow;

use miniz_oxide::inflate::decompress_to_vec_with_limit;

use super::code_details::{EARLY_RESET, NEVER_PROCESSED, TIMEOUTS};
use crate::http::headers::HeaderBlock;

/// The number of body bytes that identify an intermediary's reply. An error page may have its
/// styles before Envoy's text.
pub const MAX_ERROR_PREFIX_BYTES: usize = 16 * 1024;

pub(super) const ENVOY_RESET_TEXT: &[u8] =
    b"upstream connect error or disconnect/reset before headers";
/// [`ENVOY_RESET_TEXT`] before and after its slash, which JSON and HTML may escape.
const ENVOY_RESET_HALVES: (&[u8], &[u8]) = (
    b"upstream connect error or disconnect",
    b"reset before headers",
);
/// The slash and its escapes.
const SLASHES: [&[u8]; 7] = [
    b"/", b"\\/", b"\\u002f", b"\\u002F", b"&#47;", b"&#x2f;", b"&#x2F;",
];
/// The first bytes of gzip without optional fields, as Envoy writes it, and the length of that
/// header (RFC 1952 section 2.3).
const GZIP_MAGIC: &[u8] = b"\x1f\x8b\x08\x00";
const GZIP_HEADER_BYTES: usize = 10;
const ENVOY_RESET_REASON: &[u8] = b". reset reason: ";
pub(super) const ENVOY_TIMEOUT_TEXTS: [&[u8]; 4] = [
    b"upstream request timeout",
    b"stream timeout",
    b"upstream max stream duration reached",
    b"downstream duration timeout",
];
/// The reset reasons of [`NEVER_PROCESSED`] as an error's text spells them, and a connection
/// failure that names no side.
const ENVOY_NEVER_PROCESSED: [&[u8]; 6] = [
    b"local connection failure",
    b"remote connection failure",
    b"connection timeout",
    b"connection failure",
    b"overflow",
    b"remote refused stream reset",
];

/// Whether a body holds an upstream Envoy's error for a request which may have run.
pub(super) fn is_intermediary_failure(body: &[u8]) -> bool {
    let prefix = body.get(..MAX_ERROR_PREFIX_BYTES).unwrap_or(body);
    reports_loss(&inflate_if_gzip(prefix, MAX_ERROR_PREFIX_BYTES))
}

/// Inflates up to `max_bytes` of a gzip body. Any other body is returned unchanged.
pub(super) fn inflate_if_gzip(body: &[u8], max_bytes: usize) -> Cow<'_, [u8]> {
    if !body.starts_with(GZIP_MAGIC) {
        return body.into();
    }

    let deflated = body.get(GZIP_HEADER_BYTES..).unwrap_or_default();
    // A stream that is cut off or too long still yields its beginning.
    decompress_to_vec_with_limit(deflated, max_bytes)
        .unwrap_or_else(|error| error.output)
        .into()
}

/// Whether a text reports a timeout, a retried reset, or a reset for a reason that proves nothing
/// (`source/common/router/router.cc`).
///
/// `local_reply_config` can put Envoy's message or its response code details anywhere in a text of
/// any format.
fn reports_loss(text: &[u8]) -> bool {
    (0..text.len())
        .filter_map(|at| text.split_at_checked(at))
        .any(|(before, rest)| starts_loss_report(before, rest))
}

/// Whether a report of a lost request begins at `rest`, which follows the text `before`.
fn starts_loss_report(before: &[u8], rest: &[u8]) -> bool {
    let (before_slash, after_slash) = ENVOY_RESET_HALVES;
    if let Some(rest) = rest.strip_prefix(before_slash) {
        let rest = SLASHES
            .iter()
            .find_map(|slash| rest.strip_prefix(*slash)?.strip_prefix(after_slash));
        // "retried and the latest reset reason: …" says nothing about the attempts before.
        return !rest.is_some_and(proves_no_processing);
    }

    if let Some(reason) = rest.strip_prefix(EARLY_RESET) {
        return !NEVER_PROCESSED
            .iter()
            .any(|known| starts_with_word(reason, known));
    }

    // A service's own "upstream timeout" is not Envoy's "stream timeout".
    if ends_within_word(before) {
        return false;
    }
    ENVOY_TIMEOUT_TEXTS
        .iter()
        .any(|known| rest.starts_with(known))
        || TIMEOUTS.iter().any(|known| starts_with_word(rest, known))
}

const fn is_word_byte(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || *byte == b'_'
}

fn starts_with_word(text: &[u8], word: &[u8]) -> bool {
    text.strip_prefix(word)
        .is_some_and(|after| !after.first().is_some_and(is_word_byte))
}

/// Whether the text ends with a letter or digit that is not part of a JSON escape.
const fn ends_within_word(text: &[u8]) -> bool {
    match text {
        [] | [.., b'\\', _] | [.., b'\\', b'u', _, _, _, _] => false,
        [.., last] => is_word_byte(last),
    }
}

/// Whether a body is an Envoy router error that proves the request was not processed.
pub(super) fn is_never_processed(body: &[u8]) -> bool {
    body == b"no healthy upstream"
        || body
            .strip_prefix(ENVOY_RESET_TEXT)
            .is_some_and(proves_no_processing)
}

/// Whether a text that reports no lost request has one of Envoy's other errors anywhere. Those are
/// about a request that it has never sent.
pub(super) fn mentions_unsent_request(text: &[u8]) -> bool {
    let errors: [&[u8]; 4] = [
        b"no healthy upstream",
        b"no_healthy_upstream",
        ENVOY_RESET_HALVES.0,
        EARLY_RESET,
    ];
    errors.iter().any(|error| contains(text, error))
}

pub(super) fn contains(text: &[u8], part: &[u8]) -> bool {
    text.windows(part.len()).any(|window| window == part)
}

/// Whether `rest`, the text after `ENVOY_RESET_TEXT`, names a reset reason which means that the
/// upstream never processed the request.
fn proves_no_processing(rest: &[u8]) -> bool {
    let Some(reason) = rest.strip_prefix(ENVOY_RESET_REASON) else {
        return false;
    };
    ENVOY_NEVER_PROCESSED.iter().any(|known| {
        // Another word would make it another reason.
        reason
            .strip_prefix(*known)
            .is_some_and(|after| !after.trim_ascii_start().first().is_some_and(is_word_byte))
    })
}

/// Whether the headers could belong to another Envoy's local reply.
#[must_use]
pub fn may_be_intermediary(server: Option<&[u8]>, content_type: Option<&[u8]>) -> bool {
    is_envoy(server) && content_type.is_some_and(|value| value.starts_with(b"text/plain"))
}

/// Whether a response could be another Envoy's error for a lost request, in any format. Then only
/// the whole body, or its first [`MAX_ERROR_PREFIX_BYTES`], shows that it is not.
#[must_use]
pub fn may_report_loss(status: u16, server: Option<&[u8]>) -> bool {
    matches!(status, 408 | 503 | 504) && is_envoy(server)
}

pub(super) fn is_envoy(server: Option<&[u8]>) -> bool {
    // A mesh's proxies call themselves "istio-envoy".
    server.is_some_and(|value| value.ends_with(b"envoy"))
}

/// Whether a router has marked these lines as an upstream's, under any `header_prefix`.
#[must_use]
pub fn has_service_time(headers: &HeaderBlock) -> bool {
    headers.iter().any(|(name, _)| is_service_time(name))
}

fn is_service_time(name: &[u8]) -> bool {
    name.ends_with(b"-upstream-service-time")
}

/// Whether the Envoy that has added `server` had the response from an upstream of its own.
///
/// Its router adds the service time before that header. Later routers overwrite the time where it
/// stands, or append it to a reply that has none.
pub(super) fn is_passed_on_by_envoy(headers: &HeaderBlock) -> bool {
    headers
        .iter()
        .take_while(|(name, _)| *name != b"server")
        .any(|(name, _)| is_service_time(name))
}

/// Whether the headers suggest an Envoy error with an encoded body, such as gzip.
pub(super) fn may_be_encoded_error(headers: &HeaderBlock, status: u16) -> bool {
    let first = |name| headers.first(name);
    may_report_loss(status, first("server"))
        && first("content-encoding").is_some_and(|encoding| encoding != b"identity")
        && may_be_intermediary(first("server"), first("content-type"))
}

/// Whether `body` is the beginning of one of Envoy's error texts, so that more bytes may complete
/// it.
#[must_use]
pub fn may_become_intermediary(body: &[u8]) -> bool {
    std::iter::once(&ENVOY_RESET_TEXT)
        .chain(&ENVOY_TIMEOUT_TEXTS)
        .any(|text| text.starts_with(body))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[rustfmt::skip]
    fn a_proxys_report_is_found_within_any_other_text() {
        let reset = "upstream connect error or disconnect/reset before headers. reset reason:";
        for (report, is_lost) in [
            (format!("{reset} connection termination").as_str(), true),
            (&format!("{reset} overflow of another kind"), true),
            (&format!("{reset} overflow, then {reset} remote reset"), true),
            (&format!("{reset} overflow"), false),
            (&format!("{reset} remote connection failure, transport failure reason: TLS error"), false),
            ("upstream_reset_before_response_started{connection_termination}", true),
            ("upstream_reset_before_response_started{remote_connection_failure|delayed_connect_error}", false),
            ("stream timeout", true),
            ("stream_idle_timeout", true),
            ("upstream timeout", false),
            ("response_timeout_ms is too low", false),
            ("no healthy upstream", false),
        ] {
            for wrapper in [
                "{\"message\":\"@\"}",
                "<p> @ </p>",
                "\"Sorry.\\n@\\n\"",
                "\\u0022@\\u0022",
            ] {
                for slash in SLASHES.map(|slash| std::str::from_utf8(slash).unwrap()) {
                    let body = wrapper.replace('@', &report.replace('/', slash));
                    assert_eq!(is_intermediary_failure(body.as_bytes()), is_lost, "{body}");
                }
            }
        }
    }

    #[test]
    fn only_the_beginning_of_a_body_is_searched_or_inflated() {
        let gzip = |text: &str| {
            [
                GZIP_MAGIC,
                &[0; 6],
                &miniz_oxide::deflate::compress_to_vec(text.as_bytes(), 6),
                &[0; 8],
            ]
            .concat()
        };
        let report = "stream timeout";
        for (before, is_found) in [
            (0, true),
            (MAX_ERROR_PREFIX_BYTES - report.len(), true),
            (MAX_ERROR_PREFIX_BYTES, false),
        ] {
            let body = [&" ".repeat(before), report, &" ".repeat(100_000)].concat();
            assert_eq!(
                is_intermediary_failure(body.as_bytes()),
                is_found,
                "{before}"
            );
            assert_eq!(is_intermediary_failure(&gzip(&body)), is_found, "{before}");
        }
        assert!(!is_intermediary_failure(GZIP_MAGIC) && !is_intermediary_failure(&gzip("busy")));
    }

    #[test]
    fn a_prefix_of_a_proxys_error_text_may_still_become_that_error() {
        for body in [
            "",
            "upstream",
            "upstream connect error or disconnect/reset before headers",
            "stream time",
        ] {
            assert!(may_become_intermediary(body.as_bytes()), "{body}");
        }
        for body in ["busy", "upstream is busy", "upstream request timeout!"] {
            assert!(!may_become_intermediary(body.as_bytes()), "{body}");
        }
        let may_be = |server: &str, kind: &str| {
            may_be_intermediary(Some(server.as_bytes()), Some(kind.as_bytes()))
        };
        assert!(
            may_be("envoy", "text/plain") && may_be("istio-envoy", "text/plain; charset=utf-8")
        );
        assert!(!may_be("nginx", "text/plain") && !may_be("envoy", "application/json"));
        assert!(!may_be_intermediary(None, None));
    }
}
