//! A stored response, as a page shows it.

use idempotency::record::compression::inflated;
use idempotency::record::encryption::sealed_with;
use idempotency_grpc::Status;
use idempotency_records::show_response::{self, text};

/// The most characters of a body that a page shows.
const MAX_BODY_CHARACTERS: usize = 65_536;

/// A stored response: `Open` if it can be read, and `Sealed` if it is still encrypted.
pub enum Stored {
    Open(Open),
    Sealed { status: u16, key: String },
    Unreadable { why: String },
}

pub struct Open {
    pub status: u16,
    pub grpc_status: Option<Status>,
    /// Each with its label, which is empty if it continues the previous line.
    pub lines: Vec<(&'static str, String)>,
    /// `None` if it was not kept.
    pub body: Option<String>,
    pub is_cut: bool,
    pub is_replayed: bool,
}

impl Stored {
    /// Decodes a stored response for display, and cuts a long body.
    pub fn decode(encoded: &[u8]) -> Self {
        let inflated = inflated(encoded);
        let response = match show_response::decode(&inflated) {
            Ok(response) => response,
            Err(error) => {
                return Self::Unreadable {
                    why: error.to_string(),
                };
            }
        };

        let status = response.status;
        if let Some(key) = sealed_with(&response) {
            return Self::Sealed {
                status,
                key: text(key.as_bytes()),
            };
        }

        let whole = show_response::body(&response);
        let body: Option<String> = whole
            .as_ref()
            .map(|body| body.chars().take(MAX_BODY_CHARACTERS).collect());
        let grpc_status = show_response::grpc_status(&response);
        let lines = show_response::lines(&response);
        // A response with trailers and an empty body can be replayed only for gRPC.
        let is_replayed = response.body.is_some_and(|body| {
            !body.is_empty() || response.trailers.is_empty() || grpc_status.is_some()
        });

        Self::Open(Open {
            status,
            grpc_status,
            lines,
            is_replayed,
            is_cut: body != whole,
            body,
        })
    }
}
