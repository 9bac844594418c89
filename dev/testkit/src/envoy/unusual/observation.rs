//! What the client and the service see of one case, and how that differs from plain Envoy.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::cases::{Case, Expectation};
use super::{Service, raw_head};
use crate::client::message::HeaderLine;
use crate::{ClientError, Protocol, Response, Seen, refusal, send_once};

/// Headers that are new in each exchange, frame a body, come from the filter, or are documented to
/// differ in a detached execution.
const INCOMPARABLE: [&str; 9] = [
    "content-length",
    "date",
    "idempotency-key",
    "idempotent-outcome",
    "transfer-encoding",
    "x-envoy-expected-rq-timeout-ms",
    "x-envoy-internal",
    "x-envoy-upstream-service-time",
    "x-request-id",
];
const MAX_SHOWN_BYTES: usize = 80;

pub(super) struct Observation {
    pub response: Result<Response, ClientError>,
    /// All runs of the key so far.
    pub runs: Vec<Seen>,
    pub duration: Duration,
}

pub(super) async fn observe(
    proxy: SocketAddr,
    service: &Service,
    case: &Case,
    key: &str,
) -> Observation {
    let request = case.request.clone().key(key);
    service.answer_with(case.answer.clone());

    let start = Instant::now();
    let response = match case.protocol {
        Protocol::Http1 => send_once(proxy, Protocol::Http1, &request).await,
        Protocol::Http2 => raw_head::send(proxy, &request).await,
    };

    Observation {
        response,
        duration: start.elapsed(),
        runs: service.runs_of(key),
    }
}

impl Observation {
    /// `None` if there is no whole response.
    pub fn status(&self) -> Option<u16> {
        self.response.as_ref().ok().map(|response| response.status)
    }

    pub fn forget_request_header(&mut self, name: &str) {
        for run in &mut self.runs {
            run.headers.retain(|(other, _)| other != name.as_bytes());
        }
    }

    /// The differences from `plain` that the case doesn't allow.
    pub fn faults(&self, plain: &Observation, case: &Case) -> Vec<String> {
        if case.expectation == Expectation::MayBeRefused && self.is_refused() {
            return Vec::new();
        }

        let mut differences = Differences {
            expectation: case.expectation,
            found: Vec::new(),
        };
        differences.compare("runs", self.runs.len(), plain.runs.len());
        if let (Some(own), Some(expected)) = (self.runs.first(), plain.runs.first()) {
            differences.compare_requests(own, expected);
        }

        match (case.expectation, &self.response, &plain.response) {
            (Expectation::Truncated, ..) => {
                differences.compare("failure", matches!(self.status(), Some(502 | 503)), true);
            }
            (_, Ok(own), Ok(expected)) => differences.compare_responses(own, expected),
            // Plain Envoy passes on a header for which a client of HTTP/2 refuses the response.
            (Expectation::Loses(_), _, Err(_)) => {
                differences.compare("status", self.status(), Some(200))
            }
            _ => differences.compare("status", self.status(), plain.status()),
        }

        differences.found
    }

    fn is_refused(&self) -> bool {
        let kind = self.response.as_ref().ok().map(Response::kind);

        self.runs.is_empty() && kind == Some(refusal(400, "invalid-request"))
    }
}

struct Differences {
    expectation: Expectation,
    found: Vec<String>,
}

impl Differences {
    fn compare_requests(&mut self, own: &Seen, plain: &Seen) {
        self.compare("method", &own.method, &plain.method);
        self.compare_bytes("path", own.path.as_bytes(), plain.path.as_bytes());
        self.compare_lines("request headers", &own.headers, &plain.headers);
        self.compare_bytes("request body", &own.body, &plain.body);
        self.compare_lines("request trailers", &own.trailers, &plain.trailers);
    }

    fn compare_responses(&mut self, own: &Response, plain: &Response) {
        self.compare("status", own.status, plain.status);
        self.compare_lines("response headers", &own.headers, &plain.headers);
        self.compare_bytes("response body", &own.body, &plain.body);

        let own_trailers = own.trailers.as_deref().unwrap_or_default();
        self.compare_lines(
            "response trailers",
            own_trailers,
            plain.trailers.as_deref().unwrap_or_default(),
        );

        // A detached response arrives as a whole, so it may have a length where the service gave
        // none.
        let length = own.header("content-length");
        let is_added =
            plain.header("content-length").is_none() && length == Some(&own.body.len().to_string());
        let is_lost = length.is_none() && self.expectation == Expectation::Loses("content-length");
        if !is_added && !is_lost {
            self.compare("content-length", length, plain.header("content-length"));
        }
    }

    fn compare<T: PartialEq + std::fmt::Debug>(&mut self, aspect: &str, own: T, plain: T) {
        if own != plain {
            self.found.push(format!("{aspect}: {own:?}, not {plain:?}"));
        }
    }

    fn compare_bytes(&mut self, aspect: &str, own: &[u8], plain: &[u8]) {
        if own != plain {
            self.found.push(format!(
                "{aspect}: {}, not {}",
                abridged(own),
                abridged(plain)
            ));
        }
    }

    fn compare_lines(&mut self, aspect: &str, own: &[HeaderLine], plain: &[HeaderLine]) {
        let own = comparable(own);
        let mut plain = comparable(plain);
        if let Expectation::Loses(lost) = self.expectation {
            plain.retain(|line| line.0 != lost.as_bytes() || own.contains(line));
        }

        if own != plain {
            self.found.push(format!(
                "{aspect}: {:?}, not {:?}",
                only_in(&own, &plain),
                only_in(&plain, &own)
            ));
        }
    }
}

/// The lines by name. Those of one name keep their order.
fn comparable(lines: &[HeaderLine]) -> Vec<HeaderLine> {
    let mut lines: Vec<_> = lines
        .iter()
        .map(|(name, value)| (name.to_ascii_lowercase(), value.clone()))
        .collect();

    lines.retain(|(name, _)| !INCOMPARABLE.iter().any(|other| other.as_bytes() == name));
    lines.sort_by(|one, other| one.0.cmp(&other.0));
    lines
}

fn only_in(lines: &[HeaderLine], others: &[HeaderLine]) -> Vec<String> {
    let own = lines.iter().filter(|line| !others.contains(line));

    own.take(5)
        .map(|(name, value)| format!("{}: {}", abridged(name), abridged(value)))
        .collect()
}

fn abridged(bytes: &[u8]) -> String {
    if bytes.len() <= MAX_SHOWN_BYTES {
        return bytes.escape_ascii().to_string();
    }

    format!(
        "{}… ({} bytes)",
        bytes[..MAX_SHOWN_BYTES].escape_ascii(),
        bytes.len()
    )
}
