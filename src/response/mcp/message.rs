//! Reads a JSON-RPC response, and leaves its bytes as they are.

use std::ops::Range;

use crate::encoding::json_tokens::find_members;

/// The errors after which the specification has the client send the call again: with other headers, capabilities or another version, or
/// (until 2025-11-25) when the user has visited a URL.
const ERRORS_BEFORE_A_RETRY: [&[u8]; 4] = [b"-32020", b"-32021", b"-32022", b"-32042"];

pub(super) struct Response<'a> {
    text: &'a [u8],
    id: Range<usize>,
    result: Option<&'a [u8]>,
    error: Option<&'a [u8]>,
}

impl<'a> Response<'a> {
    /// `None` for any other text, such as a notification or a request of the server.
    pub fn of(text: &'a [u8]) -> Option<Self> {
        let [id, result, error] = find_members(text, ["id", "result", "error"])?;
        let [result, error] = [result, error].map(|place| text.get(place?));
        result.or(error).and(Some(Self {
            text,
            id: id?,
            result,
            error,
        }))
    }

    /// Whether the call is unfinished, and goes on with another request.
    pub fn asks_for_retry(&self) -> bool {
        member(self.result, "resultType") == Some(br#""input_required""#)
            || member(self.error, "code").is_some_and(|code| ERRORS_BEFORE_A_RETRY.contains(&code))
    }

    pub fn has_id(&self, id: &str) -> bool {
        self.text.get(self.id.clone()) == Some(id.as_bytes())
    }

    pub fn with_id(&self, id: &str) -> Vec<u8> {
        let [before, after] = [self.text.get(..self.id.start), self.text.get(self.id.end..)];
        [
            before.unwrap_or_default(),
            id.as_bytes(),
            after.unwrap_or_default(),
        ]
        .concat()
    }
}

fn member<'a>(object: Option<&'a [u8]>, name: &str) -> Option<&'a [u8]> {
    let [place] = find_members(object?, [name])?;
    object?.get(place?)
}
