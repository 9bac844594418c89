//! Decides whether every HTTP hop of Envoy accepts a request, over HTTP/1.1 and over HTTP/2.
//!
//! Envoy's codecs disagree about malformed requests, and its filters may write what no codec would
//! accept. A request that the execution listener refuses has an unknown outcome. Over HTTP/2, it
//! can also close the connection that other requests share.

use super::headers::HeaderBlock;
use super::protocol::is_token;

/// Envoy's default of 60 KiB, less room for the headers that a hop adds.
const MAX_HEAD_BYTES: usize = 56 * 1024;
/// Stays below 1,000 lines with the headers that a hop adds, well within what an execution
/// listener accepts.
const MAX_HEADER_LINES: usize = 950;

/// Whether the headers are well-formed by RFC 9110 and RFC 9113 section 8.2, and within the limits
/// of every execution listener.
#[must_use]
pub fn is_portable(headers: &HeaderBlock) -> bool {
    let mut head_bytes = 0_usize;

    for (name, value) in headers.iter() {
        let is_valid = match name {
            b":authority" => is_authority(value),
            b":path" => is_origin_form(value),
            b":method" | b":scheme" => is_token(value),
            _ => is_token(name) && is_field_value(value),
        };
        if !is_valid {
            return false;
        }

        head_bytes = head_bytes
            .saturating_add(name.len())
            .saturating_add(value.len());
    }

    head_bytes <= MAX_HEAD_BYTES
        && headers.len() <= MAX_HEADER_LINES
        && headers.first(":authority").is_some()
}

fn is_authority(value: &[u8]) -> bool {
    !value.is_empty()
        && value
            .iter()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-._~:[]".contains(byte))
}

fn is_origin_form(path: &[u8]) -> bool {
    path.starts_with(b"/")
        && path
            .iter()
            .all(|byte| byte.is_ascii_graphic() && *byte != b'#')
}

fn is_field_value(value: &[u8]) -> bool {
    let has_control = value
        .iter()
        .any(|byte| byte.is_ascii_control() && *byte != b'\t');

    !has_control && value.trim_ascii().len() == value.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A plain request in which this line replaces the one of its name.
    fn with_line(name: &str, value: &str) -> HeaderBlock {
        let plain = [
            (":method", "POST"),
            (":scheme", "https"),
            (":authority", "shop.test"),
            (":path", "/pay"),
        ];
        let others = plain.into_iter().filter(|(other, _)| *other != name);

        HeaderBlock::from_pairs(others.chain([(name, value)]))
    }

    #[test]
    fn an_ordinary_request_is_portable() {
        let large = "x".repeat(50_000);

        for (name, value) in [
            (":authority", "[::1]:8080"),
            (":authority", "Shop_1.test."),
            (":path", "/pay?to=%C3%A9&list[]={1}|\"2\""),
            (":method", "M-SEARCH"),
            ("x_note", "caf\u{e9}\tau lait"),
            ("x-empty", ""),
            ("cookie", large.as_str()),
        ] {
            assert!(is_portable(&with_line(name, value)), "{name}");
        }
    }

    #[test]
    fn a_request_with_too_many_lines_is_not_portable() {
        for (count, expected) in [(MAX_HEADER_LINES, true), (MAX_HEADER_LINES + 1, false)] {
            let others = std::iter::repeat_n(("x-note", "1"), count - 1);
            let headers = HeaderBlock::from_pairs(others.chain([(":authority", "shop.test")]));

            assert_eq!(is_portable(&headers), expected, "{count}");
        }
    }

    #[test]
    fn a_request_that_some_codec_refuses_is_not_portable() {
        let too_large = "x".repeat(MAX_HEAD_BYTES);

        for (name, value) in [
            (":authority", ""),
            (":authority", "user@shop.test"),
            (":authority", "shop test"),
            (":path", "/caf\u{e9}"),
            (":path", "/a b"),
            (":path", "/pay#part"),
            (":path", "*"),
            (":method", "PO ST"),
            (":protocol", "websocket"),
            ("x note", "1"),
            ("x-note", " padded"),
            ("x-note", "padded\t"),
            ("x-note", "a\u{7f}b"),
            ("cookie", too_large.as_str()),
        ] {
            assert!(!is_portable(&with_line(name, value)), "{name}: {value:.20}");
        }

        assert!(!is_portable(&HeaderBlock::from_pairs([
            (":method", "POST"),
            (":path", "/pay")
        ])));
    }
}
