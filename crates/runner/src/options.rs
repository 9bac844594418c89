//! What the caller decides.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use envoy_configuration::address::Address;
use envoy_configuration::run::{Certificate, Keys, Trust};
use idempotency_manifest::File;
use idempotency_records::session::Store;

pub struct Options {
    pub proxy: Proxy,
    /// A plugin configuration, or a file that contains one.
    pub config: File,
    /// Where `config` is from, to apply its changes. `None` if it was made from arguments.
    pub config_path: Option<PathBuf>,
    /// `None` for the embedded store.
    pub redis: Option<RedisOptions>,
    /// The filter as a Wasm module.
    pub module: &'static [u8],
}

/// What surrounds the filter.
pub struct Proxy {
    /// The service.
    pub upstream: Address,
    /// The address for clients.
    pub listen: SocketAddr,
    pub tls: Option<Certificate>,
    pub trust: Trust,
    pub tokens: Option<Tokens>,
    /// How long the service may take for a request.
    pub timeout: Option<Duration>,
    /// Whether paths stay as they are sent, and requests that no rule covers have no time limit.
    pub is_transparent: bool,
    /// The address of Envoy's admin interface; without one, it is on a Unix socket.
    pub admin: Option<SocketAddr>,
    /// The address of `/healthz`, `/readyz` and `/metrics`.
    pub probes: Option<SocketAddr>,
    pub console: Option<SocketAddr>,
}

/// What the tokens of callers must have.
pub struct Tokens {
    pub keys: Keys,
    pub issuer: String,
    pub audience: String,
}

/// One Redis, as Envoy and as the runner reach it.
pub struct RedisOptions {
    /// It has the user and the password, wherever they came from.
    pub address: Address,
    pub store: Store,
}
