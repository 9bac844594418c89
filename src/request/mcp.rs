//! What the answer to a call of the Model Context Protocol must take from its request.

use std::cell::OnceCell;

use crate::encoding::json_tokens::find_members;
use crate::http::headers::HeaderBlock;

pub(crate) const SESSION_ID: &str = "mcp-session-id";
/// An id outlives the reservation for its body, and a refusal may repeat it.
const MAX_ID_BYTES: usize = 1024;

/// A request under a rule with `mcp`.
#[derive(Debug)]
pub(crate) struct McpCall {
    pub has_session: bool,
    id: OnceCell<Box<str>>,
}

impl McpCall {
    pub fn from_headers(headers: &HeaderBlock) -> Self {
        Self {
            has_session: headers.first(SESSION_ID).is_some(),
            id: OnceCell::new(),
        }
    }

    /// The JSON-RPC `id` as the client wrote it. A notification and a batch have none, nor has a
    /// request whose body is unread.
    pub fn id(&self) -> Option<&str> {
        self.id.get().map(AsRef::as_ref)
    }

    /// Notes the id in the whole `body`.
    ///
    /// # Errors
    /// Says why no answer could have this id.
    pub fn read_id(&self, body: &[u8]) -> Result<(), String> {
        let Some([Some(span)]) = find_members(body, ["id"]) else {
            return Ok(());
        };

        let id = body
            .get(span)
            .and_then(|id| str::from_utf8(id).ok())
            .filter(|id| is_id(id));
        let id = id.ok_or_else(|| {
            format!("The JSON-RPC id must be a string or a number of at most {MAX_ID_BYTES} bytes")
        })?;

        self.id.get_or_init(|| id.into());
        Ok(())
    }
}

fn is_id(json: &str) -> bool {
    json.len() <= MAX_ID_BYTES
        && (serde_json::from_slice::<String>(json.as_bytes()).is_ok()
            || serde_json::from_slice::<serde_json::Number>(json.as_bytes()).is_ok())
}
