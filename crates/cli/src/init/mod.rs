//! `idempotency init`: the short configuration with which `run` starts, or that of recipes, as a file to edit.

mod options;
mod recipe;

use std::fs::File;
use std::io::{ErrorKind, Write as _};
use std::path::PathBuf;
use std::time::Duration;

use idempotency::config::{self, shown};
use idempotency_manifest as manifest;
use serde_json::json;

use self::options::{EXECUTE_CLUSTER, OnAbandoned};
use self::recipe::Rules;
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::records::session::parse_argument;

pub use self::options::{Execution, RATE, RECORD_TTL, Scope, Size, TIMEOUT};

/// The limit of `shared_data.max_records`.
const MOST_RECORDS: u64 = 1 << 24;
/// What `--grpc` puts in front of the rule for all requests.
const GRPC_EXEMPTION: &str = "\
# Health checks and reflection need no key. Exempt the methods that take a stream in the same way.
- name: grpc-tools
  match: { path: { regex: '/grpc\\.(health|reflection)\\.[A-Za-z0-9.]+/[A-Za-z]+' } }
  mode: \"off\"
";
/// And what it adds to that rule.
const GRPC_SETTINGS: &str = "  # The key of a gRPC call is in its metadata.\n  grpc: protect\n";

/// Write a short configuration with comments, for `run --config` or `envoy-snippet`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  \
    idempotency init --scope header:x-account-id --rate 50\n  \
    idempotency init --recipe stripe --recipe github\n  \
    idempotency run --upstream http://127.0.0.1:8080 --config idempotency.yaml")]
pub struct Args {
    /// The file to write; - is standard output.
    #[arg(default_value = "idempotency.yaml")]
    file: PathBuf,
    /// Write the rule for this sender of webhooks or this API; repeat it for several.
    #[arg(long, value_name = "NAME", value_parser = recipe::parser())]
    recipe: Vec<String>,
    /// Who the caller is: header:NAME, authorization, or shared for all callers together [default: header:x-account-id].
    #[arg(long, value_parser = Scope::parse)]
    scope: Option<Scope>,
    /// How many new keys per second the store must sustain [default: 10, or less if a recipe keeps them beyond a day].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    rate: Option<u32>,
    /// How long a retry gets the stored response [default: 24h, or the recipe's].
    #[arg(long, value_name = "DURATION", value_parser = parse_argument)]
    record_ttl: Option<Duration>,
    #[command(flatten)]
    execution: Execution,
    /// Replace the file if it exists.
    #[arg(long)]
    force: bool,
}

pub fn run(args: &Args, output: &Output) -> Result<Exit, Failure> {
    let mut rules = Rules::named(&args.recipe);
    let (size, yaml) = if args.recipe.is_empty() { plain(args) } else { of_recipes(args, &mut rules)? };
    if size.max_records > MOST_RECORDS {
        let remedy = if args.recipe.is_empty() { "shorten --record-ttl" } else { "lower it" };
        return Err(Failure::usage(format!(
            "--rate: that takes {} records, and the embedded store holds {MOST_RECORDS}: {remedy}, or leave \
             out --rate and use `idempotency run --redis URL`",
            size.max_records
        )));
    }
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
        let note = if rules.has_webhooks() { format!("{}\n", recipe::NEEDS_REDIS) } else { String::new() };
        format!(
            "wrote {name}\n{note}next: idempotency run --upstream http://127.0.0.1:8080 --config {quoted}\n"
        )
    };
    if output.json {
        let rate = config.sustained_keys_per_100_seconds().map(|keys| keys as f64 / 100.0);
        output.print_json(&json!({ "file": name, "yaml": yaml, "sustained_keys_per_second": rate }));
    } else {
        output.print(&text);
    }
    Ok(Exit::Ok)
}

fn plain(args: &Args) -> (Size, String) {
    let scope = args.scope.clone().unwrap_or_else(|| Scope::Header("x-account-id".to_owned()));
    let record_ttl = args.record_ttl.unwrap_or(RECORD_TTL);
    let size = Size::sustaining(args.rate.unwrap_or(RATE), record_ttl);
    (size, yaml(&scope, &args.execution, size, record_ttl))
}

fn of_recipes(args: &Args, rules: &mut Rules) -> Result<(Size, String), Failure> {
    if let Some(scope) = &args.scope {
        rules.set_scope(scope)?;
    }
    if let Some(record_ttl) = args.record_ttl {
        rules.set_record_ttl(record_ttl)?;
    }
    rules.set_execution(&args.execution)?;
    let size = rules.size(args.rate);
    Ok((size, rules.yaml(size)))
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
    let on_abandoned = execution.on_abandoned.unwrap_or(OnAbandoned::Takeover).setting();
    let cluster = if execution.inline { "" } else { EXECUTE_CLUSTER };
    let (exemption, grpc) = if execution.grpc { (GRPC_EXEMPTION, GRPC_SETTINGS) } else { ("", "") };
    let (order, body) = if execution.grpc {
        (", and with the entries of a map in another order", ", body: { as: value }")
    } else {
        ("", "")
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
  # A retry may arrive on another port{order}.
  fingerprint: {{ authority: host{body} }}

# The first rule that matches applies. Its requests need an Idempotency-Key header.
rules:
{exemption}- name: default
  match: {{ methods: [POST, PATCH] }}
{grpc}{cluster}"
    )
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
