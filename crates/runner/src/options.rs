//! What the caller decides.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use envoy_configuration::address::Address;
use idempotency_manifest::File;
use idempotency_records::session::Store;

pub struct Options {
    /// The service.
    pub upstream: Address,
    /// A plugin configuration, or a file that contains one.
    pub config: File,
    /// Where `config` is from, to apply its changes. `None` if it was made from arguments.
    pub config_path: Option<PathBuf>,
    /// The address for clients.
    pub listen: SocketAddr,
    /// The address of Envoy's admin interface; without one, it is on a Unix socket.
    pub admin: Option<SocketAddr>,
    pub console: Option<SocketAddr>,
    /// How long the service may take for a request.
    pub timeout: Option<Duration>,
    /// `None` for the embedded store.
    pub redis: Option<RedisOptions>,
    /// The filter as a Wasm module.
    pub module: &'static [u8],
}

/// One Redis, as Envoy and as the runner reach it.
pub struct RedisOptions {
    /// It has the user and the password, wherever they came from.
    pub address: Address,
    pub store: Store,
}
