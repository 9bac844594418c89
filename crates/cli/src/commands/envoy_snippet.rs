//! `idempotency envoy-snippet`: the filter, the links and the clusters for a plugin configuration.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use envoy_configuration::address::{Address, Protocol};
use envoy_configuration::fill::{self, Login};
use envoy_configuration::{
    EXECUTION, GATEWAY, LINK, LUA, NATIVE, Parts, REDIS_CLUSTER, ROUTE_SECONDS, SNIPPET, SNIPPET_ADDITIONS,
};
use idempotency::config::{BodyFrom, Config, InFlight, Rule, StoreConfig, shown};
use idempotency_lint::{NEEDS_URL, NEEDS_URL_ADVICE};
use idempotency_manifest::{self as manifest, Loaded};

use crate::args::address::parse_upstream;
use crate::args::redis::envoy_address;
use crate::exit::{Exit, Failure};
use crate::output::Output;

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
    /// The address or URL of Redis or of its HTTP gateway; several for a Redis Cluster.
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:6379")]
    redis: Vec<String>,
    /// The address of `idempotency serve-store`, for a configuration with store.redis.service.
    #[arg(long, value_name = "HOST:PORT", conflicts_with_all = ["redis", "tls", "password_file", "topology"])]
    store_service: Option<String>,
    /// Connect to Redis with TLS.
    #[arg(long)]
    tls: bool,
    /// The certificate authorities that Envoy trusts for Redis, and for an https:// service.
    #[arg(long, value_name = "FILE", default_value = "/etc/ssl/certs/ca-certificates.crt")]
    ca: String,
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
    let Loaded { json, config } = manifest::load(&args.file, args.filter.as_deref())?;
    if args.socket.is_some() {
        eprintln!("warning: --socket has no effect: the link to Redis listens on no socket");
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
    let mut files = vec![];
    if topology != Topology::Embedded {
        files.push(LINK);
    }
    if topology == Topology::RedisCluster {
        files.push(REDIS_CLUSTER);
    }
    let service = store_service(args.store_service.as_deref(), &config)?;
    let has_gateway = config.redis().is_some_and(|redis| redis.gateway.is_some());
    let is_http = has_gateway || service.is_some();
    if is_http {
        files.push(GATEWAY);
    }
    let longest_execution = longest_execution(&config);
    let has_listener = config.rules_through_listener().next().is_some();
    if has_listener {
        files.push(EXECUTION);
    }
    let needs_listeners = !files.is_empty();
    if is_native {
        files.push(NATIVE);
    } else if config.protects_grpc() {
        files.push(LUA);
    }
    files.extend([SNIPPET, SNIPPET_ADDITIONS]);
    let mut parts = Parts::new(&files);
    parts.set("plugin", json.trim());
    let built = if is_native { "libidempotency.so" } else { "idempotency.wasm" };
    parts.set("module", format!("{:?}", args.module.clone().unwrap_or_else(|| module(built))));
    parts.set("oldest", if is_native { "1.39" } else { "1.36" });
    if is_native {
        let source = parts.text("module_file");
        parts.set("module_source", source);
    }
    fill::set_environment(&mut parts, &config);
    if let (StoreConfig::Redis(redis), false) = (&config.store, is_native) {
        fill::set_link(&mut parts, redis, topology == Topology::RedisCluster);
        match service {
            Some(address) => fill::set_store_service(&mut parts, address),
            None => set_redis(&mut parts, args, has_gateway)?,
        }
    }
    if config.body_from == BodyFrom::Reader && !is_native {
        parts.choose("filter_in_front", "snippet_reader");
    }
    if let (Some(cluster), Some(longest)) = (&config.execute_cluster, longest_execution) {
        parts.set("execution_name", cluster);
        parts.set("execution_idle", format!("{}s", idle_seconds(longest)));
    }
    if let Some(longest) = longest_execution.filter(|_| config.active_rules().any(|rule| rule.is_direct)) {
        parts.set("direct_idle", format!("{}s", longest.saturating_add(10).max(20)));
        parts.choose("idle", "idle_of_direct").choose("upstream_filters", "upstream_filters_of_direct");
        if !args.whole {
            eprintln!(
                "warning: detached_direct also needs a change of the service's cluster: --whole shows it"
            );
        }
    }
    set_route_timeout(&mut parts, &config);
    outlast_waiting(&mut parts, &config, longest_execution);
    if args.skip_uncovered {
        skip_other_paths(&mut parts, &config);
    }
    set_surroundings(&mut parts, args, &config)?;
    if config.protects_grpc() {
        parts = fill::with_grpc(parts, &config);
        if !args.whole {
            eprintln!("note: gRPC also needs HTTP/2 in the service's cluster: --whole shows it");
        }
    }
    let text = parts.text(match (args.whole, needs_listeners) {
        (true, _) => "file",
        (false, _) if is_http && !has_listener => "snippet_gateway",
        (false, true) => "snippet",
        (false, false) => "snippet_filter",
    });
    if output.json {
        output.print_json(&serde_json::json!({ "yaml": text + "\n" }));
    } else {
        output.print(&(text + "\n"));
    }
    Ok(Exit::Ok)
}

/// All rules share one route, which must time out before the filter gives up on any of them.
fn set_route_timeout(parts: &mut Parts, config: &Config) {
    let Some(shortest) = config.rules_through_listener().filter_map(Rule::execute_timeout).min() else {
        let wait = longest_wait(config);
        if wait.as_secs_f64() > ROUTE_SECONDS {
            parts.set("timeout", format!("{}s", wait.as_secs_f64()));
            parts.choose("route_timeout", "timeout_of_waiting");
        }
        return;
    };
    parts.set("timeout", format!("{}s", fill::route_timeout(shortest).as_secs_f64()));
    parts.choose("route_timeout", "timeout_of_detached");
    for rule in config.rules_through_listener().filter(|rule| rule.execute_timeout() > Some(shortest)) {
        eprintln!(
            "warning: the route ends requests after {}, the shortest execute_timeout: give rule {} a route of its own",
            shown(shortest),
            rule.name
        );
    }
}

/// Raises the idle timeout if it would end a duplicate that still waits.
fn outlast_waiting(parts: &mut Parts, config: &Config, longest_execution: Option<u64>) {
    let wait = longest_wait(config).as_secs();
    if wait >= idle_seconds(longest_execution.unwrap_or(0)) {
        parts.set("execution_idle", format!("{}s", idle_seconds(wait)));
    }
}

fn longest_wait(config: &Config) -> Duration {
    let waiting = config.active_rules().filter(|rule| rule.in_flight == InFlight::Wait);
    waiting.map(|rule| rule.wait_timeout).max().unwrap_or_default()
}

/// The idle timeout for requests that may be idle for so many seconds.
fn idle_seconds(longest: u64) -> u64 {
    longest.saturating_add(10).max(20)
}

/// Skips the filter for plain paths that have no rule's prefix.
fn skip_other_paths(parts: &mut Parts, config: &Config) {
    let prefixes: BTreeSet<&str> = config.rules.iter().map(|rule| rule.matcher.path.beginning()).collect();
    if prefixes.iter().any(|prefix| prefix.len() < 2) {
        return;
    }
    let mut list = Vec::new();
    for prefix in &prefixes {
        parts.set("covered_prefix", format!("{prefix:?}"));
        list.push(parts.text("covered_path"));
    }
    let paths = if let [one] = list.as_slice() {
        one.clone()
    } else {
        let items = list.iter().map(|path| format!("- {}", path.replace('\n', "\n  ")));
        parts.set("covered_path_list", items.collect::<Vec<_>>().join("\n"));
        parts.text("several_paths")
    };
    parts.set("covered_paths", paths);
    let matcher = parts.text("skip_other_paths");
    parts.set("other_paths", matcher);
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

/// Sets the additional parts that `--whole` needs.
fn set_surroundings(parts: &mut Parts, args: &Args, config: &Config) -> Result<(), Failure> {
    let upstream = Address::verbatim(&args.upstream, Protocol::Http);
    fill::set_upstream(parts, &upstream.map_or_else(|| parse_upstream(&args.upstream), Ok)?, &args.ca);
    parts.set("port", args.port.to_string()).set("admin_port", args.admin_port.to_string());
    parts.set("buffer_limit", fill::buffer_limit(config).to_string());
    if !config.active_rules().all(|rule| rule.trust_route_retries) {
        // A rule that distrusts retries would record a failure after one, even if nothing executed.
        parts.set("retries", "");
    }
    Ok(())
}

/// Sets the Redis cluster's addresses, password and TLS.
fn set_redis(parts: &mut Parts, args: &Args, has_gateway: bool) -> Result<(), Failure> {
    let protocol = if has_gateway { Protocol::Http } else { Protocol::Redis };
    let parse = |text: &String| match Address::verbatim(text, protocol) {
        Some(address) => Ok(address),
        None if has_gateway => parse_http("--redis", text),
        None => envoy_address("--redis", text),
    };
    let addresses: Vec<Address> = args.redis.iter().map(parse).collect::<Result<_, _>>()?;
    if addresses.iter().any(|address| address.password.is_some()) {
        return Err(Failure::usage(
            "--redis has a password, which doesn't belong in arguments or in Envoy's configuration: use --password-file",
        ));
    }
    let user = args.user.as_deref().or_else(|| addresses.iter().find_map(|address| address.user.as_deref()));
    let login = match &args.password_file {
        Some(file) => {
            warn_of_line_break(file);
            Some(Login { user, source: format!("filename: {file:?}") })
        }
        None if user.is_some() => return Err(Failure::usage("--redis has a user: add --password-file")),
        None => None,
    };
    let is_tls = args.tls || addresses.iter().any(|address| address.is_tls);
    fill::set_redis(parts, &addresses, login, is_tls.then_some(&args.ca));
    Ok(())
}

/// Envoy sends the whole file as the password, and has no setting to trim it.
fn warn_of_line_break(file: &str) {
    if Path::new(file).is_file()
        && manifest::limits::read(file.as_ref()).is_ok_and(|password| password.ends_with(b"\n"))
    {
        let quoted = shlex::try_quote(file).unwrap_or(file.into());
        eprintln!(
            "warning: {file} ends with a line break, which Envoy sends as a part of the password, so Redis will refuse it: \
             run `password=$(tr -d '\\r\\n' < {quoted}) && printf %s \"$password\" > {quoted}`"
        );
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

fn longest_execution(config: &Config) -> Option<u64> {
    let longest = config.longest_execute_timeout()?;
    u64::try_from(longest.as_millis().div_ceil(1000)).ok()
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

fn parse_http(option: &str, text: &str) -> Result<Address, Failure> {
    Address::parse_http(text).map_err(|why| Failure::usage(format!("{option}: {why}")))
}
