//! What the caller decides.

use std::net::SocketAddr;
use std::path::PathBuf;

use envoy_configuration::address::Address;
use envoy_configuration::run::{Certificate, Keys, Trust};
use envoy_configuration::timeouts::Timeouts;
use idempotency_manifest::File;
use idempotency_records::session::Store;
use idempotency_settle::Endpoint;
use idempotency_sql_store::Location;

pub struct Options {
    pub proxy: Proxy,
    /// A plugin configuration, or a file that contains one.
    pub config: File,
    /// Where `config` is from, to apply its changes. `None` if it was made from arguments.
    pub config_path: Option<PathBuf>,
    /// `None` for the embedded store.
    pub store: Option<StoreOptions>,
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
    pub timeouts: Timeouts,
    /// Whether paths stay as they are sent, and requests that no rule covers have no time limit.
    pub is_transparent: bool,
    /// The address of Envoy's admin interface; without one, it is on a Unix socket.
    pub admin: Option<SocketAddr>,
    /// The address of `/healthz`, `/readyz` and `/metrics`.
    pub probes: Option<SocketAddr>,
    pub console: Option<SocketAddr>,
    /// Where the service is asked about open records.
    pub settle: Option<Endpoint>,
}

/// What the tokens of callers must have.
pub struct Tokens {
    pub keys: Keys,
    pub issuer: String,
    pub audience: String,
}

pub enum StoreOptions {
    Redis(Box<RedisOptions>),
    Database(DatabaseOptions),
}

pub struct DatabaseOptions {
    pub location: Location,
    /// The size beyond which no new key is claimed.
    pub size_limit: Option<u64>,
}

/// One Redis, as Envoy and as the runner reach it.
pub struct RedisOptions {
    /// It has the user and the password, wherever they came from.
    pub address: Address,
    pub store: Store,
}

impl Options {
    pub(crate) fn redis(&self) -> Option<&RedisOptions> {
        if let Some(StoreOptions::Redis(redis)) = &self.store { Some(redis) } else { None }
    }

    pub(crate) const fn database(&self) -> Option<&DatabaseOptions> {
        if let Some(StoreOptions::Database(database)) = &self.store { Some(database) } else { None }
    }
}
