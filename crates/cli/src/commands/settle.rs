//! `idempotency settle`: its arguments, its signals, and the changes of its configuration.

use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use envoy_yaml::limits;
use idempotency_records::store::Store;
use idempotency_run::Signals;
use idempotency_settings::{ConfigFile, Settings, parse_local};
use idempotency_settle::{Client, Endpoint, Metrics, Options, Secret, Settler};
use idempotency_store_service::serve_probes;
use serde_json::json;
use tokio::net::TcpListener;
use tokio::time::{interval, sleep};

use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::records::source::{self, ConfigChoice};

/// How often the configuration is read again.
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);
/// How soon a signal is noticed.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Unblock payments automatically, by asking your service for their outcome.
///
/// For each failed record, the command sends your service a status query, and repeats the query
/// with backoff. A status query is a POST that is signed as in Standard Webhooks, with the secret
/// in IDEMPOTENCY_SETTLE_SECRET.
///
/// If your service's response has the header `x-idempotency-control: outcome=complete`, the command
/// stores that response in the record, and prints an audit line in JSON. Any other response changes
/// nothing. The command never releases a key.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  \
    export IDEMPOTENCY_SETTLE_SECRET=\"whsec_$(openssl rand -base64 32)\"\n  \
    idempotency settle --url http://127.0.0.1:8080/settle\n  \
    idempotency settle --url https://pay.internal/settle --redis redis://127.0.0.1 \\\n      \
        --config filter.json --admin-listen 0.0.0.0:9902")]
pub struct Args {
    /// The endpoint of your service that answers status queries. A query is never sent to the path
    /// of the original request.
    // No parser of clap's, whose error would repeat a token.
    #[arg(long, value_name = "URL")]
    url: String,
    /// A file with the filter's settings, or an Envoy or mesh file that contains them [default:
    /// idempotency.yaml].
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// The name of the filter to use, if the file contains several filters.
    #[arg(long, value_name = "NAME")]
    filter: Option<String>,
    /// Serve /healthz, /readyz and /metrics at this address.
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_local)]
    admin_listen: Option<SocketAddr>,
    #[command(flatten)]
    source: source::Args,
}

/// The configuration file, with the bytes that it had when it was last read.
struct WatchedConfig<'a> {
    path: &'a Path,
    filter: Option<&'a str>,
    settings: &'a Settings,
    bytes: Option<Vec<u8>>,
}

/// Starts the settler, and passes it each change of the configuration until a signal arrives.
pub fn run(args: &Args, output: &Output) -> Result<Exit, Failure> {
    let invalid_url = |why: String| Failure::usage(format!("--url: {why}"));
    let endpoint = Endpoint::parse(&args.url).map_err(|why| invalid_url(why.to_owned()))?;
    let secret = Secret::from_environment()?;
    if args
        .config
        .as_deref()
        .is_some_and(idempotency_protect::folder::is_not_regular)
    {
        return Err(Failure::usage(
            "--config: its changes are followed, so name a regular file",
        ));
    }

    let wanted = ConfigChoice {
        path: args.config.as_deref(),
        filter: args.filter.as_deref(),
        is_needed: true,
    };
    let source = args.source.load_source(wanted, output)?;
    let rules = source
        .rules
        .ok_or_else(|| Failure::usage("--config FILE is missing"))?;
    let bytes = limits::read(&rules.path).ok();
    let mut file = WatchedConfig {
        path: &rules.path,
        filter: wanted.filter,
        settings: &source.settings,
        bytes,
    };
    let config = file.load()?;
    if let Ok(proxy) = source.settings.proxy() {
        endpoint
            .check_not(proxy.listen)
            .map_err(|why| invalid_url(why.to_string()))?;
    }

    let cannot_start = |error: io::Error| Failure::usage(format!("can't start: {error}"));
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(cannot_start)?;
    let metrics = Arc::new(Metrics::default());
    let admin = args
        .admin_listen
        .map(|address| runtime.block_on(spawn_probe_server(address, &metrics)))
        .transpose()?;
    let signals = Signals::register()?;

    let message = start_message(&endpoint, &source.store, admin, output);
    let warner = output.clone();
    let options = Options {
        store: source.store,
        config,
        client: Client::new(endpoint, secret)?,
        metrics,
        audit: Box::new(|line| io::stdout().write_all(format!("{line}\n").as_bytes())),
        warn: Box::new(move |text| warner.warn(text)),
    };

    // Hold the lock, so that the settler can't print an audit line before the start-up message.
    let stdout = io::stdout().lock();
    let settler = Settler::start(options)?;
    output.print(&message);
    drop(stdout);

    runtime.block_on(watch_until_signal(&mut file, &settler, &signals, output))?;

    // Dropping `settler` at the return joins its thread, which blocks for ever on an audit line if
    // nobody reads the output. A second signal ends that wait.
    Signals::exit_at_next(Exit::Findings as i32);
    Ok(Exit::Ok)
}

/// Formats the start-up message, as text or as a JSON event.
fn start_message(
    endpoint: &Endpoint,
    store: &Store,
    admin: Option<SocketAddr>,
    output: &Output,
) -> String {
    if output.json {
        let admin = admin.map(|address| address.to_string());
        let event =
            json!({ "event": "settle", "url": endpoint.to_string(), "admin_listen": admin });
        format!("{event}\n")
    } else {
        let admin = admin.map(|address| format!("The metrics are at http://{address}/metrics\n"));
        format!(
            "Asking {endpoint} about the unresolved records in {}\n{}",
            store.name(),
            admin.unwrap_or_default()
        )
    }
}

/// Passes each change of the configuration to the settler, until a signal arrives. Fails if the
/// settler ends first.
async fn watch_until_signal(
    file: &mut WatchedConfig<'_>,
    settler: &Settler,
    signals: &Signals,
    output: &Output,
) -> Result<(), Failure> {
    let mut reload = interval(RELOAD_INTERVAL);
    while !settler.has_ended() {
        if signals.take() {
            return Ok(());
        }
        tokio::select! {
            () = sleep(POLL_INTERVAL) => {}
            _ = reload.tick() => file.pass_change_to(settler, output),
        }
    }
    Err(Failure::findings(
        "its work has ended unexpectedly".to_owned(),
    ))
}

impl WatchedConfig<'_> {
    /// Reads and checks the file, and returns the filter's configuration as JSON.
    fn load(&self) -> Result<String, Failure> {
        let file = ConfigFile::read(self.path, self.filter)?;
        Ok(self.settings.load(&file)?.json)
    }

    /// Gives the settler the configuration if the file has changed. An invalid one only gets a
    /// warning.
    fn pass_change_to(&mut self, settler: &Settler, output: &Output) {
        let bytes = limits::read(self.path).ok();
        if bytes == self.bytes {
            return;
        }
        self.bytes = bytes;

        match self.load() {
            Ok(config) => settler.follow(&config),
            Err(failure) => output.warn(&format!("it keeps the rules that it has: {failure}")),
        }
    }
}

/// Serves the probes and the metrics on `address`, and returns the address that was bound.
async fn spawn_probe_server(
    address: SocketAddr,
    metrics: &Arc<Metrics>,
) -> Result<SocketAddr, Failure> {
    let failure = |error| Failure::usage(format!("--admin-listen {address}: {error}"));
    let listener = TcpListener::bind(address).await.map_err(failure)?;
    let address = listener.local_addr().map_err(failure)?;
    tokio::spawn(serve_probes(listener, Arc::clone(metrics) as _));
    Ok(address)
}
