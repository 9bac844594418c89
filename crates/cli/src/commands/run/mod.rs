//! `idempotency run`: the arguments of the runner, and what it prints.

mod hint;
mod notes;
mod printer;
mod report;

use std::path::PathBuf;

use envoy_config::defaults::{RATE, RECORD_TTL, Size};
use envoy_config::starter::{Caller, Memory, Preamble};
use idempotency_manifest::File;
use idempotency_options::{
    Client, ConfigFile, Given, NOT_FOR_RUN, ProxyOptions, Settings, StoreArgs, for_envoy,
};
use idempotency_runner::{Event, Options, Reporter as _};

use self::report::TerminalReporter;
use crate::config_file;
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::rule_args::RuleArgs;
use crate::wasm;

/// The options that make the rules, in place of a file.
const RULE_OPTIONS: [&str; 7] = [
    "path",
    "labels",
    "optional_key",
    "max_body",
    "on_abandoned",
    "inline",
    "grpc",
];

/// Start Envoy with the filter in front of your service.
///
/// Each POST and PATCH needs an Idempotency-Key header, and runs at most once per key. A retry gets
/// the stored response, even if the client gave up on the first attempt. When you press Ctrl-C,
/// running requests can finish.
///
/// If you pass neither --scope nor --config, the command uses the idempotency.yaml that `init`
/// wrote into the current folder. An option on the command line overrides the same option under
/// `run` in that file. It doesn't override the file's rules.
#[derive(Debug, clap::Args)]
#[command(
    mut_args = for_envoy,
    mut_args = |arg| if RULE_OPTIONS.contains(&arg.get_id().as_str()) { arg.conflicts_with("config") } else { arg },
    after_help = "Examples:\n  \
    idempotency run --upstream http://127.0.0.1:8080 --scope header:x-account-id --store records.db\n  \
    idempotency run --upstream http://127.0.0.1:8080 --scope shared --timeout 10s --execute-timeout 5m\n  \
    idempotency run --upstream http://127.0.0.1:8000 --scope cookie:sessionid --path /api/\n  \
    idempotency run --upstream http://127.0.0.1:50051 --scope header:x-account-id --grpc\n  \
    idempotency run --config /etc/idempotency/idempotency.yaml"
)]
pub struct Args {
    #[command(flatten)]
    rules: RuleArgs,
    /// A configuration file, such as the one that `init` writes. Use it instead of --scope. When
    /// you edit its rules, `run` applies the change without a restart.
    #[arg(long, value_name = "FILE", conflicts_with = "scope")]
    config: Option<PathBuf>,
    #[command(flatten)]
    store: StoreArgs,
    #[command(flatten)]
    proxy: ProxyOptions,
}

pub fn run(args: &Args, output: &Output) -> Result<Exit, Failure> {
    let reporter = TerminalReporter::new(output.clone());
    let result = options(args, output, &reporter)
        .and_then(|options| Ok(idempotency_runner::run(&options, &reporter)?));
    let exit = match result {
        Ok(()) => Exit::Ok,
        Err(failure) => reporter.print_failure(&failure),
    };

    reporter.finish();
    Ok(exit)
}

/// Merges the command line with the configuration into the runner's options, and reports warnings.
fn options(args: &Args, output: &Output, reporter: &TerminalReporter) -> Result<Options, Failure> {
    let given = Given {
        proxy: args.proxy.clone(),
        store: args.store.clone(),
        handling: args.rules.handling.clone(),
    };
    let (config_path, file) = configuration(args, output)?;
    let settings = Settings::resolve(&given, file.run.as_ref(), Client::Envoy)?;
    let proxy = settings
        .check_proxy()
        .map_err(|error| settings.locate(&error, &file))?;

    for warning in &settings.warnings {
        reporter.event(Event::Warning(&warning.to_string()));
    }
    Ok(Options {
        settings,
        proxy,
        config: file.file,
        config_path,
        module: wasm::MODULE,
    })
}

/// Reads the configuration file, or generates one from `--scope` and the other options. A generated
/// one has no path.
fn configuration(args: &Args, output: &Output) -> Result<(Option<PathBuf>, ConfigFile), Failure> {
    let rules = &args.rules;
    let path = if let Some(path) = &args.config {
        path.clone()
    } else if let Some(scope) = &rules.scope {
        return Ok((None, generated_configuration(args, scope)?));
    } else if rules.has_rule_options() {
        return Err(Failure::usage(
            "--scope is missing: these options make a rule, and no file is read then. If you have a file, edit its rules",
        ));
    } else {
        config_file::find("--scope or --config", output)?
    };

    let file = ConfigFile::read(&path, None)?;
    if file.envoy.is_some() {
        return Err(Failure::usage(format!("{}: {NOT_FOR_RUN}", path.display())));
    }
    Ok((Some(path), file))
}

/// Generates a configuration from `--scope` and the other options of a rule.
fn generated_configuration(args: &Args, scope: &Caller) -> Result<ConfigFile, Failure> {
    args.rules.check_scope(args.proxy.jwks.is_some())?;

    let preamble = Preamble {
        memory: Some(Memory::plain(Size::sustaining(RATE, RECORD_TTL))),
        ..Preamble::default()
    };
    let file = File {
        name: "--scope".to_owned(),
        bytes: args
            .rules
            .render_for_flags(scope, preamble, RECORD_TTL)
            .into_bytes(),
    };
    Ok(ConfigFile::parse(file, None)?)
}
