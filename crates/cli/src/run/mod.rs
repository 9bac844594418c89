//! `idempotency run`: Envoy with the filter in front of one service, from its start to its stop.

mod access_log;
mod admin;
mod change;
mod console;
mod envoy;
pub mod envoy_binary;
mod folder;
mod hint;
mod notes;
mod plugin;
mod printer;
mod redis;
mod report;
mod rights;
mod signals;
mod supervisor;
mod watch;

use std::net::SocketAddr;
use std::path::PathBuf;

use idempotency_manifest::File;

use self::console::Reserved;
use self::envoy::Envoy;
use self::folder::Folder;
use self::plugin::Plugin;
use self::redis::Redis;
use self::report::Report;
use self::signals::Signals;
use self::supervisor::Supervisor;
use self::watch::Watch;
use crate::address::Address;
use crate::exit::{Exit, Failure};
use crate::init::{self, Scope, Size};
use crate::network;
use crate::output::Output;

/// Protect a service: start Envoy with the filter in front of it.
///
/// Each POST and PATCH needs an Idempotency-Key header, and runs at most once per key. A retry gets the stored response, also
/// if the client had given up on the first attempt. Ctrl-C lets running requests finish.
#[derive(Debug, clap::Args)]
#[command(
    group = clap::ArgGroup::new("rules").args(["scope", "config"]).required(true),
    after_help = "Examples:\n  \
    idempotency run --upstream http://127.0.0.1:8080 --scope header:x-account-id\n  \
    idempotency run --upstream http://127.0.0.1:50051 --scope header:x-account-id --grpc\n  \
    idempotency run --upstream https://api.internal --config idempotency.yaml --redis redis://redis.internal"
)]
pub struct Args {
    /// The service: http://HOST:PORT, or https://, whose certificate is verified.
    #[arg(long, value_name = "URL")]
    upstream: String,
    /// Who the caller is, since each has keys of its own: header:NAME, authorization, or shared for all callers together.
    #[arg(long, value_parser = Scope::parse)]
    scope: Option<Scope>,
    /// A configuration such as `init` writes, in place of --scope. Changes of the file are applied.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["inline", "on_abandoned", "grpc"])]
    config: Option<PathBuf>,
    /// The address for clients; port 0 is any free port.
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:10000", value_parser = network::parse_local)]
    listen: SocketAddr,
    /// Open Envoy's admin interface, which has the metrics, at this address.
    #[arg(long, value_name = "HOST:PORT", value_parser = network::parse_local)]
    admin: Option<SocketAddr>,
    /// Also serve the console, in which to find and resolve failed requests. It needs Redis. Without an address, it takes a free
    /// port of 127.0.0.1.
    #[arg(long, value_name = "HOST:PORT", num_args = 0..=1, default_missing_value = "127.0.0.1:0", value_parser = network::parse_local)]
    console: Option<SocketAddr>,
    #[command(flatten)]
    execution: init::Execution,
    #[command(flatten)]
    redis: redis::Args,
}

/// Everything that stays the same while the command runs.
struct Setup<'a> {
    args: &'a Args,
    upstream: Address,
    redis: Option<Redis>,
}

pub fn run(args: &Args, output: &Output) -> Result<Exit, Failure> {
    let report = Report::new(output.clone());
    let exit = serve(args, &report).unwrap_or_else(|failure| report.failure(&failure));
    report.finish();
    Ok(exit)
}

fn serve(args: &Args, report: &Report) -> Result<Exit, Failure> {
    let upstream = Address::upstream(&args.upstream)?;
    let file = match (&args.config, &args.scope) {
        (Some(path), _) => File::read(path)?,
        (None, Some(scope)) => {
            let size = Size::sustaining(init::RATE, init::RECORD_TTL);
            let yaml = init::yaml(scope, &args.execution, size, init::RECORD_TTL);
            File { name: "--scope".to_owned(), bytes: yaml.into_bytes() }
        }
        (None, None) => return Err(Failure::usage("give --scope or --config")),
    };
    let setup = Setup { args, upstream, redis: args.redis.connect()? };
    let plugin = Plugin::load(&file, &setup)?;
    rights::check(setup.redis.as_ref(), &plugin.config)?;
    let console =
        args.console.map(|address| Reserved::at(address, setup.redis.as_ref(), &plugin)).transpose()?;
    network::check_free(args.listen, args.admin)?;
    network::check_no_loop(args.listen, &setup.upstream)?;
    let binary = envoy_binary::find()?;

    // From here on there is something to clean up, so a signal must not end the process.
    let signals = Signals::register()?;
    let folder = Folder::create(&setup, &plugin)?;
    let envoy = Envoy::start(&binary, &folder, setup.redis.as_ref().and_then(Redis::password))?;
    let watch = args.config.as_deref().and_then(|path| Watch::new(path, file.bytes));
    Supervisor::new(&setup, plugin, envoy, &folder, signals, report).run(console, watch)
}
