//! `idempotency serve-store`: the arguments, the log and the signals of the store service.

mod check;

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use envoy_yaml::File;
use idempotency_protect::folder::LastOutput;
use idempotency_run::raise_open_file_limit;
use idempotency_run::store::{Flags, Target, Witness, open};
use idempotency_settings::{ConfigFile, StoreArgs, parse_duration};
use idempotency_store_service::{Settings, block_on, serve};
use serde_json::json;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};

use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::{config_file, service_log};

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
    /// that can't be asked passes. The Helm chart runs this before it first uses a store.
    #[arg(long, conflicts_with = "config")]
    check: bool,
    /// With --check, accept the finding with this code. May be repeated.
    #[arg(long, value_name = "CODE", requires = "check")]
    allow: Vec<String>,
    /// Create no table while this file exists. Internal to the Helm chart.
    #[arg(long, value_name = "FILE", hide = true)]
    marker: Option<PathBuf>,
    #[command(flatten)]
    store: StoreArgs,
}

pub fn run(args: &Args, output: &Output) -> Result<Exit, Failure> {
    if args.check {
        return check::run(args, output);
    }

    let target = find_target(args, output)?;
    let listen = target.listen;
    let settings = Settings {
        drain_time: args.drain_time,
        max_connection_age: args.max_connection_age,
        ..target.service_settings(args.no_token)?
    };
    output.warn_of(&target.settings.warnings);

    service_log::start();
    raise_open_file_limit();
    let witness = args.marker.as_deref().map(Witness::Mounted);
    let witness = witness.or(target.source.as_deref().map(Witness::Settings));
    let (store, database) = open(&target.settings.store, args.min_replicas, witness)?;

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
    // Its tasks keep a database open.
    drop((runtime, database));
    Ok(Exit::Ok)
}

/// Looks for a file only if the command line is not complete without one.
fn find_target(args: &Args, output: &Output) -> Result<Target, Failure> {
    let flags = Flags {
        listen: args.listen,
        key_prefix: args.key_prefix.as_deref(),
        store: &args.store,
    };

    let last = match (&args.config, args.listen) {
        (Some(path), _) => read_named(path, output)?,
        (None, None) => config_file::last_output("--listen ADDRESS", output)?,
        (None, Some(_)) if !args.store.is_named() && config_file::is_for_protect() => {
            config_file::last_output("--store", output)?
        }
        (None, Some(listen)) => return Ok(Target::from_flags(flags, listen)?),
    };
    Ok(Target::from_output(flags, &last)?)
}

/// Reads the file of `--config`: the settings with the section `envoy`, or the output itself.
fn read_named(path: &Path, output: &Output) -> Result<LastOutput, Failure> {
    let file = File::read(path)?;
    if let Some(last) = LastOutput::read_for(&file)? {
        output.warn_of(last.warning());
        return Ok(last);
    }

    let file = ConfigFile::parse(file, None)?;
    if file.plugin.is_bare {
        return Err(Failure::usage(format!(
            "--config: {} has no section `envoy`: give --listen and --store in its place, and --key-prefix if the \
             file has a key_prefix",
            path.display()
        )));
    }
    Ok(LastOutput::from_file(file)?)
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
