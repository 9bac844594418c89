//! Reads a JSON-RPC response, and leaves its bytes as they are.

use std::ops::Range;

use crate::encoding::json_tokens::find_members;

/// The errors after which the specification has the client send the call again: with other headers,
/// capabilities or another version, or (until 2025-11-25) when the user has visited a URL.
const ERRORS_BEFORE_A_RETRY: [&[u8]; 4] = [b"-32020", b"-32021", b"-32022", b"-32042"];

/// The error with which a server ends a call that its client has cancelled.
const REQUEST_CANCELLED: &[u8] = b"-32800";
/// The message of that error. Version 1 of the Python package `mcp` sends it with the code 0.
const CANCELLED_MESSAGE: &[u8] = br#""Request cancelled""#;

/// What a JSON-RPC response says about its call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::response) enum CallEnding {
    /// The response is the call's result or error.
    Answered,
    /// The call is unfinished, and goes on with another request.
    AsksForRetry,
    /// The tool was interrupted, perhaps after its effect.
    Cancelled,
}

pub(super) struct Response<'a> {
    text: &'a [u8],
    id: Range<usize>,
    result: Option<&'a [u8]>,
    error: Option<&'a [u8]>,
}

impl<'a> Response<'a> {
    /// Parses a JSON-RPC response. Returns `None` for any other text, such as a notification or a
    /// request of the server.
    pub fn parse(text: &'a [u8]) -> Option<Self> {
        let [id, result, error] = find_members(text, ["id", "result", "error"])?;
        let result = result.and_then(|span| text.get(span));
        let error = error.and_then(|span| text.get(span));
        if result.is_none() && error.is_none() {
            return None;
        }

        Some(Self {
            text,
            id: id?,
            result,
            error,
        })
    }

    pub fn ending(&self) -> CallEnding {
        if member(self.result, "resultType") == Some(br#""input_required""#) {
            return CallEnding::AsksForRetry;
        }

        match member(self.error, "code") {
            Some(code) if ERRORS_BEFORE_A_RETRY.contains(&code) => CallEnding::AsksForRetry,
            Some(REQUEST_CANCELLED) => CallEnding::Cancelled,
            Some(b"0") if member(self.error, "message") == Some(CANCELLED_MESSAGE) => {
                CallEnding::Cancelled
            }
            Some(_) | None => CallEnding::Answered,
        }
    }

    pub fn has_id(&self, id: &str) -> bool {
        self.text.get(self.id.clone()) == Some(id.as_bytes())
    }

    pub fn with_id(&self, id: &str) -> Vec<u8> {
        let before = self.text.get(..self.id.start).unwrap_or_default();
        let after = self.text.get(self.id.end..).unwrap_or_default();
        [before, id.as_bytes(), after].concat()
    }
}

fn member<'a>(object: Option<&'a [u8]>, name: &str) -> Option<&'a [u8]> {
    let object = object?;
    let [span] = find_members(object, [name])?;
    object.get(span?)
}
