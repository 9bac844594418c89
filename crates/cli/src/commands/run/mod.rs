//! `idempotency run`: the arguments of the runner, and what it prints.

mod hint;
mod notes;
mod printer;
mod report;

use std::net::SocketAddr;
use std::path::PathBuf;

use envoy_configuration::defaults::{RATE, RECORD_TTL, Size};
use idempotency_manifest::File;
use idempotency_runner::Options;

use self::report::Report;
use crate::args::address::{parse_local, parse_upstream};
use crate::args::redis::RedisArgs;
use crate::args::rules::{Execution, Scope};
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::{starter, wasm};

const REDIS_HELP: &str = "Keep the records in Redis, where they survive a restart of this command: redis://USER@HOST:PORT, or \
    rediss:// for TLS. For a cluster, name any node. The password is in REDIS_PASSWORD or a file";

/// Protect a service: start Envoy with the filter in front of it.
///
/// Each POST and PATCH needs an Idempotency-Key header, and runs at most once per key. A retry gets the stored response, also
/// if the client had given up on the first attempt. Ctrl-C lets running requests finish.
#[derive(Debug, clap::Args)]
#[command(
    group = clap::ArgGroup::new("rules").args(["scope", "config"]).required(true),
    mut_arg("redis", |redis| redis.required(false).help(REDIS_HELP).long_help(None)),
    mut_arg("cluster", |cluster| cluster.help("Redis is a cluster. This is only needed if its user may not call INFO")),
    mut_arg("sentinel", |sentinel| sentinel.hide(true)),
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
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:10000", value_parser = parse_local)]
    listen: SocketAddr,
    /// Open Envoy's admin interface, which has the metrics, at this address.
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_local)]
    admin: Option<SocketAddr>,
    /// Also serve the console, in which to find and resolve failed requests. It needs Redis. Without an address, it takes a free
    /// port of 127.0.0.1.
    #[arg(long, value_name = "HOST:PORT", num_args = 0..=1, default_missing_value = "127.0.0.1:0", value_parser = parse_local)]
    console: Option<SocketAddr>,
    #[command(flatten)]
    execution: Execution,
    #[command(flatten)]
    redis: RedisArgs,
}

pub fn run(args: &Args, output: &Output) -> Result<Exit, Failure> {
    let report = Report::new(output.clone());
    let ended = options(args).and_then(|options| Ok(idempotency_runner::run(&options, &report)?));
    let exit = ended.map_or_else(|failure| report.failure(&failure), |()| Exit::Ok);
    report.finish();
    Ok(exit)
}

fn options(args: &Args) -> Result<Options, Failure> {
    let upstream = parse_upstream(&args.upstream)?;
    let config = match (&args.config, &args.scope) {
        (Some(path), _) => File::read(path)?,
        (None, Some(scope)) => {
            let yaml = starter::yaml(scope, &args.execution, Size::sustaining(RATE, RECORD_TTL), RECORD_TTL);
            File { name: "--scope".to_owned(), bytes: yaml.into_bytes() }
        }
        (None, None) => return Err(Failure::usage("give --scope or --config")),
    };
    Ok(Options {
        upstream,
        config,
        config_path: args.config.clone(),
        listen: args.listen,
        admin: args.admin,
        console: args.console,
        timeout: args.execution.timeout,
        redis: args.redis.for_envoy()?,
        module: wasm::MODULE,
    })
}
