//! Parses `multipart/form-data` (RFC 7578) into boundary-independent fields.
//!
//! A part's head is its header lines.

use sha2::{Digest as _, Sha256};

use super::form::Fields;
use crate::encoding::hex_text::push_hex;
use crate::encoding::json_text::{push_string, push_text};
use crate::http::headers::trim_ows;
use crate::http::parameters::split_parameters;

const LINE_END: &[u8] = b"\r\n";
/// The header that names a part.
const DISPOSITION: &[u8] = b"content-disposition:";

/// Returns the fields in order, or `None` for a truncated or malformed body.
///
/// A part with only a name and text becomes a string. Any other becomes an object with its raw
/// headers and content hash.
pub(super) fn fields(body: &[u8], boundary: &[u8]) -> Option<Fields> {
    let mut fields = Fields::sized_for(body);
    each_part(body, boundary, |head, content| {
        add_part(head, content, &mut fields)
    })?;
    Some(fields)
}

/// Visits each part's head and content. `None` for a truncated or malformed body, or if `visit`
/// returns it.
pub(super) fn each_part<'a>(
    body: &'a [u8],
    boundary: &[u8],
    mut visit: impl FnMut(&'a [u8], &'a [u8]) -> Option<()>,
) -> Option<()> {
    let delimiter = [b"\r\n--", boundary].concat();
    let mut rest = body.strip_prefix(delimiter.get(LINE_END.len()..)?)?;

    // Reject a preamble or epilogue, because some services would read it.
    while !matches!(rest, b"--" | b"--\r\n") {
        let (padding, part) = split_once(rest, LINE_END)?;
        if !trim_ows(padding).1.is_empty() {
            return None;
        }

        let (part, after) = split_once(part, &delimiter)?;
        let (head, content) = split_once(part, b"\r\n\r\n")?;
        visit(head, content)?;
        rest = after;
    }
    Some(())
}

/// Splits `text` at the first `separator`.
fn split_once<'a>(text: &'a [u8], separator: &[u8]) -> Option<(&'a [u8], &'a [u8])> {
    let (first, _) = separator.split_first()?;
    let mut at = 0;
    loop {
        let rest = text.get(at..)?;
        at = at.saturating_add(rest.iter().position(|byte| byte == first)?);
        let (before, found) = text.split_at_checked(at)?;
        if let Some(after) = found.strip_prefix(separator) {
            return Some((before, after));
        }
        at = at.saturating_add(1);
    }
}

/// Adds a part to `fields`: as a string if it has only a name and text, and otherwise as an object
/// with its head and the hash of its content.
fn add_part(head: &[u8], content: &[u8], fields: &mut Fields) -> Option<()> {
    let start = fields.text.len();
    if let Some(name) = plain_name(head)
        && let Ok(value) = std::str::from_utf8(content)
    {
        push_text(std::str::from_utf8(name).ok()?, &mut fields.text);
        let name_end = fields.text.len();
        push_string(value, &mut fields.text);
        return fields.add(start, name_end);
    }

    let name = only_name(head)?;
    push_text(std::str::from_utf8(&name).ok()?, &mut fields.text);
    let name_end = fields.text.len();

    fields.text.extend_from_slice(b"{\"head\":");
    push_string(std::str::from_utf8(head).ok()?, &mut fields.text);
    fields.text.extend_from_slice(b",\"sha256\":\"");
    push_hex(&Sha256::digest(content), &mut fields.text);
    fields.text.extend_from_slice(b"\"}");
    fields.add(start, name_end)
}

/// Returns the part's name if it has exactly one.
pub(super) fn only_name(head: &[u8]) -> Option<Vec<u8>> {
    // Services disagree on which of several names applies, including `name*`.
    let mut names = head
        .split(|byte| *byte == b'\n')
        .filter(|line| is_disposition(line))
        .flat_map(|line| split_parameters(line).1)
        .filter(|(parameter, _)| parameter.starts_with(b"name"));

    let (parameter, name) = names.next()?;
    (parameter == b"name" && names.next().is_none()).then_some(name)
}

fn is_disposition(line: &[u8]) -> bool {
    line.get(..DISPOSITION.len())
        .is_some_and(|start| start.eq_ignore_ascii_case(DISPOSITION))
}

/// Returns the part's name if its headers contain only an unambiguous name.
pub(super) fn plain_name(head: &[u8]) -> Option<&[u8]> {
    const PLAIN: &[u8] = b"content-disposition: form-data; name=\"";
    let (start, rest) = head.split_at_checked(PLAIN.len())?;
    let name = rest.strip_suffix(b"\"")?;
    if !start.eq_ignore_ascii_case(PLAIN) {
        return None;
    }

    let is_ambiguous = name
        .iter()
        .any(|byte| matches!(byte, b'"' | b'\\' | b'\r' | b'\n'));
    (!is_ambiguous).then_some(name)
}

#[cfg(test)]
mod tests {
    use crate::http::headers::HeaderBlock;
    use crate::request::payload::{BodyFormat, CanonicalizeError, Selection};

    fn canonical(content_type: &str, body: impl AsRef<[u8]>) -> Result<String, CanonicalizeError> {
        let kind =
            BodyFormat::from_headers(&HeaderBlock::from_pairs([("content-type", content_type)]));
        let mut written = Vec::new();
        let read = kind.read(body.as_ref(), &Selection::All, &[])?;
        read.write(&mut |part| written.extend_from_slice(part));
        Ok(String::from_utf8(written).unwrap())
    }

    fn parts(boundary: &str, parts: &[&str]) -> Result<String, CanonicalizeError> {
        let mut body: String = parts
            .iter()
            .map(|part| format!("--{boundary}\r\n{part}\r\n"))
            .collect();
        body += &format!("--{boundary}--\r\n");
        canonical(
            &format!("multipart/form-data; boundary=\"{boundary}\""),
            body,
        )
    }

    const AMOUNT: &str = "Content-Disposition: form-data; name=\"amount\"\r\n\r\n100";
    const FILE: &str = "Content-Disposition: form-data; name=\"f\"; filename=\"a;\\\"b.pdf\"\r\n\
                        Content-Type: application/pdf\r\n\r\n%PDF\r\n-";

    #[test]
    fn a_boundary_makes_no_difference() {
        let one = parts("abc", &[AMOUNT, FILE]).unwrap();
        assert!(
            one.starts_with(
                r#"{"amount":["100"],"f":[{"head":"Content-Disposition: form-data; name=\"f\"; filename="#
            ),
            "{one}"
        );

        assert_eq!(
            parts("----q'()+_,-./:=? x", &[AMOUNT, FILE]),
            Ok(one.clone())
        );

        // Every other change does make one.
        for other in [
            &[AMOUNT][..],
            &[AMOUNT, AMOUNT, FILE],
            &[&AMOUNT.replace("100", "101"), FILE],
            &[AMOUNT, &FILE.replace("%PDF", "%PDG")],
            &[AMOUNT, &FILE.replace("b.pdf", "c.pdf")],
            &[AMOUNT, &FILE.replace("application/pdf", "text/html")],
            &[AMOUNT, &FILE.replace("name=\"f\"", "name=\"g\"")],
            &[
                &AMOUNT.replace("\r\n\r\n", "\r\nContent-Transfer-Encoding: base64\r\n\r\n"),
                FILE,
            ],
        ] {
            assert_ne!(parts("abc", other).unwrap(), one, "{other:?}");
        }
    }

    #[test]
    fn names_that_readers_understand_differently_are_compared_as_they_are_written() {
        let named = |disposition: &str| {
            parts(
                "b",
                &[&format!("Content-Disposition: {disposition}\r\n\r\n1")],
            )
        };

        // No two of these spellings have the same form.
        let forms = [
            "form-data; name=\"ab\"",
            "form-data; name=\"a\\b\"",
            "form-data; name=\" ab\"",
            "form-data; name=ab",
            "attachment; name=\"ab\"",
        ]
        .map(|disposition| named(disposition).unwrap());
        for (at, form) in forms.iter().enumerate() {
            assert!(!forms[at + 1..].contains(form), "{form}");
        }

        for disposition in [
            "form-data; name=\"ab\"; name=\"c\"",
            "form-data; name=\"ab\"; name*=UTF-8''c",
            "form-data; name=\"ab\"\r\nContent-Disposition: form-data; name=\"c\"",
            "form-data\r\nContent-Type: text/plain; name=\"ab\"",
        ] {
            assert_eq!(
                named(disposition),
                Err(CanonicalizeError::Form),
                "{disposition}"
            );
        }
    }

    #[test]
    fn a_form_of_very_many_fields_is_no_value() {
        let form =
            |count: usize| canonical("application/x-www-form-urlencoded", "a&".repeat(count));
        assert!(form(100_000).is_ok());
        assert_eq!(form(100_001), Err(CanonicalizeError::Form));
    }

    #[test]
    fn a_truncated_multipart_form_has_no_canonical_form() {
        let whole = format!("--b\r\n{AMOUNT}\r\n--b--");
        assert!(canonical("multipart/form-data; boundary=b", &whole).is_ok());

        for end in 0..whole.len() {
            assert!(
                canonical("multipart/form-data; boundary=b", &whole[..end]).is_err(),
                "{end}"
            );
        }

        assert!(
            canonical(
                "multipart/form-data; boundary=b",
                whole.replace("--b\r", "--bc\r")
            )
            .is_err()
        );

        // Nothing may stand behind the last boundary, or before the first.
        for more in [
            format!("{whole}\r\nx"),
            format!("{whole}x"),
            format!("x\r\n{whole}"),
        ] {
            assert!(canonical("multipart/form-data; boundary=b", more).is_err());
        }

        assert_eq!(
            canonical("multipart/form-data", &whole),
            Err(CanonicalizeError::BodyFormat)
        );
        assert!(canonical("multipart/form-data; boundary=", &whole).is_err());
    }

    #[test]
    fn a_form_has_the_values_of_each_name_in_order() {
        let form = |body: &str| canonical("application/x-www-form-urlencoded; charset=UTF-8", body);
        assert_eq!(
            form("b=1&a=2&b=3&&c"),
            Ok(r#"{"a":["2"],"b":["1","3"],"c":[""]}"#.to_owned())
        );
        assert_eq!(form("a=x+y%2B%C3%A4&b=1"), form("b=1&a=x%20y%2b%c3%a4"));
        assert_ne!(form("a=1&a=2"), form("a=2&a=1"));
        assert_eq!(form(""), Ok("{}".to_owned()));

        // Whose quantity is it?
        let items = "item[][sku]=a&item[][sku]=b&item[][quantity]=1";
        assert_ne!(
            form(items),
            form("item[][sku]=a&item[][quantity]=1&item[][sku]=b")
        );
        assert_eq!(form("a[0]=1&a[1]=2"), form("a[1]=2&a[0]=1"));

        for body in ["a=%", "a=%z0", "a=%1", "%FF=1"] {
            assert_eq!(form(body), Err(CanonicalizeError::Form), "{body}");
        }
    }

    #[test]
    fn the_headers_say_what_a_body_is() {
        let kind = |lines: &[(&str, &str)]| {
            BodyFormat::from_headers(&HeaderBlock::from_pairs(lines.iter().copied()))
        };
        let of = |line: &str| kind(&[("content-type", line)]);

        for line in [
            "application/json",
            "Application/JSON ; Charset=\"UTF-8\"",
            "application/cloudevents+json;x",
            "a/b+JSON",
        ] {
            assert_eq!(of(line), BodyFormat::Json, "{line}");
        }

        for line in [
            "",
            "text/plain",
            "application/json, text/plain",
            "json",
            "application/jsonp",
        ] {
            assert_eq!(of(line), BodyFormat::Other, "{line}");
        }
        assert_eq!(kind(&[]), BodyFormat::Other);

        let json = ("content-type", "application/json");
        assert_eq!(
            kind(&[json, ("content-encoding", "gzip")]),
            BodyFormat::Encoded
        );
        assert_eq!(of("application/json;charset=latin1"), BodyFormat::Encoded);
        assert_eq!(
            kind(&[json, ("content-encoding", "identity")]),
            BodyFormat::Json
        );

        assert_eq!(
            of("multipart/form-data; boundary=\"a;b\""),
            BodyFormat::Multipart(b"a;b".to_vec())
        );
        assert_eq!(
            of("multipart/form-data; a=b; Boundary=x-1"),
            BodyFormat::Multipart(b"x-1".to_vec())
        );
    }
}
