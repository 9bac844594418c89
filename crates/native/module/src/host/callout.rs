//! The HTTP requests that a worker sends through Envoy.
//!
//! They use Envoy's HTTP streams, because its plain callouts drop a response's trailers.

use std::time::Duration;

use idempotency::http::headers::HeaderBlock;
use idempotency::worker::host::{CalloutError, CalloutId};

use crate::abi::{self, Buffer, Config, Line};

/// A request queued for the main thread, the only one whose callouts can outlive a stream.
pub struct Callout {
    pub id: CalloutId,
    pub(super) cluster: String,
    pub(super) lines: HeaderBlock,
    pub(super) body: Vec<u8>,
    pub(super) timeout: Duration,
}

impl Callout {
    /// Sends the callout and returns its Envoy id. Must run on the main thread.
    pub fn send(&self, config: Config) -> Result<u64, CalloutError> {
        let mut lines: Vec<_> = self.lines.iter().map(Line::from_pair).collect();
        // Envoy announces no length for a stream.
        let length = self.body.len().to_string();
        if !self.body.is_empty() && self.lines.first("content-length").is_none() {
            lines.push(Line::from_pair((b"content-length", length.as_bytes())));
        }

        let millis = u64::try_from(self.timeout.as_millis()).unwrap_or(u64::MAX);
        let cluster = Buffer::from_bytes(&self.cluster);
        let body = Buffer::from_bytes(&self.body);
        let mut id = 0;
        // SAFETY: `id` is writable, and the buffers outlive the call.
        let status = unsafe {
            abi::http_filter_config_start_http_stream(
                config,
                &mut id,
                cluster,
                lines.as_ptr(),
                lines.len(),
                body,
                true,
                millis,
            )
        };

        match status {
            abi::CALLOUT_IS_SENT => Ok(id),
            abi::CLUSTER_IS_UNKNOWN => Err(CalloutError::UnknownCluster),
            _ => Err(CalloutError::Unreachable),
        }
    }
}
