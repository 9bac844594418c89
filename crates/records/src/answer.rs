//! The response that an operator stores, built as the filter would have stored it.

use std::rc::Rc;

use idempotency::config::{Mode, Rule, StatusMeaning};
use idempotency::http::grpc::Code;
use idempotency::http::headers::HeaderBlock;
use idempotency::record::codec::ResponseEncoder;
use idempotency::response::replay::kept_headers;
use idempotency::response::reply::fit_a_reply;
use serde::de::IgnoredAny;

use crate::Error;
use crate::grpc_answer;
use crate::response::{Labels, Line, Response};

/// A response as an operator describes it.
pub struct Draft<'a> {
    /// Ignored for a gRPC call.
    pub status: u16,
    pub grpc_status: Option<Code>,
    pub grpc_message: Option<&'a str>,
    /// Lines of the form `name: value`.
    pub headers: &'a [String],
    pub trailers: &'a [String],
    pub body: Option<Vec<u8>>,
    pub labels: Labels,
}

/// The response that retries will get.
pub struct Answer {
    pub rule: Rc<Rule>,
    pub status: u16,
    pub grpc_status: Option<Code>,
    pub lines: usize,
    pub body_bytes: usize,
    pub encoded: Vec<u8>,
    pub left_out: Vec<String>,
    /// Why the body may have a typo.
    pub doubt: Option<String>,
}

impl Answer {
    /// Fails if the rule replays nothing.
    pub fn check_rule(rule: &Rule) -> Result<(), Error> {
        if rule.mode == Mode::Shadow {
            return Err(Error::refused(
                "the rule is in shadow mode: its responses are never replayed",
            ));
        }
        Ok(())
    }

    pub fn of(draft: Draft<'_>, rule: &Rc<Rule>) -> Result<Self, Error> {
        Self::check_rule(rule)?;
        let Draft {
            labels,
            grpc_status,
            ..
        } = draft;
        let Response {
            status,
            headers,
            body,
            trailers,
        } = draft.response(rule)?;
        let body = body.unwrap_or_default();
        if body.len() as u64 > rule.max_response_body_bytes {
            return Err(Error::invalid(format!(
                "{}: {} bytes, and the rule stores at most max_response_body_bytes, {}",
                labels.body,
                body.len(),
                rule.max_response_body_bytes
            )));
        }
        let doubt = broken_json(&headers, &body).filter(|_| grpc_status.is_none());
        let doubt = doubt.map(|why| format!("{}: it is no valid JSON: {why}", labels.body));
        let mut left_out = Vec::new();
        let (headers, trailers) = (
            kept(&headers, rule, &mut left_out),
            kept(&trailers, rule, &mut left_out),
        );
        let too_large = |label: &str, what: &str| {
            Error::invalid(format!("{label}: the {what} are too large for a replay"))
        };
        let encoder = ResponseEncoder::begin(status, headers.iter(), None)
            .filter(|_| fit_a_reply(headers.iter()));
        let mut encoder = encoder.ok_or_else(|| too_large(labels.header, "headers"))?;
        encoder.push(&body);
        let encoded = if trailers.is_empty() {
            encoder.finish()
        } else {
            // Without a body, a replay has both in its head.
            let fits = fit_a_reply(headers.iter().chain(trailers.iter()));
            encoder
                .finish_with_trailers(trailers.iter())
                .filter(|_| fits)
                .ok_or_else(|| too_large(labels.trailer, "trailers"))?
        };
        let (lines, body_bytes) = (headers.len(), body.len());
        Ok(Self {
            rule: Rc::clone(rule),
            status,
            grpc_status,
            lines,
            body_bytes,
            encoded,
            left_out,
            doubt,
        })
    }
}

/// Returns the lines that the rule stores, and adds the names of the others to `left_out`.
fn kept(given: &[Line], rule: &Rule, left_out: &mut Vec<String>) -> HeaderBlock {
    let block = HeaderBlock::from_pairs(given.iter().map(|(name, value)| (name, value)));
    // CORS headers are stored with the request's Origin, which is unknown here.
    let kept = HeaderBlock::from_pairs(
        kept_headers(&block, rule).filter(|(name, _)| !name.starts_with(b"access-control-")),
    );
    left_out.extend(
        given
            .iter()
            .map(|(name, _)| name)
            .filter(|name| kept.first(name).is_none())
            .cloned(),
    );
    kept
}

impl Draft<'_> {
    fn response(self, rule: &Rule) -> Result<Response, Error> {
        let labels = &self.labels;
        let lines = |label, lines: &[String]| {
            lines
                .iter()
                .map(|line| parse_line(label, line))
                .collect::<Result<Vec<_>, _>>()
        };
        let mut response = Response {
            status: if self.grpc_status.is_some() {
                200
            } else {
                self.status
            },
            headers: lines(labels.header, self.headers)?,
            body: self.body,
            trailers: lines(labels.trailer, self.trailers)?,
        };
        match self.grpc_status {
            Some(code) => {
                grpc_answer::complete(&mut response, code, self.grpc_message, rule, labels)
            }
            None => complete_http(&mut response, rule, labels),
        }
        .map_err(Error::invalid)?;
        Ok(response)
    }
}

fn complete_http(response: &mut Response, rule: &Rule, labels: &Labels) -> Result<(), String> {
    let (status, body) = (
        response.status,
        response.body.as_deref().unwrap_or_default(),
    );
    if !(200..=599).contains(&status) || rule.statuses.meaning(status) != StatusMeaning::Replay {
        return Err(format!(
            "{}: {status} is not one that rule {:?} replays: see its replay_statuses and release_statuses",
            labels.status, rule.name
        ));
    }
    if matches!(status, 204 | 205 | 304) && !body.is_empty() {
        return Err(format!(
            "{}: a response with status {status} has none",
            labels.body
        ));
    }
    // Retries would get `response-not-kept`.
    if body.is_empty() && !response.trailers.is_empty() {
        return Err(format!(
            "{}: Envoy can't send them without a body",
            labels.trailer
        ));
    }
    if is_json(body) {
        response.content_type_or("application/json");
    }
    Ok(())
}

/// Only an object or a list counts, because `42` may as well be plain text.
fn is_json(body: &[u8]) -> bool {
    matches!(body.trim_ascii_start(), [b'{' | b'[', ..])
        && serde_json::from_slice::<IgnoredAny>(body).is_ok()
}

/// The mistake in a body that looks like JSON, or is declared so. It has a position, and nothing of the body.
fn broken_json(headers: &[Line], body: &[u8]) -> Option<serde_json::Error> {
    let header = |name: &str| {
        headers
            .iter()
            .find(|(own, _)| own == name)
            .map(|(_, value)| value.to_ascii_lowercase())
    };
    let is_meant = match header("content-type") {
        Some(declared) => ["/json", "+json"].iter().any(|end| {
            declared
                .split(';')
                .next()
                .is_some_and(|it| it.trim().ends_with(end))
        }),
        None => matches!(body.trim_ascii_start(), [b'{' | b'[', ..]),
    };
    let is_plain = !body.is_empty() && header("content-encoding").is_none();
    serde_json::from_slice::<IgnoredAny>(body)
        .err()
        .filter(|_| is_meant && is_plain)
}

/// Parses a header (RFC 9110 sections 5.1 and 5.5) and lowercases its name, as Envoy does.
fn parse_line(label: &str, line: &str) -> Result<Line, Error> {
    let refused = || {
        Error::invalid(format!(
            "{label}: expected 'name: value', without control characters"
        ))
    };
    let (name, value) = line.split_once(':').ok_or_else(refused)?;
    let is_token = |byte: u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte);
    let value = value.trim_matches([' ', '\t']);
    if name.is_empty()
        || !name.bytes().all(is_token)
        || value.chars().any(|c| c.is_control() && c != '\t')
    {
        return Err(refused());
    }
    Ok((name.to_ascii_lowercase(), value.to_owned()))
}
