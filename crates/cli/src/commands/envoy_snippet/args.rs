//! The arguments of `idempotency envoy-snippet`.

use std::path::PathBuf;

use crate::generated::link::DEFAULT_CA;

/// Print the Envoy configuration that the filter's settings need.
///
/// With --into: your own bootstrap with the filter added; standard error lists the other changes.
/// With --whole: a new bootstrap in front of one service. Without either: one YAML document with
/// the parts to paste, under http_filters, bootstrap_extensions, layered_runtime, listeners and
/// clusters. For your own Envoy, `protect` does the same from a file, without flags.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  \
    idempotency envoy-snippet idempotency.yaml --into envoy.yaml --against protected.yaml --output protected.yaml\n  \
    idempotency envoy-snippet plugin.json --redis redis.internal:6379 --tls\n  \
    idempotency envoy-snippet plugin.json --whole --upstream 127.0.0.1:8080 --output envoy.yaml")]
pub struct Args {
    /// The filter's settings, or an Envoy or mesh file with them; - is standard input.
    pub file: PathBuf,
    /// Print this bootstrap of Envoy with the filter added; - is standard input. The file is not
    /// changed. Exit code 4 says that it has the filter already, or that a request could run twice.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["whole", "upstream", "port", "admin_port"])]
    pub into: Option<PathBuf>,
    /// Write to this file, and not to standard output. It is replaced in one step and only on
    /// success, so an error leaves Envoy the file that it has. Changes that affect retries of
    /// earlier requests get a warning. It can't be one of the input files. A name that ends in
    /// .json gets JSON.
    #[arg(long, value_name = "FILE")]
    pub output: Option<PathBuf>,
    /// Compare the result with this file or folder, as `validate --against` does. After an error,
    /// nothing is written, and the exit code is 1. It may be missing if it is also --output. May be
    /// repeated.
    #[arg(long, value_name = "OLD")]
    pub against: Vec<PathBuf>,
    /// Don't report the finding with this code, as in `validate`. May be repeated.
    #[arg(long, value_name = "CODE")]
    pub allow: Vec<String>,
    /// The listener that gets the filter, if the file of --into has several for HTTP. May be
    /// repeated.
    #[arg(long, value_name = "NAME|PORT", requires = "into")]
    pub listener: Vec<String>,
    /// Confirm that this filter, field, cluster or route table also works for a detached request,
    /// which reaches the service through a second, internal listener. Where --into can't tell, it
    /// otherwise lets the route run inline. rule:NAME lets a rule with `on_unknown: release` run
    /// inline. May be repeated.
    #[arg(long, value_name = "NAME", requires = "into")]
    pub vouch_for: Vec<String>,
    /// The filter to use, if the file has several.
    #[arg(long, value_name = "NAME")]
    pub filter: Option<String>,
    /// The build of the filter; the default is native if the store has a `url`.
    #[arg(long, value_enum)]
    pub host: Option<Build>,
    /// The kind of store; by default that of the configuration.
    #[arg(long, value_enum)]
    pub topology: Option<Topology>,
    /// The address or URL of Redis or of its HTTP gateway; several for a Redis Cluster. It replaces
    /// the embedded store, and that of the field `run` [default: 127.0.0.1:6379, for a
    /// configuration with store.redis].
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    pub redis: Vec<String>,
    /// The address of `idempotency serve-store`, for a configuration with store.redis.service.
    #[arg(long, value_name = "HOST:PORT", conflicts_with_all = ["redis", "tls", "password_file", "topology"])]
    pub store_service: Option<String>,
    /// Connect to Redis with TLS.
    #[arg(long)]
    pub tls: bool,
    /// The CAs that Envoy trusts for Redis, and for an https:// service [default:
    /// /etc/ssl/certs/ca-certificates.crt].
    #[arg(long, value_name = "FILE")]
    pub ca: Option<String>,
    /// A file that holds the password of Redis, without a line break.
    #[arg(long, value_name = "FILE")]
    pub password_file: Option<String>,
    /// The user of Redis, together with --password-file.
    #[arg(long, value_name = "NAME", requires = "password_file")]
    pub user: Option<String>,
    /// Has no effect: the Redis listener has no socket.
    #[arg(long, value_name = "PATH")]
    pub socket: Option<String>,
    /// The path from which Envoy loads the module [default: the one beside this program, or in
    /// dist/].
    #[arg(long, value_name = "FILE")]
    pub module: Option<String>,
    /// Also skip the filter for paths that no rule covers, not only for safe methods. Don't use it
    /// if routes name a rule in their metadata. `--into` decides this itself for the routes in its
    /// file.
    #[arg(long)]
    pub skip_uncovered: bool,
    /// Print a complete bootstrap.
    #[arg(long)]
    pub whole: bool,
    /// The address or URL of the service, with --whole.
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:8080")]
    pub upstream: String,
    /// The port for clients, with --whole.
    #[arg(long, default_value_t = 10000)]
    pub port: u16,
    /// The port of the admin interface, with --whole.
    #[arg(long, default_value_t = 9901)]
    pub admin_port: u16,
}

/// The two builds of the filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Build {
    /// The Wasm module.
    Wasm,
    /// The native module, for Envoy 1.39 or newer: docs/reference/native.md.
    Native,
}

/// Where the records are.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Topology {
    /// In the Envoy process.
    Embedded,
    /// In one Redis or Valkey.
    Redis,
    /// In a Redis Cluster.
    RedisCluster,
}

impl Args {
    pub fn ca_file(&self) -> &str {
        self.ca.as_deref().unwrap_or(DEFAULT_CA)
    }
}
