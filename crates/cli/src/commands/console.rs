//! `idempotency console`: the arguments of the console, and its start.

use std::fs::OpenOptions;
use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use envoy_admin::Admin;
use envoy_admin::address::Address;
use envoy_yaml::File;
use idempotency::config::Config;
use idempotency_console::{Listener, LoadConfig, Options, ReadStats, TRACE_ID, Token};
use idempotency_records::audit::WriteAudit;
use idempotency_run::Signals;
use idempotency_settings::{ConfigFile, Settings, parse_local};
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};
use url::Url;

use crate::exit::{Exit, Failure};
use crate::output::{Output, STRONG, error_line};
use crate::records::source::{self, ConfigChoice, Rules};

/// Serve a web console to find, resolve, release and forget records.
///
/// The command prints the console's URL. The URL contains an access token, which every request to
/// the console needs. For each change to a record, the command prints an audit line in JSON.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  \
    idempotency console --redis redis://127.0.0.1 --config filter.json\n  \
    idempotency console --config filter.json --admin http://127.0.0.1:9901 \\\n      \
        --trace-url 'https://jaeger.internal/trace/{trace_id}'")]
pub struct Args {
    /// A file with the filter's settings, or an Envoy or mesh file that contains them. The console
    /// needs this file to resolve records [default: idempotency.yaml, unless you pass --store or
    /// --redis].
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// The name of the filter to use, if the file contains several filters.
    #[arg(long, value_name = "NAME")]
    filter: Option<String>,
    /// The value of `store.redis.key_prefix`, if you don't pass --config [default: idem:].
    #[arg(long, value_name = "TEXT", conflicts_with = "config")]
    key_prefix: Option<String>,
    /// The address on which the console listens. Port 0 picks any free port.
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:0", value_parser = parse_local)]
    listen: SocketAddr,
    /// Envoy's admin interface, as a URL or `unix:PATH`. The console uses it for a chart of
    /// executions, replays and refusals [default: the admin interface in the file that `protect`
    /// last wrote].
    // No parser of clap's, whose error would repeat a password.
    #[arg(long, value_name = "URL")]
    admin: Option<String>,
    /// The URL of a trace in your tracing system. The console replaces {trace_id} with the trace
    /// ID. If the URL has no such placeholder, the console appends the ID.
    #[arg(long, value_name = "URL", value_parser = parse_trace_url)]
    trace_url: Option<String>,
    /// Read the access token from this file, instead of generating a random token. The token is
    /// then not printed.
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// A host name, besides localhost, that operators use to open the console. Can be repeated.
    #[arg(long, value_name = "NAME", value_parser = parse_host)]
    allow_host: Vec<String>,
    /// Also append the audit lines to this file.
    #[arg(long, value_name = "FILE")]
    audit_log: Option<PathBuf>,
    #[command(flatten)]
    source: source::Args,
}

pub fn run(args: &Args, output: &Output) -> Result<Exit, Failure> {
    let mut stats = args.admin.as_deref().map(stats_reader).transpose()?;
    if args
        .config
        .as_deref()
        .is_some_and(idempotency_protect::folder::is_not_regular)
    {
        return Err(Failure::usage(
            "--config: each page reads it again, so name a regular file",
        ));
    }

    let wanted = ConfigChoice {
        path: args.config.as_deref(),
        filter: args.filter.as_deref(),
        is_needed: false,
    };
    let source = args.source.load_source(wanted, output)?;
    if stats.is_none() {
        stats = source.admin.as_deref().map(stats_reader).transpose()?;
    }
    let key_prefix = args
        .key_prefix
        .as_deref()
        .unwrap_or(source.key_prefix())
        .to_owned();
    let config = source
        .rules
        .map(|rules| config_loader(rules.path, args.filter.clone(), source.settings));
    let options = Options {
        store: source.store,
        key_prefix,
        config,
        stats,
        trace_url: args.trace_url.clone(),
        audit: open_audit_writer(args.audit_log.as_deref())?,
    };

    let token = args.token_file.as_deref().map(read_token).transpose()?;
    let console = Listener::bind(args.listen, token, args.allow_host.clone())
        .map_err(|error| Failure::usage(format!("--listen {}: {error}", args.listen)))?;
    if !args.listen.ip().is_loopback() {
        output.warn(
            "the console has no TLS, so the network can read its token: use a tunnel, or a proxy with TLS",
        );
    }

    let url = console.url.clone();
    console
        .serve(options, announce_and_wait_for_signal(&url, output))
        .map_err(|error| Failure::usage(format!("can't start: {error}")))?;
    Ok(Exit::Ok)
}

async fn announce_and_wait_for_signal(url: &str, output: &Output) {
    // Registered before the address is printed, so that a signal after that stops the console
    // cleanly.
    let kinds = [
        SignalKind::terminate(),
        SignalKind::interrupt(),
        SignalKind::hangup(),
    ];
    let [Ok(mut terminate), Ok(mut interrupt), Ok(mut hangup)] = kinds.map(signal) else {
        return output.print_error(&error_line("the console can't wait for signals"));
    };

    if output.json {
        output.print_json_line(&json!({ "event": "console", "url": url }));
    } else {
        output.print(&format!("The console is at {STRONG}{url}{STRONG:#}\n"));
    }

    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
        _ = hangup.recv() => {}
    }
    // `serve` now waits for running changes to print their audit lines, which never ends if nobody
    // reads the output. A second signal ends that wait.
    Signals::exit_at_next(Exit::Findings as i32);
}

fn config_loader(path: PathBuf, filter: Option<String>, settings: Settings) -> LoadConfig {
    Box::new(move || {
        load(&path, filter.as_deref(), &settings).map_err(|failure| failure.message.into())
    })
}

fn load(path: &Path, filter: Option<&str>, settings: &Settings) -> Result<Config, Failure> {
    let file = ConfigFile::read(path, filter)?;
    Ok(Rules::new(path.to_owned(), &file, settings)?.config)
}

fn read_token(file: &Path) -> Result<Token, Failure> {
    Token::parse(&File::read(file)?.text()?)
        .map_err(|why| Failure::usage(format!("--token-file {}: {why}", file.display())))
}

/// Builds the writer of audit lines, which prints each line and appends it to the file `log`. With
/// a file, only a failure to write to the file is an error.
fn open_audit_writer(log: Option<&Path>) -> Result<WriteAudit, Failure> {
    let open = |path: &Path| {
        let file = OpenOptions::new().append(true).create(true).open(path);
        file.map_err(|error| Failure::usage(format!("--audit-log {}: {error}", path.display())))
    };
    let log = log.map(open).transpose()?;

    Ok(Box::new(move |line| {
        let line = format!("{line}\n");
        // The file is first, because a reader of the output can stall.
        let logged = log.as_ref().map(|mut log| log.write_all(line.as_bytes()));
        let printed = io::stdout().write_all(line.as_bytes());
        logged.unwrap_or(printed)
    }))
}

fn stats_reader(address: &str) -> Result<ReadStats, Failure> {
    let invalid = |why: &str| Failure::usage(format!("--admin: {why}"));
    let admin = Admin::at(&Address::parse(address).map_err(invalid)?)
        .map_err(|error| invalid(&error.message))?;
    Ok(Box::new(move || {
        Ok(admin.try_stats("idempotency")?.into_map())
    }))
}

/// Parses `--trace-url`, and appends the placeholder for the trace id if the URL has none.
fn parse_trace_url(text: &str) -> Result<String, &'static str> {
    if !Url::parse(text).is_ok_and(|url| matches!(url.scheme(), "http" | "https")) {
        return Err(
            "expected http:// or https://, such as https://jaeger.internal/trace/{trace_id}",
        );
    }

    if text.contains(TRACE_ID) {
        return Ok(text.to_owned());
    }
    let separator = if text.ends_with(['/', '=']) { "" } else { "/" };
    Ok([text, separator, TRACE_ID].concat())
}

fn parse_host(text: &str) -> Result<String, &'static str> {
    url::Host::parse(text)
        .map(|host| host.to_string())
        .map_err(|_| "expected a name without a port, such as console.internal")
}
