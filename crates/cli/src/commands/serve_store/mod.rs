//! `idempotency serve-store`: the arguments, the log and the signals of the store service.

mod check;
mod target;

use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use idempotency_redis_client::Redis;
use idempotency_run::store_marker;
use idempotency_settings::{
    self as resolved, Database, SERVICE_TOKEN as TOKEN, StoreArgs, parse_duration,
};
use idempotency_sql_store::{NEW_STORE_RISK, Purpose};
use idempotency_store_service::{Limits, Settings, Store, Token, block_on, serve};
use log::{LevelFilter, Log, Metadata, Record};
use rustix::process::{Resource, getrlimit, setrlimit};
use serde_json::json;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};

use self::target::{Flags, Target};
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::running::store_service::store_digest;

const SECOND_TOKEN: &str = "IDEMPOTENCY_STORE_SECOND_TOKEN";

/// Run the store service, which connects filters to PostgreSQL or Redis.
///
/// Filters call the store service over HTTP/2, for example in a mesh. The store service keeps no
/// state, and performs only the operations that the filter needs.
///
/// Filters must send the token that is in IDEMPOTENCY_STORE_TOKEN, or else in the file
/// envoy.store_token_file. While you rotate the token, they can also send the token in
/// IDEMPOTENCY_STORE_SECOND_TOKEN. The token is optional only on a loopback address, or with
/// --no-token.
///
/// In the folder where you ran `protect`, the command needs no flags. It then serves the store of
/// the file that `protect` last wrote.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The IP address and port that filters connect to, such as 0.0.0.0:9000. Port 0 picks any free
    /// port.
    #[arg(long, value_name = "ADDRESS")]
    listen: Option<SocketAddr>,
    /// Use this file instead of --listen and --store. Pass the filter's settings with the section
    /// `envoy`, or the file that `protect` wrote [default: idempotency.yaml, unless you pass
    /// --listen and --store].
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Serve /healthz, /readyz and /metrics at this IP address and port. These paths need no token.
    #[arg(long, value_name = "ADDRESS")]
    admin_listen: Option<SocketAddr>,
    /// Refuse operations on records that don't have this prefix. Set it to the value of
    /// `store.redis.key_prefix` [default: idem:].
    #[arg(long, value_name = "PREFIX")]
    key_prefix: Option<String>,
    /// Confirm the claim of a key, or a stored result, only after this many Redis replicas have it.
    /// The number must cover every replica that can be promoted. Otherwise a request can run twice
    /// after a failover.
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(u32).range(..=64))]
    min_replicas: u32,
    /// Don't require a token. Use this only if your mesh's mTLS and policy let nobody but the
    /// filters reach --listen.
    #[arg(long)]
    no_token: bool,
    /// How long to keep serving after SIGTERM. This gives each Envoy time to learn that this
    /// instance is no longer ready.
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = idempotency_settings::parse_duration_or_zero)]
    drain_time: Duration,
    /// Ask filters to reconnect after this time, so that new instances get a share of the
    /// connections.
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = parse_duration)]
    max_connection_age: Duration,
    /// Serve nothing, and exit with 1 if the store of --store or --redis can lose records. A store
    /// that can't be asked passes. The Helm chart runs this before a first install.
    #[arg(long, conflicts_with = "config")]
    check: bool,
    /// With --check, accept the finding with this code. May be repeated.
    #[arg(long, value_name = "CODE", requires = "check")]
    allow: Vec<String>,
    #[command(flatten)]
    store: StoreArgs,
}

pub fn run(args: &Args, output: &Output) -> Result<Exit, Failure> {
    if args.check {
        return check::run(args, output);
    }

    let flags = Flags {
        config: args.config.as_deref(),
        listen: args.listen,
        key_prefix: args.key_prefix.as_deref(),
        store: &args.store,
    };
    let target = Target::find(flags, output)?;
    let listen = target.listen;
    let settings = Settings {
        key_prefix: target.key_prefix.clone(),
        store_digest: store_digest(&target.settings.store),
        tokens: args.tokens(&target)?,
        drain_time: args.drain_time,
        max_connection_age: args.max_connection_age,
        limits: Limits::default(),
    };

    if log::set_logger(&StandardError).is_ok() {
        log::set_max_level(LevelFilter::Info);
    }
    raise_open_file_limit();
    let store = args.open(target.settings, target.folder.as_deref(), output)?;

    let cannot_start = |error: io::Error| Failure::usage(format!("can't start: {error}"));
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(cannot_start)?;
    let service = runtime.block_on(async {
        let mut terminate = signal(SignalKind::terminate()).map_err(cannot_start)?;
        let mut interrupt = signal(SignalKind::interrupt()).map_err(cannot_start)?;
        let listener = bind_and_announce("listen", listen, output).await?;
        let admin = match args.admin_listen {
            Some(address) => Some(bind_and_announce("admin-listen", address, output).await?),
            None => None,
        };
        let stop = async move {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
            }
        };
        Ok::<_, Failure>(serve(listener, admin, store, settings, Box::pin(stop)))
    })?;

    block_on(&runtime, service);
    Ok(Exit::Ok)
}

/// Raises the limit of open files to the hard limit. The usual 1,024 are fewer than the connections
/// that the service allows.
fn raise_open_file_limit() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    let _ = setrlimit(Resource::Nofile, limit);
}

impl Args {
    /// Opens the Redis or the database that the settings name, and logs a database's risks.
    fn open(
        &self,
        settings: resolved::Settings,
        folder: Option<&Path>,
        output: &Output,
    ) -> Result<Store, Failure> {
        output.warn_of(&settings.warnings);

        let Database {
            location,
            size_limit,
            ..
        } = match settings.store {
            resolved::Store::Redis(redis) => {
                return Redis::start(redis.access()?, self.min_replicas)
                    .map(Store::Redis)
                    .map_err(|error| Failure::usage(error.to_string()));
            }
            resolved::Store::Database(database) => database,
            resolved::Store::Unnamed => {
                return Err(Failure::usage(
                    "--store or --redis is required: give the URL of PostgreSQL or Redis",
                ));
            }
        };

        if self.min_replicas > 0 {
            return Err(Failure::usage(
                "--min-replicas: only for Redis; PostgreSQL has synchronous_standby_names",
            ));
        }

        let marker = folder.map(|folder| store_marker(&location, Some(folder)));
        let opened = location
            .serve_marked(Purpose::Service, size_limit, marker.unwrap_or_default())
            .map_err(idempotency_run::Error::from)?;
        if opened.is_new {
            log::info!("records are in {location}, in a new table. {NEW_STORE_RISK}");
        } else if !opened.is_lost {
            log::info!("records are in {location}");
        }
        for risk in &opened.risks {
            log::warn!("the database: {risk}");
        }
        Ok(Store::Database(opened.engine))
    }

    /// Collects the accepted tokens. Fails if there is none for an address that other machines
    /// reach, unless `--no-token` is given.
    fn tokens(&self, target: &Target) -> Result<Vec<Token>, Failure> {
        let from_file = target.token.as_ref().filter(|_| !self.no_token);
        let mut tokens = Vec::from_iter(from_file.and_then(|token| Token::parse(token.as_bytes())));
        for name in [TOKEN, SECOND_TOKEN] {
            let Some(text) = std::env::var_os(name).filter(|text| !text.is_empty()) else {
                continue;
            };
            if self.no_token {
                return Err(Failure::usage(format!(
                    "--no-token: {name} is set; leave out one of the two"
                )));
            }
            let Some(token) = Token::parse(text.as_encoded_bytes()) else {
                return Err(Failure::usage(format!(
                    "{name}: expected visible ASCII characters, without a space or a final newline"
                )));
            };
            tokens.push(token);
        }

        if tokens.is_empty() && !self.no_token && !target.listen.ip().to_canonical().is_loopback() {
            return Err(Failure::usage(format!(
                "--listen {} is no loopback address: set {TOKEN}, or give --no-token if a mesh's mTLS and policy protect it",
                target.listen
            )));
        }
        if let Some(output) = &target.tokenless_output
            && !tokens.is_empty()
        {
            return Err(Failure::usage(format!(
                "{TOKEN} is set, but the Envoy of {output} sends no token, so each covered request would get 503: unset it, or add \
                 `service: {{ token_env: {TOKEN} }}` under store.redis, and run `idempotency protect`"
            )));
        }
        Ok(tokens)
    }
}

/// Opens the address of a flag, and prints it.
async fn bind_and_announce(
    flag: &str,
    address: SocketAddr,
    output: &Output,
) -> Result<TcpListener, Failure> {
    let failure = |error| Failure::usage(format!("--{flag} {address}: {error}"));
    let listener = TcpListener::bind(address).await.map_err(failure)?;
    let address = listener.local_addr().map_err(failure)?;

    if output.json {
        output.print_json_line(&json!({ flag.replace('-', "_"): address.to_string() }));
    } else {
        output.print(&format!("{flag} {address}\n"));
    }
    Ok(listener)
}

struct StandardError;

impl Log for StandardError {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        // Libraries may log what they were sent.
        metadata.target().starts_with("idempotency")
    }

    fn log(&self, record: &Record<'_>) {
        if self.enabled(record.metadata()) {
            let time = jiff::Timestamp::now();
            let _ = writeln!(
                io::stderr().lock(),
                "{time:.3} {} {}",
                record.level(),
                record.args()
            );
        }
    }

    fn flush(&self) {}
}
