//! `idempotency init`: the short configuration with which `run` starts, or that of recipes, as a file to edit.

mod recipe;

use std::fs::File;
use std::io::{ErrorKind, Write as _};
use std::path::PathBuf;
use std::time::Duration;

use envoy_configuration::defaults::{RATE, RECORD_TTL, Size};
use idempotency::config;
use idempotency_manifest as manifest;
use serde_json::json;

use self::recipe::Rules;
use crate::args::duration::parse_duration;
use crate::args::rules::{Execution, Scope};
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::starter;

/// The limit of `shared_data.max_records`.
const MOST_RECORDS: u64 = 1 << 24;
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
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    record_ttl: Option<Duration>,
    #[command(flatten)]
    execution: Execution,
    /// Replace the file if it exists.
    #[arg(long)]
    force: bool,
}

pub fn run(args: &Args, output: &Output) -> Result<Exit, Failure> {
    let mut rules = Rules::named(&args.recipe);
    let (size, yaml) = if args.recipe.is_empty() { plain(args) } else { from_recipes(args, &mut rules)? };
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
    (size, starter::yaml(&scope, &args.execution, size, record_ttl))
}

fn from_recipes(args: &Args, rules: &mut Rules) -> Result<(Size, String), Failure> {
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
