//! Notices a scope that changes between a request and its retry. Such a retry is another caller's
//! request, and runs again unless a mark stops it.

use super::{Effect, StepContext, Warning};
use crate::config::{Rule, Scope, ScopePart};
use crate::http::headers::{HeaderBlock, RequestHead, trim_ows};
use crate::metrics::Counter;
use crate::request::key::IdempotencyKey;
use crate::request::scope::{cookie_value, unquoted};

/// The prefixes of the `Authorization` schemes whose credentials are valid for one request.
const ONE_TIME_SCHEMES: [&[u8]; 10] = [
    b"aws",
    b"goog4",
    b"sharedkey",
    b"hmac",
    b"hawk ",
    b"mac ",
    b"digest ",
    b"signature ",
    b"negotiate ",
    b"ntlm ",
];
/// The parameters that mark such credentials in other schemes, as in OAuth 1.0.
const ONE_TIME_PARAMETERS: [&[u8]; 2] = [b"signature=", b"nonce="];

/// The claims that are new in each token, and the headers that are new in each request.
const ONE_TIME_CLAIMS: [&str; 4] = ["jti", "iat", "nbf", "exp"];
const ONE_TIME_HEADERS: [&str; 7] = [
    "x-request-id",
    "x-correlation-id",
    "traceparent",
    "x-b3-traceid",
    "x-amzn-trace-id",
    "date",
    "dpop",
];

/// What a request has presented as its scope. No `Debug` output shows it.
#[derive(Default)]
pub(super) struct ScopeWatch {
    /// The name and the value of each cookie.
    cookies: Vec<(String, Vec<u8>)>,
    /// `authorization` is a signature of this one request.
    is_signed: bool,
    /// A claim or a header is new in each token or request.
    has_one_time_part: bool,
}

impl std::fmt::Debug for ScopeWatch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ScopeWatch(..)")
    }
}

impl ScopeWatch {
    /// Notes the scope's cookies in a request, and whether a part of the scope is new in each
    /// request.
    pub fn for_request(rule: &Rule, head: &RequestHead<'_>) -> Self {
        let mut watch = Self::default();
        let Scope::Parts(parts) = &rule.scope else {
            return watch;
        };

        for part in parts {
            match part {
                ScopePart::Cookie(name) => {
                    if let Ok(value) = cookie_value(head, name) {
                        watch.cookies.push((name.clone(), value.to_vec()));
                    }
                }
                ScopePart::Authorization => {
                    let credentials = head.headers.first("authorization");
                    watch.is_signed = credentials.is_some_and(is_for_one_request);
                }
                ScopePart::Header(name) => {
                    watch.has_one_time_part |= ONE_TIME_HEADERS.contains(&name.as_str());
                }
                ScopePart::JwtClaim { claim, .. } => {
                    watch.has_one_time_part |= ONE_TIME_CLAIMS.contains(&claim.as_str());
                }
                ScopePart::Property(_) | ScopePart::PeerCertificate(_) | ScopePart::Constant(_) => {
                }
            }
        }

        watch
    }

    /// Returns the name of a scope cookie to which the response gives another value. A deleted
    /// cookie doesn't count: a retry without it gets 400, and doesn't run.
    fn rewritten_cookie(&self, response: &HeaderBlock) -> Option<&str> {
        for (name, sent) in &self.cookies {
            let last_value = response
                .lines("set-cookie")
                .filter_map(|line| value_set(line, name))
                .last();
            if last_value.is_some_and(|value| !value.is_empty() && value != sent) {
                return Some(name);
            }
        }

        None
    }
}

impl StepContext<'_> {
    /// Counts and warns if the request or the head of its `response` suggests that a retry will
    /// have another scope. A mark covers a new credential, but no other part.
    pub(super) fn warn_of_unstable_scope(
        &mut self,
        rule: &Rule,
        key: &IdempotencyKey,
        response: &HeaderBlock,
    ) {
        let watch = self.scope_watch;
        let effect = if watch.has_one_time_part {
            Effect::WarnOfRule(Warning::ScopeOfOneRequest, format!("rule {}", rule.name))
        } else if let Some(name) = watch.rewritten_cookie(response)
            && !key.is_marked(rule)
        {
            let place = format!("rule {}, cookie {name}", rule.name);
            Effect::WarnOfRule(Warning::CookieRewritten, place)
        } else if watch.is_signed && !key.is_marked(rule) {
            Effect::WarnOfRule(Warning::CredentialsSigned, format!("rule {}", rule.name))
        } else {
            return;
        };

        self.count(Counter::ScopeUnstable);
        self.push(effect);
    }
}

/// Returns the value that a `set-cookie` line gives the cookie `name` (RFC 6265 section 5.2). A
/// cookie that the line deletes is empty.
fn value_set<'a>(line: &'a [u8], name: &str) -> Option<&'a [u8]> {
    let pair = line.split(|byte| *byte == b';').next()?;
    let after_name = trim_ows(pair).1.strip_prefix(name.as_bytes())?;
    let after_equals = trim_ows(after_name).1.strip_prefix(b"=")?;
    let value = unquoted(trim_ows(after_equals).1);

    let is_deleted =
        contains_ignore_case(line, b"max-age=0") || contains_ignore_case(line, b"1970 00:00:0");
    Some(if is_deleted { b"" } else { value })
}

/// Whether these `Authorization` credentials look like a signature that is valid for one request.
fn is_for_one_request(credentials: &[u8]) -> bool {
    let begins_with = |scheme: &[u8]| starts_with_ignore_case(credentials, scheme);
    let contains = |parameter: &[u8]| contains_ignore_case(credentials, parameter);

    // A bare API key has no scheme.
    if begins_with(b"bearer ") || begins_with(b"basic ") || !credentials.contains(&b' ') {
        return false;
    }

    ONE_TIME_SCHEMES.into_iter().any(begins_with) || ONE_TIME_PARAMETERS.into_iter().any(contains)
}

fn starts_with_ignore_case(text: &[u8], prefix: &[u8]) -> bool {
    text.get(..prefix.len())
        .is_some_and(|start| start.eq_ignore_ascii_case(prefix))
}

fn contains_ignore_case(text: &[u8], word: &[u8]) -> bool {
    text.windows(word.len())
        .any(|window| window.eq_ignore_ascii_case(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_another_value_of_the_scopes_cookie_is_a_rewrite() {
        let watch = ScopeWatch {
            cookies: vec![("sid".to_owned(), b"a".to_vec())],
            ..ScopeWatch::default()
        };
        for (lines, is_rewritten) in [
            (&["sid=b; Path=/"][..], true),
            (&["theme=dark", " sid = \"b\""], true),
            (&["sid=a; Max-Age=600"], false),
            (&["sid=\"a\""], false),
            (&["sid=b", "sid=a"], false),
            (&["sid=null; Max-Age=0"], false),
            (
                &["sid=deleted; expires=Thu, 01-Jan-1970 00:00:01 GMT"],
                false,
            ),
            (&["sid2=b", "other=sid=b", "x=1; sid=b"], false),
        ] {
            let response = HeaderBlock::from_pairs(lines.iter().map(|line| ("set-cookie", *line)));
            assert_eq!(
                watch.rewritten_cookie(&response).is_some(),
                is_rewritten,
                "{lines:?}"
            );
        }
    }

    #[test]
    fn request_signatures_are_distinguished_from_tokens() {
        for signed in [
            "AWS4-HMAC-SHA256 Credential=a/b, SignedHeaders=host, Signature=00",
            "OAuth oauth_consumer_key=\"a\", oauth_nonce=\"b\"",
            "Digest username=\"a\"",
            "SharedKey account:c2ln",
            "Hawk id=\"a\"",
        ] {
            assert!(is_for_one_request(signed.as_bytes()), "{signed}");
        }
        for token in [
            "Bearer nonce=",
            "basic YTpi",
            "Token abc",
            "OAuth abc",
            "DPoP abc",
            "aws0123",
            "Macaroon abc",
        ] {
            assert!(!is_for_one_request(token.as_bytes()), "{token}");
        }
    }
}
