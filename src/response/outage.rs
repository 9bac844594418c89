//! Decides whether a request was never sent because its service is down or paused, and what the
//! answer to a probe says.
//!
//! Waiting helps only in that case. It would make an overload worse, and can't change a later
//! filter's refusal. None of this proves that the request has not run: `source` decides that.

use super::code_details::EARLY_RESET;
use super::grpc_status::message_of;
use super::intermediary::{MAX_ERROR_PREFIX_BYTES, is_intermediary_failure};
use super::source::text_in_braces;
use crate::http::header_names::{DETAILS_HEADER, PAUSED_HEADER};
use crate::http::headers::HeaderBlock;

/// The code details of a cluster's maintenance mode.
pub const MAINTENANCE_MODE: &[u8] = b"maintenance_mode";
/// The body of the route that pauses payments.
pub const PAUSED_TEXT: &str = "the service is restarting";

const RESET_REASONS: [(&[u8], Cause); 3] = [
    (b"local_connection_failure", Cause::LocalConnectionFailure),
    (b"remote_connection_failure", Cause::RemoteConnectionFailure),
    (b"connection_timeout", Cause::ConnectionTimeout),
];
const OUTAGE_TEXTS: [(&str, Cause); 4] = [
    ("no healthy upstream", Cause::NoHealthyHost),
    (
        "reset reason: local connection failure",
        Cause::LocalConnectionFailure,
    ),
    (
        "reset reason: remote connection failure",
        Cause::RemoteConnectionFailure,
    ),
    ("reset reason: connection timeout", Cause::ConnectionTimeout),
];

/// Why a service can't be reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    PausedPayments,
    MaintenanceMode,
    NoHealthyHost,
    LocalConnectionFailure,
    RemoteConnectionFailure,
    ConnectionTimeout,
}

/// How a probe of a service has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProbeResult {
    Answered,
    Failed,
    /// The service has accepted the connection, and closed it without a whole response.
    Broken,
    /// Its cluster is marked, or Envoy has no host for it, as in an `ORIGINAL_DST` cluster. Only a
    /// request can find out more.
    NotSent,
}

impl Cause {
    /// Judges a local reply of the execution listener.
    pub fn from_listener_reply(headers: &HeaderBlock, body: &[u8]) -> Option<Self> {
        match headers.first(DETAILS_HEADER)? {
            b"no_healthy_upstream" => Some(Self::NoHealthyHost),
            MAINTENANCE_MODE => Some(Self::MaintenanceMode),
            b"direct_response" => headers.first(PAUSED_HEADER).map(|_| Self::PausedPayments),
            // The retry guard has replaced the router's details.
            b"nothing_sent" => Self::from_text(headers, body),
            details => {
                let reason = text_in_braces(details, EARLY_RESET)?;
                let known = RESET_REASONS.iter().find(|(known, _)| *known == reason);
                known.map(|(_, cause)| *cause)
            }
        }
    }

    /// Judges a local reply of a router by its body, or by its `grpc-message`.
    pub fn from_text(headers: &HeaderBlock, body: &[u8]) -> Option<Self> {
        let mut bytes = message_of(headers);
        bytes.extend(body.iter().take(MAX_ERROR_PREFIX_BYTES));
        let text = String::from_utf8_lossy(&bytes);

        let known = OUTAGE_TEXTS.iter().find(|(known, _)| text.contains(known));
        known.map(|(_, cause)| *cause)
    }

    pub const fn is_pause(self) -> bool {
        matches!(self, Self::PausedPayments | Self::MaintenanceMode)
    }

    /// Returns the body of Envoy's 503, for a request that was never tried. The reply to another
    /// request won't do, because `local_reply_config` can put that request's headers into it.
    pub const fn text(self) -> &'static str {
        match self {
            Self::PausedPayments => PAUSED_TEXT,
            Self::MaintenanceMode => "maintenance mode",
            Self::NoHealthyHost => "no healthy upstream",
            Self::LocalConnectionFailure => {
                "upstream connect error or disconnect/reset before headers. reset reason: local connection failure"
            }
            Self::RemoteConnectionFailure => {
                "upstream connect error or disconnect/reset before headers. reset reason: remote connection failure"
            }
            Self::ConnectionTimeout => {
                "upstream connect error or disconnect/reset before headers. reset reason: connection timeout"
            }
        }
    }
}

impl ProbeResult {
    /// The size of the largest body that is worth reading.
    pub const MAX_BODY_BYTES: usize = 1024;

    /// Judges a probe's response, which Envoy makes itself after a failed connection, a reset or a
    /// timeout. Without a status, the response has broken off.
    pub fn from_response(status: Option<u64>, body: &[u8]) -> Self {
        match status {
            None => Self::Broken,
            Some(503) if is_intermediary_failure(body) => Self::Broken,
            Some(502..=504) => Self::Failed,
            Some(_) => Self::Answered,
        }
    }
}
