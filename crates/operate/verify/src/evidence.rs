//! Tells a replay from another execution.

use reqwest::header::HeaderName;
use serde_json::Value;

use crate::exchange::Response;

const USUAL_MARKERS: [&str; 7] = [
    "idempotent-replayed",
    "idempotency-replayed",
    "idempotent-replay",
    "x-idempotent-replayed",
    "x-idempotency-replayed",
    "x-idempotent-replay",
    "x-idempotency-replay",
];

/// `--distinct`: the part of a response that differs for each execution.
#[derive(Debug, Clone)]
pub enum Distinct {
    Pointer(String),
    Header(HeaderName),
}

impl Distinct {
    pub fn parse(text: &str) -> Result<Self, String> {
        if text.starts_with('/') {
            return Ok(Self::Pointer(text.to_owned()));
        }

        text.parse()
            .map(Self::Header)
            .map_err(|_| "expected a JSON pointer such as /id, or a header's name".to_owned())
    }

    pub fn name(&self) -> &str {
        match self {
            Self::Pointer(pointer) => pointer,
            Self::Header(name) => name.as_str(),
        }
    }

    pub fn value_in(&self, response: &Response) -> Option<String> {
        match self {
            Self::Pointer(pointer) => {
                let json: Value = serde_json::from_slice(&response.body).ok()?;
                json.pointer(pointer)
                    .filter(|value| !value.is_null())
                    .map(Value::to_string)
            }
            Self::Header(name) => response.header(name.as_str()).map(str::to_owned),
        }
    }

    /// `None` if either response lacks the value.
    pub fn differs(&self, earlier: &Response, later: &Response) -> Option<bool> {
        Some(self.value_in(earlier)? != self.value_in(later)?)
    }
}

/// A replay marker: a header that the replay had, and the first response did not have with that
/// value.
#[derive(Debug, Clone)]
pub struct Marker {
    pub name: String,
    value_in_first_response: Option<String>,
}

impl Marker {
    /// The headers that may mark a replay: the given one, or else the usual ones.
    pub fn names(given: Option<&HeaderName>) -> Vec<String> {
        match given {
            Some(name) => vec![name.to_string()],
            None => USUAL_MARKERS.map(str::to_owned).to_vec(),
        }
    }

    /// Finds the first of `names` that marks `retry` as a replay, and not `first`.
    pub fn find(names: &[String], first: &Response, retry: &Response) -> Option<Self> {
        let marker = |name: &String| Self {
            name: name.clone(),
            value_in_first_response: first.header(name).map(str::to_owned),
        };
        names.iter().map(marker).find(|marker| marker.is_on(retry))
    }

    /// Whether a response has this marker, and so claims to be a replay.
    pub fn is_on(&self, response: &Response) -> bool {
        let says_replay = |value: &str| {
            !value.eq_ignore_ascii_case("false")
                && self.value_in_first_response.as_deref() != Some(value)
        };
        response.header(&self.name).is_some_and(says_replay)
    }
}

/// Where a later result comes from, compared with an earlier one.
#[derive(Debug, PartialEq, Eq)]
pub enum ResultSource {
    SameExecution,
    /// Holds the sign of the other execution, in words.
    OtherExecution(String),
    Unknown,
}

/// The signs in responses that have proved to work on this server.
#[derive(Debug, Default)]
pub struct Evidence {
    pub distinct: Option<Distinct>,
    pub marker: Option<Marker>,
}

impl Evidence {
    /// Whether a response is marked as a replay. `None` if no marker is known.
    pub fn is_marked(&self, response: &Response) -> Option<bool> {
        self.marker.as_ref().map(|marker| marker.is_on(response))
    }

    /// Decides whether `later` is a replay of `earlier` or comes from another execution. `counted`
    /// is the number of executions that `--count` saw beyond the earlier one.
    pub fn origin(
        &self,
        earlier: &Response,
        later: &Response,
        counted: Option<u64>,
    ) -> ResultSource {
        let differs = self
            .distinct
            .as_ref()
            .and_then(|distinct| distinct.differs(earlier, later));
        let rerun = |sign: &str| ResultSource::OtherExecution(sign.to_owned());

        if let Some(more @ 1..) = counted {
            return rerun(&format!("--count rose by {more}"));
        }
        if differs == Some(true) {
            return rerun("--distinct differs");
        }
        if counted == Some(0) || differs == Some(false) {
            return ResultSource::SameExecution;
        }

        match self.is_marked(later) {
            Some(true) if earlier.body == later.body => ResultSource::SameExecution,
            Some(false) => rerun("the response has no replay marker"),
            // There is no marker, or a different body contradicts it.
            Some(true) | None => ResultSource::Unknown,
        }
    }
}
