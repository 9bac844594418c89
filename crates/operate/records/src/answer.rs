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
    /// The number of stored headers.
    pub lines: usize,
    pub body_bytes: usize,
    pub encoded: Vec<u8>,
    /// The names of the headers and trailers that the rule doesn't store.
    pub left_out: Vec<String>,
    /// Why the body may have a typo.
    pub warning: Option<String>,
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

    /// Checks an operator's draft against the rule, leaves out the headers that the rule doesn't
    /// store, and encodes it. Fails if the filter could not replay it.
    pub fn from_draft(draft: Draft<'_>, rule: &Rc<Rule>) -> Result<Self, Error> {
        Self::check_rule(rule)?;

        let labels = draft.labels;
        let grpc_status = draft.grpc_status;
        let Response {
            status,
            headers,
            body,
            trailers,
        } = draft.into_response(rule)?;
        let body = body.unwrap_or_default();

        if body.len() as u64 > rule.max_response_body_bytes {
            return Err(Error::invalid(format!(
                "{}: {} bytes, and the rule stores at most max_response_body_bytes, {}",
                labels.body,
                body.len(),
                rule.max_response_body_bytes
            )));
        }

        let warning = match grpc_status {
            Some(_) => None,
            None => json_syntax_error(&headers, &body)
                .map(|why| format!("{}: it is no valid JSON: {why}", labels.body)),
        };

        let mut left_out = Vec::new();
        let headers = filter_lines(&headers, rule, &mut left_out);
        let trailers = filter_lines(&trailers, rule, &mut left_out);
        let encoded = encode(status, &headers, &body, &trailers, &labels)?;

        Ok(Self {
            rule: Rc::clone(rule),
            status,
            grpc_status,
            lines: headers.len(),
            body_bytes: body.len(),
            encoded,
            left_out,
            warning,
        })
    }
}

/// Encodes a response for the store, unless its headers or trailers are too large for a replay.
fn encode(
    status: u16,
    headers: &HeaderBlock,
    body: &[u8],
    trailers: &HeaderBlock,
    labels: &Labels,
) -> Result<Vec<u8>, Error> {
    let mut encoder = match ResponseEncoder::begin(status, headers.iter(), None) {
        Some(encoder) if fit_a_reply(headers.iter()) => encoder,
        _ => return Err(too_large(labels.header, "headers")),
    };
    encoder.push(body);

    if trailers.is_empty() {
        return Ok(encoder.finish());
    }

    // A replay without a body sends the trailers among its headers, so both must fit together.
    let fits = fit_a_reply(headers.iter().chain(trailers.iter()));
    match encoder.finish_with_trailers(trailers.iter()) {
        Some(encoded) if fits => Ok(encoded),
        _ => Err(too_large(labels.trailer, "trailers")),
    }
}

fn too_large(label: &str, what: &str) -> Error {
    Error::invalid(format!("{label}: the {what} are too large for a replay"))
}

/// Returns the lines that the rule stores, and adds the names of the others to `left_out`.
fn filter_lines(given: &[Line], rule: &Rule, left_out: &mut Vec<String>) -> HeaderBlock {
    let block = HeaderBlock::from_pairs(given.iter().map(|(name, value)| (name, value)));
    // CORS headers are stored with the request's Origin, which is unknown here.
    let kept = HeaderBlock::from_pairs(
        kept_headers(&block, rule).filter(|(name, _)| !name.starts_with(b"access-control-")),
    );

    for (name, _) in given {
        if kept.first(name).is_none() {
            left_out.push(name.clone());
        }
    }
    kept
}

impl Draft<'_> {
    /// Parses the draft's headers and trailers, and completes it as a gRPC or an HTTP response.
    fn into_response(self, rule: &Rule) -> Result<Response, Error> {
        let labels = &self.labels;
        let mut response = Response {
            status: if self.grpc_status.is_some() {
                200
            } else {
                self.status
            },
            headers: parse_lines(labels.header, self.headers)?,
            body: self.body,
            trailers: parse_lines(labels.trailer, self.trailers)?,
        };

        let completed = match self.grpc_status {
            Some(code) => {
                grpc_answer::complete(&mut response, code, self.grpc_message, rule, labels)
            }
            None => complete_http(&mut response, rule, labels),
        };
        completed.map_err(Error::invalid)?;

        Ok(response)
    }
}

/// Checks that the rule replays this HTTP response, and gives a JSON body a content-type if it has
/// none.
fn complete_http(response: &mut Response, rule: &Rule, labels: &Labels) -> Result<(), String> {
    let status = response.status;
    let body = response.body.as_deref().unwrap_or_default();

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
        response.ensure_content_type("application/json");
    }
    Ok(())
}

/// Returns whether the body is valid JSON. Only an object or a list counts, because `42` may as
/// well be plain text.
fn is_json(body: &[u8]) -> bool {
    matches!(body.trim_ascii_start(), [b'{' | b'[', ..])
        && serde_json::from_slice::<IgnoredAny>(body).is_ok()
}

/// The syntax error in a body that looks like JSON, or is declared so. It has a position, and
/// nothing of the body.
fn json_syntax_error(headers: &[Line], body: &[u8]) -> Option<serde_json::Error> {
    let is_meant_as_json = match header(headers, "content-type") {
        Some(content_type) => is_json_type(content_type),
        None => matches!(body.trim_ascii_start(), [b'{' | b'[', ..]),
    };
    if !is_meant_as_json || body.is_empty() || header(headers, "content-encoding").is_some() {
        return None;
    }

    serde_json::from_slice::<IgnoredAny>(body).err()
}

fn header<'a>(headers: &'a [Line], wanted: &str) -> Option<&'a str> {
    let (_, value) = headers.iter().find(|(name, _)| name == wanted)?;
    Some(value)
}

fn is_json_type(content_type: &str) -> bool {
    let media_type = content_type.split(';').next().unwrap_or_default();
    let media_type = media_type.trim().to_ascii_lowercase();
    media_type.ends_with("/json") || media_type.ends_with("+json")
}

fn parse_lines(label: &str, lines: &[String]) -> Result<Vec<Line>, Error> {
    lines.iter().map(|line| parse_line(label, line)).collect()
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
