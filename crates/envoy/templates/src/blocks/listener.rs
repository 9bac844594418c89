//! The listener for clients.

use askama::Template;

use super::filter::HttpFilter;
use super::routes::Routes;
use super::scalar::Seconds;
use super::socket::Socket;
use crate::limits::DEFAULT_BUFFER_BYTES;

#[derive(Template)]
#[template(path = "blocks/listener.yaml", escape = "none")]
pub struct Listener {
    pub address: Socket,
    /// How many bytes of a request Envoy holds.
    pub buffer_limit: u64,
    /// The window of an HTTP/2 stream, if not Envoy's default.
    pub http2_window: Option<u64>,
    pub idle_timeout: Seconds,
    pub longest_idle: LongestIdle,
    /// The filters in front of the router, in their order.
    pub filters: Vec<HttpFilter>,
    pub routes: Routes,
}

/// What the idle timeout must outlast, as its comment says.
#[derive(Clone, Copy)]
pub enum LongestIdle {
    Route,
    /// A request that goes through the execution listener.
    Detached,
    /// A request of a `detached_direct` rule.
    Direct,
}

impl Listener {
    pub const fn new(address: Socket, filters: Vec<HttpFilter>, routes: Routes) -> Self {
        Self {
            address,
            buffer_limit: DEFAULT_BUFFER_BYTES,
            http2_window: None,
            idle_timeout: Seconds::Short(20.0),
            longest_idle: LongestIdle::Route,
            filters,
            routes,
        }
    }
}
