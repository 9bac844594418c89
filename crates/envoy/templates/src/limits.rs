//! The sizes and times that Envoy needs for a plugin configuration.

use std::time::Duration;

use idempotency::config::{Config, OnStoreError};

/// Envoy's default for the timeout of a route.
pub const ROUTE_SECONDS: f64 = 15.0;
/// The listener's buffer for a request, unless a rule needs more.
pub const DEFAULT_BUFFER_BYTES: u64 = 2_097_152;
/// How many header lines `run` takes in a request or a response. Envoy's default is 100, and a Wasm
/// module can read 1,024.
pub const MAX_HEADERS: u32 = 500;
/// Envoy's default for the window of an HTTP/2 stream.
const DEFAULT_HTTP2_WINDOW: u64 = 16 << 20;
const MAX_HTTP2_WINDOW: u64 = (1 << 31) - 1;

/// The longest request body that a rule makes Envoy hold.
pub fn largest_body(config: &Config) -> u64 {
    config
        .rules
        .iter()
        .map(|rule| rule.held_bytes())
        .max()
        .unwrap_or(0)
}

/// The buffer that Envoy needs for a request: `DEFAULT_BUFFER_BYTES`, or twice the largest body if
/// that doesn't fit.
pub fn buffer_limit(config: &Config) -> u64 {
    let largest = largest_body(config);
    if largest >= DEFAULT_BUFFER_BYTES {
        largest.saturating_mul(2)
    } else {
        DEFAULT_BUFFER_BYTES
    }
}

/// The window that a gRPC call needs to fill the buffer, if Envoy's default is too small.
pub fn http2_window(config: &Config) -> Option<u64> {
    let buffer = buffer_limit(config);
    (config.protects_grpc() && buffer > DEFAULT_HTTP2_WINDOW).then(|| buffer.min(MAX_HTTP2_WINDOW))
}

/// Returns the route's timeout for an `execute_timeout`: 10% less, but at most 100 ms less. The
/// route then times out before the filter does, and so tells it how the execution ended.
pub fn route_timeout(execute_timeout: Duration) -> Duration {
    execute_timeout - (execute_timeout / 10).min(Duration::from_millis(100))
}

/// The longest time for which a client waits for a detached execution, and the setting that says
/// so.
pub fn max_client_wait(config: &Config) -> Option<(Duration, &'static str)> {
    // A request that runs without a claim gets no early 504, because its retry would run again.
    let is_claimed = config.on_store_error != OnStoreError::Allow;

    config
        .active_rules()
        .filter_map(|rule| match rule.respond_timeout {
            Some(limit) if is_claimed => Some((limit, "respond_timeout")),
            _ => Some((rule.execute_timeout()?, "execute_timeout")),
        })
        .max()
}
