//! The arguments of `idempotency envoy-snippet`.

use std::path::PathBuf;

use idempotency_protect::own::link::DEFAULT_CA;

/// Print the Envoy configuration that the filter's settings need.
///
/// With --into, the command prints your own bootstrap with the filter added, and lists its other
/// changes on standard error. With --whole, it prints a new bootstrap for an Envoy in front of one
/// service.
///
/// With neither flag, the command prints one YAML document with the parts to paste into your
/// bootstrap. The parts are under `http_filters`, `bootstrap_extensions`, `layered_runtime`,
/// `listeners` and `clusters`.
///
/// If the settings have the section `envoy`, the command takes the store from it, and refuses an
/// option that contradicts it. With that section, you can also use `protect`. It does the same as
/// --into, but reads all its options from the file.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  \
    idempotency envoy-snippet idempotency.yaml --into envoy.yaml --against protected.yaml --output protected.yaml\n  \
    idempotency envoy-snippet plugin.json --redis redis.internal:6379 --tls\n  \
    idempotency envoy-snippet plugin.json --whole --upstream 127.0.0.1:8080 --output envoy.yaml")]
pub struct Args {
    /// A file with the filter's settings, or an Envoy or mesh file that contains them. Pass - for
    /// standard input.
    pub file: PathBuf,
    /// Print this Envoy bootstrap with the filter added. Pass - for standard input. The file itself
    /// is not changed.
    ///
    /// The command exits with code 4 if the bootstrap already has the filter, or if a request could
    /// run twice.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["whole", "upstream", "port", "admin_port"])]
    pub into: Option<PathBuf>,
    /// Write to this file instead of standard output. It can't be one of the input files.
    ///
    /// The command replaces the file atomically, and only on success, so after an error Envoy still
    /// has the previous file. The command warns about changes that affect retries of earlier
    /// requests. If the file name ends in .json, the output is JSON.
    #[arg(long, value_name = "FILE")]
    pub output: Option<PathBuf>,
    /// Compare the result with this older file or folder, as `validate --against` does. If the
    /// comparison finds an error, the command writes nothing and exits with code 1. The file
    /// doesn't have to exist if it is also the file of --output. Can be repeated.
    #[arg(long, value_name = "OLD")]
    pub against: Vec<PathBuf>,
    /// Don't report the finding with this code, as in `validate`. Can be repeated.
    #[arg(long, value_name = "CODE")]
    pub allow: Vec<String>,
    /// The listener to add the filter to, if the bootstrap of --into has several HTTP listeners.
    /// Can be repeated.
    #[arg(long, value_name = "NAME|PORT", requires = "into")]
    pub listener: Vec<String>,
    /// Confirm that this filter, field, cluster or route table also works for a detached request. A
    /// detached request reaches your service through a second, internal listener. If --into can't
    /// tell whether a setting works there, and you don't confirm it, the route runs inline. A
    /// client that disconnects then cancels its request.
    ///
    /// Pass rule:NAME to let a rule with `on_unknown: release` run inline. The retry of a cancelled
    /// request then runs again. Can be repeated.
    #[arg(long, value_name = "NAME", requires = "into")]
    pub vouch_for: Vec<String>,
    /// The name of the filter to use, if the file contains several filters.
    #[arg(long, value_name = "NAME")]
    pub filter: Option<String>,
    /// Which build of the filter to use. The default is `native` if the store has a `url`.
    #[arg(long, value_enum)]
    pub host: Option<Build>,
    /// The kind of store. By default, the command takes it from the configuration.
    #[arg(long, value_enum)]
    pub topology: Option<Topology>,
    /// The address or URL of Redis, or of its HTTP gateway. For a Redis Cluster, you can pass
    /// several addresses. This Redis replaces the embedded store, and any store under `run` in the
    /// file [default: 127.0.0.1:6379, if the configuration has store.redis].
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    pub redis: Vec<String>,
    /// The address of `idempotency serve-store`, if the configuration has store.redis.service.
    #[arg(long, value_name = "HOST:PORT", conflicts_with_all = ["redis", "tls", "password_file", "topology"])]
    pub store_service: Option<String>,
    /// Connect to Redis with TLS.
    #[arg(long)]
    pub tls: bool,
    /// A file with the CA certificates that Envoy trusts for Redis, and for an https:// service
    /// [default: /etc/ssl/certs/ca-certificates.crt].
    #[arg(long, value_name = "FILE")]
    pub ca: Option<String>,
    /// A file that contains the Redis password, without a line break.
    #[arg(long, value_name = "FILE")]
    pub password_file: Option<String>,
    /// The Redis user. This option needs --password-file.
    #[arg(long, value_name = "NAME", requires = "password_file")]
    pub user: Option<String>,
    /// The path from which Envoy loads the module [default: the module beside this program, or in
    /// dist/].
    #[arg(long, value_name = "FILE")]
    pub module: Option<String>,
    /// Let requests skip the filter if no rule covers their path. Without this flag, only safe
    /// methods such as GET skip the filter. Don't use the flag if routes select a rule in their
    /// metadata. With --into, the command decides this itself for the routes in your bootstrap.
    #[arg(long)]
    pub skip_uncovered: bool,
    /// Print a complete bootstrap.
    #[arg(long)]
    pub whole: bool,
    /// The address or URL of your service, for --whole.
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:8080")]
    pub upstream: String,
    /// The port that clients connect to, for --whole.
    #[arg(long, default_value_t = 10000)]
    pub port: u16,
    /// The port of Envoy's admin interface, for --whole.
    #[arg(long, default_value_t = 9901)]
    pub admin_port: u16,
}

/// The two builds of the filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Build {
    /// The Wasm module.
    Wasm,
    /// The native module, for Envoy 1.39 or newer. See docs/reference/native.md.
    Native,
}

/// Where the records are.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Topology {
    /// The records are in the Envoy process.
    Embedded,
    /// The records are in one Redis or Valkey.
    Redis,
    /// The records are in a Redis Cluster.
    RedisCluster,
}

impl Args {
    pub fn ca_file(&self) -> &str {
        self.ca.as_deref().unwrap_or(DEFAULT_CA)
    }
}
