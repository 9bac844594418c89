//! The status of a response.

use std::fmt;

use idempotency::http::grpc::{Code, STATUS};
use percent_encoding::percent_decode;
use serde::Serialize;

/// How a call ended. The field names are those of the `--json` output.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Status {
    pub status: u32,
    /// `None` for a number that gRPC doesn't define.
    pub name: Option<&'static str>,
    /// The value of `grpc-message`, percent-decoded.
    pub message: Option<String>,
}

impl Status {
    /// Reads the status of a response, or returns `None` if it has no valid one. `field` returns a
    /// trailer by name, or a header if the response is only a head.
    pub fn read<'a>(field: impl Fn(&str) -> Option<&'a [u8]>) -> Option<Self> {
        let status = str::from_utf8(field(STATUS)?).ok()?.parse().ok()?;
        let message =
            field("grpc-message").map(|text| percent_decode(text).decode_utf8_lossy().into_owned());

        Some(Self {
            status,
            name: Code::from_number(status).map(Code::name),
            message,
        })
    }

    pub fn code(&self) -> Option<Code> {
        Code::from_number(self.status)
    }
}

/// Leaves out the message, which is the service's text.
impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.name {
            Some(name) => f.write_str(name),
            None => write!(f, "grpc-status {}", self.status),
        }
    }
}
