//! String settings: their validation, error messages and JSON Schema patterns.

use super::json::{Json, got};
use super::problem::Problems;
use super::value::{Items, Value, ValueKind, list};
use crate::http::path::unescape;
use crate::http::protocol::{SAFE_METHODS, is_token};

/// The format of a string setting.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Text {
    /// A name that may appear in filter state, metadata and table names.
    Name,
    /// The name of an Envoy cluster.
    Cluster,
    /// The `:authority` of callouts.
    Authority,
    /// The prefix of every key in Redis.
    KeyPrefix,
    /// A string without control characters, with minimum and maximum byte length.
    Printable(usize, usize),
    /// A method that this filter can protect, converted to upper case.
    Method,
    /// A path without its query, normalized when parsed.
    Path,
    /// A header name other than these, converted to lower case.
    Header(Refused),
    /// Like `Header`, but preserves case.
    HeaderAsWritten(Refused),
    /// The name of a cookie (RFC 6265 section 4.1.1).
    Cookie,
    /// A header's value in ASCII.
    HeaderValue,
    /// A `content-type` (RFC 9110 section 8.3.1).
    MediaType,
    /// Prefix of the problem types' URIs. It appears between `<` and `>` in a `Link` header (RFC
    /// 8288 section 3).
    ProblemTypeBase,
}

/// Forbidden headers: groups of name lists, each group with its error hint. A trailing `*` matches
/// any suffix.
pub(crate) type Refused = &'static [(&'static [&'static [&'static str]], &'static str)];

/// Constraints for a list of distinct header names, which may be empty.
pub(crate) const fn headers(of: Text) -> Items<String> {
    list(of, 0, "a list of header names")
}

impl Value for String {
    type Allowed = Text;

    fn read(json: &Json, text: &Text, path: &str, problems: &mut Problems) -> Option<Self> {
        let expected = match json.text().map(|value| text.parse(value)) {
            Some(Ok(value)) => return Some(value),
            Some(Err(expected)) => expected,
            None if matches!(json, Json::Bool(_) | Json::Integer(_) | Json::Float(_)) => text
                .expected_because(
                    "put it in quotes, in YAML also a number or a word such as no or off",
                ),
            None => text.expected(),
        };

        problems.refuse(path, got(json, &expected));
        None
    }

    fn expected(text: &Text) -> String {
        text.expected()
    }

    fn kind(text: &Text) -> ValueKind {
        let refused = match text {
            Text::Header(refused) | Text::HeaderAsWritten(refused) => refused
                .iter()
                .flat_map(|(lists, _)| lists.concat())
                .collect(),
            Text::Method => SAFE_METHODS.into_iter().chain(["CONNECT"]).collect(),
            Text::Name
            | Text::Cluster
            | Text::Authority
            | Text::KeyPrefix
            | Text::Printable(..)
            | Text::Path
            | Text::Cookie
            | Text::HeaderValue
            | Text::MediaType
            | Text::ProblemTypeBase => Vec::new(),
        };

        ValueKind::Text {
            pattern: text.pattern(),
            allowed: text.expected(),
            refused,
        }
    }
}

impl Text {
    fn expected(self) -> String {
        let expected = match self {
            Self::Name => "1 to 64 letters, digits, \"_\", \".\" or \"-\"",
            Self::Cluster => "the name of an Envoy cluster: 1 to 255 visible ASCII characters",
            Self::Authority => "1 to 255 visible ASCII characters",
            Self::KeyPrefix => "0 to 64 visible ASCII characters without \"{\" and \"}\"",
            Self::Printable(min, max) => {
                return format!("a string of {min} to {max} bytes without control characters");
            }
            Self::Method => "an HTTP method such as \"POST\"",
            Self::Path => "a path such as \"/api/\"",
            Self::Header(_) | Self::HeaderAsWritten(_) => "a header name such as \"x-account-id\"",
            Self::Cookie => "the name of a cookie, such as \"sessionid\"",
            Self::HeaderValue => "1 to 256 visible ASCII characters, with spaces only between them",
            Self::MediaType => {
                "a media type such as \"application/json\", in at most 256 ASCII characters"
            }
            Self::ProblemTypeBase => {
                "an absolute http or https URI or a URN, which ends with \"/\" or \"#\" and has no spaces or quotes"
            }
        };
        expected.to_owned()
    }

    /// Returns a regex that is valid in ECMA-262, Rust and Python.
    fn pattern(self) -> String {
        let pattern = match self {
            Self::Name => "^[A-Za-z0-9_.-]{1,64}$",
            Self::Cluster | Self::Authority => "^[!-~]{1,255}$",
            Self::KeyPrefix => "^[!-z|~]{0,64}$",
            Self::Printable(min, max) => {
                return format!(r"^[^\u0000-\u001f\u007f-\u009f]{{{min},{max}}}$");
            }
            Self::Method => "^[!#$%&'*+.^_`|~0-9A-Za-z-]{1,64}$",
            Self::Path => r#"^/[!"$->@-~]*$"#,
            Self::Header(_) | Self::HeaderAsWritten(_) => "^[!#$%&'+.^_`|~0-9A-Za-z-]{1,256}$",
            Self::Cookie => "^[!#-+.-:<>-~-]{1,256}$",
            Self::HeaderValue => "^[!-~]([ -~]{0,254}[!-~])?$",
            Self::MediaType => {
                "^[!#$%&'*+.^_`|~0-9A-Za-z-]+/[!#$%&'*+.^_`|~0-9A-Za-z-]+( *;([ -~]*[!-~])?)?$"
            }
            Self::ProblemTypeBase => {
                r"^(https?://[!$-&(-.0-;=@-Z\[\]_a-z~][!$-&(-;=?-Z\[\]_a-z~]{0,503}[/#]|urn:[!$-&(-9;=?-Z\[\]_a-z~][!$-&(-;=?-Z\[\]_a-z~]{0,505}[/#])$"
            }
        };
        pattern.to_owned()
    }

    /// Validates and normalizes a text. The error describes the expected format.
    fn parse(self, text: &str) -> Result<String, String> {
        let length = text.len();
        let is_visible = is_visible(text);

        let is_valid = match self {
            Self::Name => is_name(text),
            Self::Cluster | Self::Authority => (1..=255).contains(&length) && is_visible,
            Self::KeyPrefix => {
                if text.contains(['{', '}']) {
                    return Err(self.expected_because(
                        "a hash tag puts every key into one slot of a Redis Cluster",
                    ));
                }
                length <= 64 && is_visible
            }
            Self::Printable(min, max) => {
                (min..=max).contains(&length) && !text.chars().any(char::is_control)
            }
            Self::Method => return self.parse_method(text),
            Self::Path => return self.parse_path(text),
            Self::Header(refused) => {
                return self
                    .parse_header(text, refused)
                    .map(|name| name.to_ascii_lowercase());
            }
            Self::HeaderAsWritten(refused) => return self.parse_header(text, refused),
            Self::Cookie => is_cookie_name(text),
            Self::HeaderValue => is_header_value(text),
            Self::MediaType => is_header_value(text) && is_media_type(text),
            Self::ProblemTypeBase => is_problem_type_base(text),
        };

        if is_valid {
            Ok(text.to_owned())
        } else {
            Err(self.expected())
        }
    }

    /// Describes the expected format, followed by the reason why a text doesn't have it.
    fn expected_because(self, reason: &str) -> String {
        format!("{}: {reason}", self.expected())
    }

    /// Validates a path, and normalizes its escapes as those of a request's path are.
    fn parse_path(self, text: &str) -> Result<String, String> {
        if !text.starts_with('/') {
            return Err(self.expected_because("it must begin with \"/\""));
        }
        if text.contains(['?', '#']) {
            return Err(self.expected_because("the query is no part of it"));
        }
        if !is_visible(text) {
            return Err(self.expected_because(
                "it is compared as sent, write other characters percent-encoded",
            ));
        }

        Ok(String::from_utf8(unescape(text.as_bytes(), true)).unwrap_or_default())
    }

    fn parse_method(self, text: &str) -> Result<String, String> {
        let upper = text.to_ascii_uppercase();
        if !is_token(text.as_bytes()) || text.len() > 64 {
            return Err(self.expected());
        }
        if SAFE_METHODS.contains(&upper.as_str()) {
            return Err(
                self.expected_because("a safe method passes untouched and can't be covered")
            );
        }
        if upper == "CONNECT" {
            return Err(self.expected_because("a tunnel passes untouched and can't be covered"));
        }

        Ok(upper)
    }

    /// Validates a header name, and checks that it is on none of the `refused` lists.
    fn parse_header(self, text: &str, refused: Refused) -> Result<String, String> {
        if text.starts_with(':') {
            return Err(self.expected_because("a pseudo header is not one"));
        }
        // A `*` would be a legal character and match nothing.
        if text.contains('*') {
            return Err(
                self.expected_because("every header is named in full, there are no wildcards")
            );
        }
        if !is_token(text.as_bytes()) || text.len() > 256 {
            return Err(self.expected());
        }

        let name = text.to_ascii_lowercase();
        let matches_name = |listed: &&str| match listed.strip_suffix('*') {
            Some(prefix) => name.starts_with(prefix),
            None => name == *listed,
        };
        for (lists, expected) in refused {
            if lists.iter().copied().flatten().any(matches_name) {
                return Err((*expected).to_owned());
            }
        }

        Ok(text.to_owned())
    }
}

/// A case-insensitive pattern for a name, in which `*` matches any suffix.
#[must_use]
pub fn in_any_case(name: &str) -> String {
    let pattern = |c: char| match c {
        '*' => ".*".to_owned(),
        c if c.is_ascii_alphabetic() => {
            format!("[{}{}]", c.to_ascii_uppercase(), c.to_ascii_lowercase())
        }
        c => c.to_string(),
    };
    name.chars().map(pattern).collect()
}

/// Whether the text is all printable ASCII, without spaces.
fn is_visible(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_graphic())
}

fn is_header_value(text: &str) -> bool {
    (1..=256).contains(&text.len())
        && text.trim() == text
        && text.bytes().all(|byte| matches!(byte, b' '..=b'~'))
}

fn is_media_type(text: &str) -> bool {
    let essence = text.split(';').next().unwrap_or_default().trim_end();
    essence
        .split_once('/')
        .is_some_and(|(kind, subtype)| is_token(kind.as_bytes()) && is_token(subtype.as_bytes()))
}

fn is_name(text: &str) -> bool {
    (1..=64).contains(&text.len())
        && text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte))
}

/// Whether a browser takes the text as a cookie's name. That is more than RFC 6265's tokens, and
/// frameworks use it, as in `koa:sess`.
fn is_cookie_name(text: &str) -> bool {
    (1..=256).contains(&text.len())
        && text
            .bytes()
            .all(|byte| byte.is_ascii_graphic() && !b"\",;=".contains(&byte))
}

/// Whether the text is an HTTP URL or a URN to which a name can be appended, and is safe in a
/// `Link` header.
fn is_problem_type_base(text: &str) -> bool {
    let rest = text
        .strip_prefix("https://")
        .or_else(|| text.strip_prefix("http://"));
    let is_url = rest.is_some_and(|rest| rest.len() > 1 && !rest.starts_with(['/', '?', '#']));
    let is_urn = text
        .strip_prefix("urn:")
        .is_some_and(|rest| rest.len() > 1 && !rest.starts_with(':'));

    let has_inner_hash = text.strip_suffix('#').unwrap_or(text).contains('#');
    let can_take_name = text.ends_with(['/', '#']) && !has_inner_hash;
    let is_safe_in_link = text
        .bytes()
        .all(|byte| byte.is_ascii_graphic() && !b"\"'<>\\^`{|}".contains(&byte));

    (is_url || is_urn) && can_take_name && is_safe_in_link && text.len() <= 512
}

#[cfg(test)]
mod tests {
    use super::super::value::tests::read;
    use super::*;

    fn parse(kind: Text, text: &str) -> Result<String, String> {
        read(Json::Text(text.to_owned()), &kind)
    }

    #[test]
    fn visible_text_is_counted_with_its_ends() {
        let longest = "~".repeat(255);
        assert_eq!(parse(Text::Authority, &longest), Ok(longest));
        for text in ["", &"a".repeat(256), "a b", "é", "a\n"] {
            assert!(parse(Text::Authority, text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_path_is_kept_in_its_plainest_spelling() {
        for (text, kept) in [
            ("/users/%40me", "/users/@me"),
            ("/%2570ay/100%25", "/pay/100%"),
            ("/a%2Fb%5C%3F%23%20", "/a%2Fb%5C%3F%23%20"),
            ("/caf%C3%A9", "/caf%C3%A9"),
        ] {
            assert_eq!(parse(Text::Path, text).as_deref(), Ok(kept), "{text}");
        }
    }

    #[test]
    fn only_a_method_that_is_not_safe_can_be_covered() {
        for text in ["POST", "PATCH", "PUT", "DELETE", "PURGE", "post", "Patch"] {
            assert_eq!(parse(Text::Method, text), Ok(text.to_ascii_uppercase()));
        }

        for (text, reason) in [
            ("GET", "safe method"),
            ("head", "safe method"),
            ("OPTIONS", "safe method"),
            ("TRACE", "safe method"),
            ("CONNECT", "tunnel"),
            ("PO ST", "expected an HTTP method"),
            ("", "expected an HTTP method"),
        ] {
            assert!(
                parse(Text::Method, text).unwrap_err().contains(reason),
                "{text}"
            );
        }
    }

    #[test]
    fn a_problem_type_base_can_stand_in_a_link_header() {
        for text in [
            "https://example.com/problems/",
            "http://a.b/docs#",
            "https://[::1]:8443/p/?v=1/",
            "urn:a:b/",
        ] {
            assert!(parse(Text::ProblemTypeBase, text).is_ok(), "{text}");
        }

        for text in [
            "",
            "https://",
            "https:///",
            "urn:",
            "urn::",
            "urn:a",
            "https://#",
            "ftp://a/",
            "example.com/",
            "/problems/",
            "https://a/problems",
            "https://a/ /",
            "https://a/<b>/",
            "https://a/\"/",
            "https://a/\n/",
            "https://a/é/",
            "https://a/#x/",
            "https://a/##",
        ] {
            assert!(parse(Text::ProblemTypeBase, text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_header_name_is_a_token_without_wildcards() {
        let header = Text::Header(&[(&[&["te", "content-*"]], "another")]);
        assert_eq!(parse(header, "X-Account_ID"), Ok("x-account_id".to_owned()));

        for text in [
            "",
            ":authority",
            "x account",
            "x:y",
            "x-é",
            "ratelimit-*",
            "x\n",
        ] {
            assert!(
                parse(header, text)
                    .unwrap_err()
                    .contains("such as \"x-account-id\""),
                "{text}"
            );
        }

        for text in ["TE", "Content-Type"] {
            assert!(
                parse(header, text)
                    .unwrap_err()
                    .ends_with("expected another"),
                "{text}"
            );
        }
    }
}
