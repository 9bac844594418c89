//! How a gRPC call ends: its status codes and their text.

use std::fmt;

use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use super::headers::HeaderBlock;
use super::protocol::{is_grpc, is_grpc_web};

pub const STATUS: &str = "grpc-status";

/// The ASCII characters that `grpc-message` escapes.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

/// Whether the content-type is that of gRPC, and not of gRPC-Web, whose status is in the body.
#[must_use]
pub fn ends_in_trailers(headers: &HeaderBlock) -> bool {
    is_grpc(headers) && !is_grpc_web(headers)
}

/// Whether these trailers have the status OK, and no other.
#[must_use]
pub fn is_ok(trailers: &HeaderBlock) -> bool {
    trailers.lines(STATUS).eq([b"0"])
}

/// Returns the status of a response: that in its trailers, or else that in its headers.
#[must_use]
pub fn response_status<'a>(
    headers: &'a HeaderBlock,
    trailers: Option<&'a HeaderBlock>,
) -> Option<&'a [u8]> {
    trailers
        .and_then(|trailers| trailers.first(STATUS))
        .or_else(|| headers.first(STATUS))
}

/// Returns the `grpc-message` for a text. HTTP/2 allows no space at either end of a value.
#[must_use]
pub fn encode_message(text: &str) -> String {
    utf8_percent_encode(text.trim_matches(' '), ESCAPED).to_string()
}

macro_rules! codes {
    ($($variant:ident = $number:literal $name:literal,)+) => {
        /// A value of `grpc-status`.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
        pub enum Code { $($variant = $number,)+ }

        impl Code {
            /// In the order of their numbers.
            pub const ALL: [Self; 17] = [$(Self::$variant,)+];

            /// Returns the name as gRPC writes it, such as `NOT_FOUND`.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)+ }
            }
        }
    };
}

codes! {
    Ok = 0 "OK",
    Cancelled = 1 "CANCELLED",
    Unknown = 2 "UNKNOWN",
    InvalidArgument = 3 "INVALID_ARGUMENT",
    DeadlineExceeded = 4 "DEADLINE_EXCEEDED",
    NotFound = 5 "NOT_FOUND",
    AlreadyExists = 6 "ALREADY_EXISTS",
    PermissionDenied = 7 "PERMISSION_DENIED",
    ResourceExhausted = 8 "RESOURCE_EXHAUSTED",
    FailedPrecondition = 9 "FAILED_PRECONDITION",
    Aborted = 10 "ABORTED",
    OutOfRange = 11 "OUT_OF_RANGE",
    Unimplemented = 12 "UNIMPLEMENTED",
    Internal = 13 "INTERNAL",
    Unavailable = 14 "UNAVAILABLE",
    DataLoss = 15 "DATA_LOSS",
    Unauthenticated = 16 "UNAUTHENTICATED",
}

impl Code {
    /// Whether `google.rpc.Code` maps it to a 4xx of HTTP.
    #[must_use]
    pub const fn is_client_error(self) -> bool {
        matches!(
            self,
            Self::Cancelled
                | Self::InvalidArgument
                | Self::NotFound
                | Self::AlreadyExists
                | Self::PermissionDenied
                | Self::ResourceExhausted
                | Self::FailedPrecondition
                | Self::Aborted
                | Self::OutOfRange
                | Self::Unauthenticated
        )
    }

    #[must_use]
    pub const fn number(self) -> u32 {
        self as u32
    }

    #[must_use]
    pub fn from_number(number: u32) -> Option<Self> {
        Self::ALL.into_iter().find(|code| code.number() == number)
    }

    /// Finds a code by its name as any gRPC library writes it: `NOT_FOUND`, `NotFound`,
    /// `not-found`, or Go's `Canceled`.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        let normalize = |name: &str| name.replace(['_', '-'], "").to_ascii_uppercase();
        let name = normalize(name).replace("CANCELED", "CANCELLED");
        Self::ALL
            .into_iter()
            .find(|code| normalize(code.name()) == name)
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
