//! Encodes commands for HTTP gateways to Redis, and converts their replies to RESP.
//!
//! A command in each dialect:
//!
//! - Webdis: words with `/` between them, all percent-encoded, `.raw` at the end. The answer: RESP;
//!   integers within arrays come as text
//! - Upstash: `POST /pipeline`, a JSON array that holds the command. The answer: `resp2`: RESP,
//!   perhaps within an array; `base64`: JSON with `result` or `error`
//! - Upstash, a command whose last word is not UTF-8: `POST /word/word/…`, that word as the body.
//!   The answer: the same

use std::borrow::Cow;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};

use super::resp::{Value, decode, push_bulk, push_length};
use crate::config::Dialect;
use crate::config::json::Json;

/// A callout's request, without its authority and credentials.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Encoded {
    pub path: String,
    /// Headers beside the pseudo-headers.
    pub headers: &'static [(&'static str, &'static str)],
    pub body: Vec<u8>,
}

/// Whether a gateway's response with this HTTP status can carry a command's reply.
#[must_use]
pub const fn reads(dialect: Dialect, status: u16) -> bool {
    match dialect {
        Dialect::Webdis => status == 200,
        // 400: a command that Redis refused.
        Dialect::UpstashResp2 | Dialect::UpstashBase64 => matches!(status, 200 | 400),
    }
}

/// Encodes a command as a callout.
#[must_use]
pub fn encode(dialect: Dialect, argv: &[Cow<'_, [u8]>]) -> Encoded {
    match dialect {
        Dialect::Webdis => encode_for_webdis(argv),
        Dialect::UpstashResp2 => encode_for_upstash(argv, &[("upstash-response-format", "resp2")]),
        Dialect::UpstashBase64 => encode_for_upstash(argv, &[("upstash-encoding", "base64")]),
    }
}

/// Converts a gateway's reply to RESP. Returns `None` unless it holds exactly one value.
#[must_use]
pub fn answer(dialect: Dialect, answer: &[u8]) -> Option<Cow<'_, [u8]>> {
    let value = match dialect {
        Dialect::UpstashBase64 => Cow::Owned(json_to_resp(answer)?),
        Dialect::Webdis => Cow::Borrowed(answer),
        Dialect::UpstashResp2 => Cow::Borrowed(unwrap_pipeline(answer).unwrap_or(answer)),
    };

    let is_one_value = decode(&value).is_ok_and(|(_, rest)| rest.is_empty());
    is_one_value.then_some(value)
}

fn encode_for_webdis(argv: &[Cow<'_, [u8]>]) -> Encoded {
    let mut line = String::new();
    for word in argv {
        push_segment(&mut line, word);
    }

    let mut body = Vec::new();
    body.extend_from_slice(line.trim_start_matches('/').as_bytes());
    body.extend_from_slice(b".raw");

    Encoded {
        path: "/".to_owned(),
        headers: &[],
        body,
    }
}

/// Encodes a command as a JSON pipeline, or in the path if its last word is binary.
///
/// The `headers` deliberately have no `content-type`, so that serverless-redis-http refuses every
/// claim. Otherwise it would accept claims but no responses, which need a command in the path, and
/// each request would run again after its lease.
fn encode_for_upstash(
    argv: &[Cow<'_, [u8]>],
    headers: &'static [(&'static str, &'static str)],
) -> Encoded {
    let mut path = String::new();
    let mut body = Vec::new();

    // JSON can't carry binary data.
    if let Some((last, words)) = argv.split_last()
        && std::str::from_utf8(last).is_err()
    {
        for word in words {
            push_segment(&mut path, word);
        }
        body.extend_from_slice(last);
    } else {
        path.push_str("/pipeline");
        push_json(&mut body, argv);
    }

    Encoded {
        path,
        headers,
        body,
    }
}

fn push_segment(path: &mut String, word: &[u8]) {
    path.push('/');
    // Escape dots too: Webdis reads the suffix after the last one as the reply format.
    path.extend(percent_encode(word, NON_ALPHANUMERIC));
}

fn push_json(out: &mut Vec<u8>, argv: &[Cow<'_, [u8]>]) {
    let words: Vec<&str> = argv
        .iter()
        .filter_map(|word| std::str::from_utf8(word).ok())
        .collect();
    out.extend(serde_json::to_vec(&[words]).unwrap_or_default());
}

/// Unwraps a pipeline's one-element array. Scripts return arrays or errors, so a one-word reply is
/// not mistaken for a wrapper.
fn unwrap_pipeline(answer: &[u8]) -> Option<&[u8]> {
    let framed = answer.strip_prefix(b"*1\r\n")?;
    let (value, rest) = decode(framed).ok()?;
    (matches!(value, Value::Array(_) | Value::Error(_)) && rest.is_empty()).then_some(framed)
}

/// Converts a JSON result or error to RESP.
fn json_to_resp(answer: &[u8]) -> Option<Vec<u8>> {
    let json = Json::parse(answer).ok()?;
    let result = if let Json::List(items) = &json {
        let [item] = items.as_slice() else {
            return None;
        };
        item
    } else {
        &json
    };

    let mut out = Vec::new();
    push_result(&mut out, result)?;
    Some(out)
}

/// Appends the RESP form of an object that holds one `result` or `error`. Returns `None` for any
/// other JSON.
fn push_result(out: &mut Vec<u8>, item: &Json) -> Option<()> {
    let Json::Object(members) = item else {
        return None;
    };
    let [(name, value)] = members.as_slice() else {
        return None;
    };

    match (name.as_str(), value) {
        ("error", Json::Text(text)) => {
            out.push(b'-');
            // An error is one line.
            out.extend(text.bytes().filter(|byte| !matches!(byte, b'\r' | b'\n')));
            out.extend_from_slice(b"\r\n");
            Some(())
        }
        ("result", Json::List(values)) => {
            push_length(out, b'*', values.len());
            values.iter().try_for_each(|value| push_value(out, value))
        }
        ("result", value) => push_value(out, value),
        _ => None,
    }
}

fn push_value(out: &mut Vec<u8>, value: &Json) -> Option<()> {
    match value {
        Json::Text(text) => push_bulk(out, &from_base64(text.as_bytes())?),
        Json::Integer(number) => out.extend_from_slice(format!(":{number}\r\n").as_bytes()),
        Json::Null => out.extend_from_slice(b"$-1\r\n"),
        Json::Bool(_) | Json::Float(_) | Json::List(_) | Json::Object(_) => return None,
    }
    Some(())
}

/// Decodes padded base64 (RFC 4648 section 4).
fn from_base64(text: &[u8]) -> Option<Vec<u8>> {
    BASE64_STANDARD.decode(text).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use Dialect::{UpstashBase64, UpstashResp2, Webdis};

    fn argv<'a>(words: &[&'a [u8]]) -> Vec<Cow<'a, [u8]>> {
        words.iter().map(|word| Cow::Borrowed(*word)).collect()
    }

    /// No byte of a word can end it, begin a query or choose a format.
    #[test]
    fn webdis_gets_one_command_with_every_byte_that_means_something_encoded() {
        let encoded = encode(
            Webdis,
            &argv(&[b"EVALSHA", b"a/b.c?d#e%f+g:h i\r\n\x00\x80", b""]),
        );
        assert_eq!(
            String::from_utf8(encoded.body).unwrap(),
            "EVALSHA/a%2Fb%2Ec%3Fd%23e%25f%2Bg%3Ah%20i%0D%0A%00%80/.raw"
        );
        assert!(answer(Webdis, b"*2\r\n$7\r\nclaimed\r\n$1\r\n1\r\n").is_some());
        assert!(answer(Webdis, b"-NOSCRIPT\r\n").is_some());
        for broken in [
            &b""[..],
            b"*2\r\n$7\r\nclaimed\r\n",
            b":1\r\n:1\r\n",
            b"{\"EVALSHA\":[]}",
        ] {
            assert_eq!(answer(Webdis, broken), None, "{}", broken.escape_ascii());
        }
    }

    #[test]
    fn upstash_gets_text_as_a_pipeline_and_bytes_as_a_body() {
        let encoded = encode(
            UpstashResp2,
            &argv(&[b"EVAL", "return \"\\\n\u{1}\u{e9}\"".as_bytes()]),
        );
        assert_eq!(encoded.path, "/pipeline");
        assert_eq!(
            String::from_utf8(encoded.body).unwrap(),
            "[[\"EVAL\",\"return \\\"\\\\\\n\\u0001\u{e9}\\\"\"]]"
        );
        let encoded = encode(UpstashBase64, &argv(&[b"SET", b"a:b", b"\xff\x00"]));
        assert_eq!(
            (encoded.path.as_str(), &*encoded.body),
            ("/SET/a%3Ab", &b"\xff\x00"[..])
        );
        assert_eq!(encoded.headers, [("upstash-encoding", "base64")]);
    }

    #[test]
    fn resp2_is_read_with_and_without_a_frame() {
        let one = &b"*1\r\n$7\r\napplied\r\n"[..];
        let framed = [&b"*1\r\n"[..], one].concat();
        assert_eq!(answer(UpstashResp2, one).as_deref(), Some(one));
        assert_eq!(answer(UpstashResp2, &framed).as_deref(), Some(one));
        assert_eq!(
            answer(UpstashResp2, b"*1\r\n-ERR\r\n").as_deref(),
            Some(&b"-ERR\r\n"[..])
        );
        for broken in [&b""[..], &framed[..framed.len() - 1], b"*1\r\n"] {
            assert_eq!(
                answer(UpstashResp2, broken),
                None,
                "{}",
                broken.escape_ascii()
            );
        }
    }

    #[test]
    #[rustfmt::skip]
    fn a_json_result_becomes_a_value() {
        let read = |text: &str| {
            answer(UpstashBase64, text.as_bytes()).map(|value| value.escape_ascii().to_string())
        };
        for (text, value) in [
            ("[{\"result\":[\"Y2xhaW1lZA==\",1,null]}]", "*3\\r\\n$7\\r\\nclaimed\\r\\n:1\\r\\n$-1\\r\\n"),
            ("{\"error\":\"NOSCRIPT no\\r\\n+OK\"}", "-NOSCRIPT no+OK\\r\\n"),
            ("{\"result\":\"/+8=\"}", "$2\\r\\n\\xff\\xef\\r\\n"),
        ] {
            assert_eq!(read(text).as_deref(), Some(value), "{text}");
        }
        for broken in [
            "",
            "[]",
            "[{}]",
            "[1]",
            "[{\"result\":\"a\"}]",
            "[{\"result\":[[1]]}]",
            "[{\"result\":1,\"error\":\"x\"}]",
            "[{\"result\":1},{\"result\":1}]",
            "<html>",
        ] {
            assert_eq!(read(broken), None, "{broken}");
        }
    }

    #[test]
    fn base64_is_that_of_its_rfc() {
        for (text, bytes) in [
            ("", &b""[..]),
            ("Zg==", b"f"),
            ("Zm8=", b"fo"),
            ("Zm9v", b"foo"),
            ("Zm9vYg==", b"foob"),
            ("AP/+", b"\x00\xff\xfe"),
        ] {
            assert_eq!(
                from_base64(text.as_bytes()).as_deref(),
                Some(bytes),
                "{text}"
            );
        }
        for text in ["Z", "Zg", "Zg=", "Z===", "====", "Zg==Zg==", "Zm9_", "Zm 9"] {
            assert_eq!(from_base64(text.as_bytes()), None, "{text}");
        }
    }
}
