//! `idempotency init`: the short configuration with which `run` starts, as a file to edit.

use std::fs::File;
use std::io::{ErrorKind, Write as _};
use std::path::PathBuf;
use std::time::Duration;

use idempotency::config::{self, LEAST_BYTES_PER_RECORD, shown};
use serde_json::json;

use crate::exit::{Exit, Failure};
use crate::manifest;
use crate::output::Output;
use crate::records::session::parse_argument;

/// New keys per second for which the embedded store has room, unless `--rate` says otherwise.
pub const RATE: u32 = 10;
/// How long the filter keeps a record by default.
pub const RECORD_TTL: Duration = Duration::from_hours(24);
/// How long the service may take, unless `--timeout` says otherwise.
pub const TIMEOUT: Duration = Duration::from_secs(30);
/// The range of `execute_timeout`.
const TIMEOUTS: std::ops::RangeInclusive<Duration> = Duration::from_millis(100)..=Duration::from_hours(1);
/// The limit of `shared_data.max_records`.
const MOST_RECORDS: u64 = 1 << 24;
/// Room for a response of 1 KiB on average, with what the table adds to it.
const BYTES_PER_RECORD: u64 = LEAST_BYTES_PER_RECORD + 1200;
const MEBIBYTE: u64 = 1 << 20;

/// Write a short configuration with comments, for `run --config` or `envoy-snippet`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  \
    idempotency init --scope header:x-account-id --rate 50\n  \
    idempotency run --upstream http://127.0.0.1:8080 --config idempotency.yaml")]
pub struct Args {
    /// The file to write; - is standard output.
    #[arg(default_value = "idempotency.yaml")]
    file: PathBuf,
    /// Who the caller is: header:NAME, authorization, or shared for all callers together.
    #[arg(long, default_value = "header:x-account-id", value_parser = Scope::parse)]
    scope: Scope,
    /// How many new keys per second the store must sustain.
    #[arg(long, value_name = "N", default_value_t = RATE, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// How long a retry gets the stored response [default: 24h].
    #[arg(long, value_name = "DURATION", value_parser = parse_argument)]
    record_ttl: Option<Duration>,
    #[command(flatten)]
    execution: Execution,
    /// Replace the file if it exists.
    #[arg(long)]
    force: bool,
}

/// The options of `init` and `run` that say how a request is executed.
#[derive(Debug, clap::Args)]
#[group(skip)]
pub struct Execution {
    /// How long the service may take for a request [default: 30s].
    #[arg(long, value_name = "DURATION", value_parser = parse_timeout)]
    pub timeout: Option<Duration>,
    /// What a retry gets if Envoy crashed during the first attempt [default: takeover].
    #[arg(long, value_enum, value_name = "WHAT")]
    on_abandoned: Option<OnAbandoned>,
    /// Pass responses on as they arrive, for services that stream. A client that disconnects then cancels its request, and
    /// its retry gets 424.
    #[arg(long)]
    inline: bool,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum OnAbandoned {
    /// After a minute, the request runs again, with the header x-idempotency-attempt: 2.
    Takeover,
    /// The request never runs again: the retry gets 424 until the record expires or you resolve it.
    Retain,
}

/// Who the caller is.
#[derive(Debug, Clone)]
pub enum Scope {
    Header(String),
    Authorization,
    Shared,
}

/// The size of an embedded store.
#[derive(Debug, Clone, Copy, serde::Serialize)]
pub struct Size {
    max_records: u64,
    max_bytes: u64,
}

pub fn run(args: &Args, output: &Output) -> Result<Exit, Failure> {
    let record_ttl = args.record_ttl.unwrap_or(RECORD_TTL);
    let size = Size::sustaining(args.rate, record_ttl);
    if size.max_records > MOST_RECORDS {
        return Err(Failure::usage(format!(
            "--rate: that takes {} records, and the embedded store holds {MOST_RECORDS}: shorten --record-ttl, or leave \
             out --rate and use `idempotency run --redis URL`",
            size.max_records
        )));
    }
    let yaml = yaml(&args.scope, &args.execution, size, record_ttl);
    let name = args.file.display().to_string();
    let file = manifest::File { name: name.clone(), bytes: yaml.clone().into_bytes() };
    let config = config::load(&manifest::plain_json(&file.plugin(None)?)).map_err(|errors| {
        Failure::usage(format!("these options give a configuration with a mistake: {errors}"))
    })?;
    let text = if name == "-" {
        yaml.clone()
    } else {
        write(args, &yaml)?;
        let quoted = shlex::try_quote(&name).unwrap_or(name.as_str().into());
        format!("wrote {name}\nnext: idempotency run --upstream http://127.0.0.1:8080 --config {quoted}\n")
    };
    if output.json {
        let rate = config.sustained_keys_per_100_seconds().map(|keys| keys as f64 / 100.0);
        output.print_json(&json!({ "file": name, "yaml": yaml, "sustained_keys_per_second": rate }));
    } else {
        output.print(&text);
    }
    Ok(Exit::Ok)
}

/// The configuration, which is also the one of `run` without `--config`.
pub fn yaml(scope: &Scope, execution: &Execution, size: Size, record_ttl: Duration) -> String {
    let Size { max_records, max_bytes } = size;
    let scope = match scope {
        Scope::Header(name) => format!("[{{ header: {} }}]", json!(name)),
        Scope::Authorization => "[{ authorization: true }]".to_owned(),
        Scope::Shared => "shared".to_owned(),
    };
    let timeout = execution.timeout.unwrap_or(TIMEOUT);
    let wait_timeout = shown(timeout.clamp(Duration::from_secs(1), Duration::from_mins(5)));
    let on_abandoned = match execution.on_abandoned {
        None | Some(OnAbandoned::Takeover) => "takeover",
        Some(OnAbandoned::Retain) => "retain",
    };
    let cluster = if execution.inline {
        ""
    } else {
        "\n# The name under which `run` and `envoy-snippet` set up detached execution in Envoy.\n\
         execute_cluster: idempotency-execute\n"
    };
    let execution = if execution.inline {
        "# Responses stream. A client that disconnects cancels its request, and its retry gets 424.\n  \
         execution: inline"
            .to_owned()
    } else {
        format!(
            "# A request runs to its end even if its client gives up, so that the retry gets the response.\n  \
             # The response is buffered: a service that streams needs `inline`.\n  \
             execution: detached\n  \
             execute_timeout: {}",
            shown(timeout)
        )
    };
    let record_ttl = shown(record_ttl);
    format!(
        "\
# Check this file with `idempotency validate`. `idempotency schema` describes every setting.

store:
  # In Envoy's memory, until it stops; `idempotency run --redis URL` uses Redis instead.
  # It takes max_records / record_ttl new keys per second, and up to max_bytes of memory.
  shared_data: {{ max_records: {max_records}, max_bytes: {max_bytes} }}

defaults:
  # Who the caller is: each has keys of its own. Clients must not be able to pose as another caller.
  scope: {scope}
  # How long a retry gets the stored response.
  record_ttl: {record_ttl}
  {execution}
  # A retry waits while the first attempt is running.
  in_flight: wait
  wait_timeout: {wait_timeout}
  # After a crash of Envoy, `takeover` runs an unfinished request again, and `retain` answers 424.
  on_abandoned: {on_abandoned}
  # A retry may arrive on another port.
  fingerprint: {{ authority: host }}

# The first rule that matches applies. Its requests need an Idempotency-Key header.
rules:
- name: default
  match: {{ methods: [POST, PATCH] }}
{cluster}"
    )
}

impl Scope {
    pub fn parse(text: &str) -> Result<Self, String> {
        match text.split_once(':') {
            Some(("header", name)) if name.eq_ignore_ascii_case("authorization") => Ok(Self::Authorization),
            Some(("header", name)) if !name.is_empty() => Ok(Self::Header(name.to_owned())),
            None if text == "authorization" => Ok(Self::Authorization),
            None if text == "shared" => Ok(Self::Shared),
            _ => Err("expected header:NAME, authorization or shared".to_owned()),
        }
    }
}

impl Size {
    /// The size at which even a single caller, whose share is three quarters, has `rate` new keys per second.
    pub fn sustaining(rate: u32, record_ttl: Duration) -> Self {
        let records = u64::from(rate).saturating_mul(record_ttl.as_secs().max(1));
        let max_records = records.saturating_add(records.div_ceil(3));
        let mebibytes = max_records.saturating_mul(BYTES_PER_RECORD).div_ceil(MEBIBYTE);
        Self { max_records, max_bytes: mebibytes.saturating_mul(MEBIBYTE) }
    }
}

fn parse_timeout(text: &str) -> Result<Duration, String> {
    let timeout = parse_argument(text)?;
    if TIMEOUTS.contains(&timeout) { Ok(timeout) } else { Err("expected 100ms to 1h".to_owned()) }
}

fn write(args: &Args, yaml: &str) -> Result<(), Failure> {
    let file = if args.force { File::create(&args.file) } else { File::create_new(&args.file) };
    file.and_then(|mut file| file.write_all(yaml.as_bytes())).map_err(|error| {
        let name = args.file.display();
        if error.kind() == ErrorKind::AlreadyExists {
            Failure::refused(format!("{name} exists: name another file, or replace it with --force"))
        } else {
            Failure::usage(format!("{name}: {error}"))
        }
    })
}
