//! `idempotency envoy-snippet`: the filter, the links and the clusters for a plugin configuration.

use std::path::{Path, PathBuf};

use envoy_configuration::address::{Address, Protocol};
use envoy_configuration::blocks::{self, Endpoints, Link, Login, Nodes, Password, Peer, Scalar, Store, Tls};
use envoy_configuration::snippet::{self, Snippet};
use idempotency::config::{Config, RedisConfig, StoreConfig, shown};
use idempotency_lint::{NEEDS_URL, NEEDS_URL_ADVICE};
use idempotency_manifest::{self as manifest, Loaded};
use idempotency_settings::{
    self as resolved, Client, ConfigFile, Given, Settings, StoreArgs, StoreOptions, envoy_address,
};

use crate::exit::{Exit, Failure};
use crate::output::Output;

const DEFAULT_REDIS: &str = "127.0.0.1:6379";
const DEFAULT_CA: &str = "/etc/ssl/certs/ca-certificates.crt";

/// Print the Envoy configuration that a plugin configuration needs.
///
/// Without --whole: one YAML document with the parts to paste, under http_filters, bootstrap_extensions, listeners and
/// clusters. With --whole: a complete bootstrap in front of one service.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  \
    idempotency envoy-snippet plugin.json --redis redis.internal:6379 --tls\n  \
    idempotency envoy-snippet plugin.json --whole --upstream 127.0.0.1:8080 > envoy.yaml && envoy -c envoy.yaml")]
pub struct Args {
    /// A plugin configuration, or a file that contains one: see `validate`; - is standard input.
    file: PathBuf,
    /// The filter to use, if the file has several.
    #[arg(long, value_name = "NAME")]
    filter: Option<String>,
    /// The build of the filter; the default is native if the store has a `url`.
    #[arg(long, value_enum)]
    host: Option<Build>,
    /// The kind of store; by default that of the configuration.
    #[arg(long, value_enum)]
    topology: Option<Topology>,
    /// The address or URL of Redis or of its HTTP gateway; several for a Redis Cluster. It replaces a store in memory, and that of
    /// the member `run` [default: 127.0.0.1:6379, for a configuration with store.redis].
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    redis: Vec<String>,
    /// The address of `idempotency serve-store`, for a configuration with store.redis.service.
    #[arg(long, value_name = "HOST:PORT", conflicts_with_all = ["redis", "tls", "password_file", "topology"])]
    store_service: Option<String>,
    /// Connect to Redis with TLS.
    #[arg(long)]
    tls: bool,
    /// The certificate authorities that Envoy trusts for Redis, and for an https:// service [default: /etc/ssl/certs/ca-certificates.crt].
    #[arg(long, value_name = "FILE")]
    ca: Option<String>,
    /// A file that holds the password of Redis, without a line break.
    #[arg(long, value_name = "FILE")]
    password_file: Option<String>,
    /// The user of Redis, together with --password-file.
    #[arg(long, value_name = "NAME", requires = "password_file")]
    user: Option<String>,
    /// Has no effect: the link to Redis listens on no socket.
    #[arg(long, value_name = "PATH")]
    socket: Option<String>,
    /// The path from which Envoy loads the module [default: the one beside this command, or in dist/].
    #[arg(long, value_name = "FILE")]
    module: Option<String>,
    /// Also skip the filter for paths that no rule covers, not only for safe methods. Don't use it if routes name a rule in
    /// their metadata.
    #[arg(long)]
    skip_uncovered: bool,
    /// Print a complete bootstrap.
    #[arg(long)]
    whole: bool,
    /// The address or URL of the service, with --whole.
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:8080")]
    upstream: String,
    /// The port for clients, with --whole.
    #[arg(long, default_value_t = 10000)]
    port: u16,
    /// The port of the admin interface, with --whole.
    #[arg(long, default_value_t = 9901)]
    admin_port: u16,
}

/// The two builds of the filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Build {
    /// The Wasm module.
    Wasm,
    /// The native module, for Envoy 1.39 or newer: docs/native.md.
    Native,
}

/// Where the records are.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Topology {
    /// In the Envoy process.
    Embedded,
    /// In one Redis or Valkey.
    Redis,
    /// In a Redis Cluster.
    RedisCluster,
}

pub fn run(args: &Args, output: &Output) -> Result<Exit, Failure> {
    let Loaded { json, config } = load(args, output)?;
    if args.socket.is_some() {
        output.warn("--socket has no effect: the link to Redis listens on no socket");
    }
    let has_url = config.redis().is_some_and(|redis| redis.server.is_some());
    let is_native = args.host.map_or(has_url, |host| host == Build::Native);
    let file = args.file.display().to_string();
    if has_url && !is_native {
        let message = "store.redis.url is for the native module: give store.redis.cluster, or --host native";
        return Err(Failure::usage(format!("{file}: {message}")));
    }
    if is_native && !has_url && config.redis().is_some() {
        return Err(Failure::usage(format!("{file}: {NEEDS_URL}; {NEEDS_URL_ADVICE}")));
    }
    let topology = if is_native { Topology::Embedded } else { topology(args, &config)? };
    let service = store_service(args.store_service.as_deref(), &config)?;
    let built = if is_native { "libidempotency.so" } else { "idempotency.wasm" };
    let module = args.module.clone().unwrap_or_else(|| module(built));
    let store = match (config.redis().filter(|_| !is_native), service) {
        (None, _) => None,
        (Some(redis), Some(address)) => Some(Store::Service {
            name: redis.cluster.clone(),
            nodes: Endpoints::Nodes(Nodes::new([&address])),
        }),
        (Some(redis), None) => Some(redis_store(args, redis, topology, output)?),
    };
    if snippet::has_direct_rule(&config) && !args.whole {
        output.warn("detached_direct also needs a change of the service's cluster: --whole shows it");
    }
    warn_of_longer_executions(&config, output);
    let upstream = Address::verbatim(&args.upstream, Protocol::Http);
    let upstream = upstream.map_or_else(|| Address::parse_upstream(&args.upstream), Ok);
    let upstream = upstream.map_err(|why| Failure::usage(format!("--upstream: {why}")))?;
    warn_of_unused_options(args, store.as_ref(), is_native, &upstream, output);
    if config.protects_grpc() && !args.whole {
        eprintln!("note: gRPC also needs HTTP/2 in the service's cluster: --whole shows it");
    }
    let snippet = Snippet {
        config: &config,
        json: &json,
        is_native,
        module: &module,
        skips_uncovered: args.skip_uncovered,
        store,
        upstream,
        authorities: args.authorities(),
        port: args.port,
        admin_port: args.admin_port,
    };
    let text = if args.whole { snippet.whole() } else { snippet.excerpt() };
    if output.json {
        output.print_json(&serde_json::json!({ "yaml": text }));
    } else {
        output.print(&text);
    }
    Ok(Exit::Ok)
}

impl Args {
    fn authorities(&self) -> &str {
        self.ca.as_deref().unwrap_or(DEFAULT_CA)
    }
}

/// The configuration that the filter gets. `--redis` puts the records into Redis, as it does for `run`.
fn load(args: &Args, output: &Output) -> Result<Loaded, Failure> {
    let file = ConfigFile::read(&args.file, args.filter.as_deref())?;
    let settings = Settings::for_rules(&StoreArgs::default(), &file)?;
    output.warn_of(settings.warnings.iter().chain(&file.warning()));
    let loaded = settings.load(&file)?;
    let is_on_database = matches!(settings.store, resolved::Store::Database(_));
    let moves_to_redis = !args.redis.is_empty()
        && args.topology != Some(Topology::Embedded)
        && (is_on_database || loaded.config.redis().is_none());
    if file.run.is_some() {
        let tokens =
            if settings.options.jwks.is_some() { ", and put a jwt_authn filter in front" } else { "" };
        eprintln!("note: the member `run` is left out: give the addresses as options{tokens}");
        if is_on_database && !moves_to_redis {
            eprintln!("note: your own Envoy reaches a file or PostgreSQL through `serve-store --store`");
        }
    }
    if args.redis.is_empty() && args.store_service.is_none() {
        output.warn_of(StoreArgs::unread_variables("envoy-snippet"));
    }
    if !moves_to_redis {
        return Ok(loaded);
    }
    if args.host == Some(Build::Native) {
        return Err(Failure::usage(
            "--redis: the native module has its own client: put the address into store.redis.url",
        ));
    }
    args.redis.iter().try_for_each(|text| redis_address(text).map(drop))?;
    let cluster = args.topology.map_or(args.redis.len() > 1, |topology| topology == Topology::RedisCluster);
    let flags =
        StoreArgs::from_flags(StoreOptions { redis: args.redis.clone(), cluster, ..StoreOptions::default() });
    let store = Settings::resolve(&Given::from(&flags), None, Client::Service)?.store;
    Ok(settings.with_store(store).complete(&file)?)
}

/// `store` is Envoy's way to the records, if it needs one.
fn warn_of_unused_options(
    args: &Args,
    store: Option<&Store>,
    is_native: bool,
    upstream: &Address,
    output: &Output,
) {
    let (has_address, has_login, has_tls) = match store {
        Some(Store::Link(link)) => (true, true, link.tls.is_some()),
        Some(Store::Gateway { tls, .. }) => (true, false, tls.is_some()),
        Some(Store::Service { .. }) | None => (false, false, false),
    };
    let why = match store {
        Some(Store::Gateway { .. }) => "the store is an HTTP gateway",
        Some(Store::Link(_) | Store::Service { .. }) => "no connection has TLS",
        None if is_native => "the native module takes its store from the configuration",
        None => "the records are in Envoy's memory",
    };
    let has_nodes = args.topology == Some(Topology::RedisCluster)
        || (is_native && args.topology == Some(Topology::Redis));
    let unused = [
        ("--redis", !args.redis.is_empty() && !has_address),
        ("--tls", args.tls && !has_address),
        ("--password-file", args.password_file.is_some() && !has_login),
        ("--user", args.user.is_some() && !has_login),
        ("--topology", has_nodes && !has_login),
        ("--ca", args.ca.is_some() && !has_tls && !upstream.is_tls),
    ];
    for (flag, _) in unused.iter().filter(|(_, is_unused)| *is_unused) {
        output.warn(&format!("{flag} has no effect: {why}"));
    }
}

/// Names the rules whose requests the one route ends early.
fn warn_of_longer_executions(config: &Config, output: &Output) {
    let Some(shortest) = snippet::shortest_execution(config) else { return };
    for rule in config.rules_through_listener().filter(|rule| rule.execute_timeout() > Some(shortest)) {
        output.warn(&format!(
            "the route ends requests after {}, the shortest execute_timeout: give rule {} a route of its own",
            shown(shortest),
            rule.name
        ));
    }
}

/// The module's absolute path, because Envoy may have another working directory.
fn module(name: &str) -> String {
    let beside = std::env::current_exe().ok().and_then(|own| Some(own.parent()?.join(name)));
    let built = Path::new("dist").join(name);
    let found = beside.filter(|path| path.is_file()).or_else(|| built.canonicalize().ok());
    if found.is_none() && built.extension().is_some_and(|extension| extension == "wasm") {
        eprintln!(
            "note: there is no {}: write the module with `idempotency module FILE`, and add --module FILE",
            built.display()
        );
    }
    found.unwrap_or(built).display().to_string()
}

/// The way to Redis or to its HTTP gateway, with the addresses, the password and TLS.
fn redis_store(
    args: &Args,
    redis: &RedisConfig,
    topology: Topology,
    output: &Output,
) -> Result<Store, Failure> {
    let has_gateway = redis.gateway.is_some();
    let parse = |text: &str| match Address::verbatim(text, Protocol::Http) {
        _ if !has_gateway => redis_address(text),
        Some(address) => Ok(address),
        None => parse_http("--redis", text),
    };
    let texts = args.redis.iter().map(String::as_str).chain(args.redis.is_empty().then_some(DEFAULT_REDIS));
    let addresses: Vec<Address> = texts.map(parse).collect::<Result<_, _>>()?;
    if addresses.iter().any(|address| address.password.is_some()) {
        return Err(Failure::usage(
            "--redis has a password, which doesn't belong in arguments or in Envoy's configuration: use --password-file",
        ));
    }
    let user = args.user.as_deref().or_else(|| addresses.iter().find_map(|address| address.user.as_deref()));
    let login = match &args.password_file {
        Some(file) => {
            warn_of_line_break(file, output);
            Some(Login { user: user.map(Scalar::quoted), password: Password::File(Scalar::quoted(file)) })
        }
        None if user.is_some() => return Err(Failure::usage("--redis has a user: add --password-file")),
        None => None,
    };
    let is_tls = args.tls || addresses.iter().any(|address| address.is_tls);
    let nodes = Nodes::new(&addresses);
    let tls = is_tls.then(|| Tls::new(Peer::Store, &nodes.sockets, Scalar::quoted(args.authorities())));
    if has_gateway {
        return Ok(Store::Gateway { name: redis.cluster.clone(), nodes, tls });
    }
    let is_cluster = topology == Topology::RedisCluster;
    let topology = if is_cluster { blocks::Topology::CLUSTER } else { blocks::Topology::Single };
    Ok(Store::Link(Link { login, tls, ..Link::from_config(redis, topology, nodes) }))
}

/// Envoy sends the whole file as the password, and has no setting to trim it.
fn warn_of_line_break(file: &str, output: &Output) {
    if Path::new(file).is_file()
        && manifest::limits::read(file.as_ref()).is_ok_and(|password| password.ends_with(b"\n"))
    {
        let quoted = shlex::try_quote(file).unwrap_or(file.into());
        output.warn(&format!("{file} ends with a line break, which Envoy sends as a part of the password, so Redis will refuse it: \
             run `password=$(tr -d '\\r\\n' < {quoted}) && printf %s \"$password\" > {quoted}`"));
    }
}

fn topology(args: &Args, config: &Config) -> Result<Topology, Failure> {
    let asked = args.topology;
    match (&config.store, asked) {
        (StoreConfig::SharedData(_), None | Some(Topology::Embedded)) => Ok(Topology::Embedded),
        (StoreConfig::Redis(_), None) if args.redis.len() > 1 => Ok(Topology::RedisCluster),
        (StoreConfig::Redis(_), None) => Ok(Topology::Redis),
        (StoreConfig::Redis(_), Some(topology @ (Topology::Redis | Topology::RedisCluster))) => Ok(topology),
        (StoreConfig::SharedData(_), Some(_)) => Err(Failure::usage(
            "the configuration's store is shared_data, and the topology asked for needs store.redis",
        )),
        (StoreConfig::Redis(_), Some(Topology::Embedded)) => Err(Failure::usage(
            "the configuration's store is redis, and the topology asked for needs store.shared_data",
        )),
    }
}

/// The address in `--store-service`, which a configuration with `store.redis.service` needs and no other takes.
fn store_service(given: Option<&str>, config: &Config) -> Result<Option<Address>, Failure> {
    const OPTION: &str = "--store-service";
    let has_service = config.redis().is_some_and(|redis| redis.service.is_some());
    match (given, has_service) {
        (None, false) => Ok(None),
        (None, true) => {
            Err(Failure::usage(format!("the configuration has store.redis.service: add {OPTION} HOST:PORT")))
        }
        (Some(_), false) => {
            Err(Failure::usage(format!("{OPTION} needs a configuration with store.redis.service")))
        }
        (Some(text), true) => match parse_http(OPTION, text)? {
            address if address.is_tls => {
                Err(Failure::usage(format!("{OPTION}: the store service has no TLS: give HOST:PORT")))
            }
            address => Ok(Some(address)),
        },
    }
}

fn redis_address(text: &str) -> Result<Address, Failure> {
    let address = Address::verbatim(text, Protocol::Redis).map_or_else(|| envoy_address(text), Ok);
    address.map_err(|why| Failure::usage(format!("--redis: {why}")))
}

fn parse_http(option: &str, text: &str) -> Result<Address, Failure> {
    Address::parse_http(text).map_err(|why| Failure::usage(format!("{option}: {why}")))
}
