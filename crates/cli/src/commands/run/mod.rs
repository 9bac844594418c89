//! `idempotency run`: the arguments of the runner, and what it prints.

mod hint;
mod notes;
mod own_envoy;
mod own_printer;
mod printer;
mod report;

use std::path::{Path, PathBuf};

use clap::builder::PossibleValuesParser;
use envoy_templates::defaults::{RATE, RECORD_TTL, Size};
use envoy_templates::starter::{Memory, Preamble};
use envoy_yaml::File;
use idempotency_check::{Code, check_filled_in};
use idempotency_run::built_in::{self, Choices, Options, default_store};
use idempotency_run::{Event, Reporter as _, allowable};
use idempotency_settings::{
    Client, ConfigFile, Given, ProxyOptions, Settings, StoreArgs, for_envoy,
};
use idempotency_transport::file::is_mount_point;

use self::own_envoy::OwnEnvoyArgs;
use self::report::TerminalReporter;
use crate::MODULE;
use crate::config_file;
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::rule_args::RuleArgs;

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
/// With --scope, you get the settings that `init` writes for the same options. Unless you name a
/// store, the records are kept in an SQLite file for this upstream, below ~/.local/state/idempotency
/// or XDG_STATE_HOME.
///
/// If you pass neither --scope nor --config, the command uses the idempotency.yaml that `init`
/// wrote into the current folder. An option on the command line overrides the same option under
/// `run` in that file. It doesn't override the file's rules.
///
/// A change that lets retries run again doesn't go live until you accept it. Until then, a running
/// Envoy keeps its settings, and a start takes those that were enforced last.
///
/// If that file has the section `envoy`, the command starts your own Envoy with the file that
/// `protect` wrote last, and also the store service if the store needs one. It drains Envoy at
/// SIGTERM or Ctrl-C. `protect` applies a change while Envoy runs. If you have edited your files
/// since the last `protect`, a start or SIGHUP applies the edit too, unless it may be unsafe.
/// --store-password-file applies to the store service. With a store service, --admin-listen leaves
/// out Envoy's metrics if Envoy's admin interface has a port from which you can read them.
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
    /// Accept this finding, and the risk that it describes. May be repeated.
    ///
    /// Pass the code of a change, such as changed-scope, only once, because the store notes it. The
    /// same goes for store-durability and store-replica. The others need the option at every start. With scope-forgeable, every peer may send the scope's header,
    /// and not only those in --trusted-proxy.
    #[arg(long, value_name = "CODE", value_parser = PossibleValuesParser::new(allowable().map(Code::name)))]
    allow: Vec<String>,
    /// Confirm that the other upstreams with records in this store are the same application, such as
    /// its other hosts. Once is enough.
    #[arg(long, help_heading = "Records")]
    same_application: bool,
    #[command(flatten)]
    store: StoreArgs,
    #[command(flatten)]
    proxy: ProxyOptions,
    #[command(flatten)]
    own_envoy: OwnEnvoyArgs,
}

pub fn run(args: &Args, output: &Output) -> Result<Exit, Failure> {
    let settings = read_settings(args, output);
    if let Ok(Some(settings)) = &settings
        && let Some(last) = own_envoy::find_output(args, settings)?
    {
        return own_envoy::run(args, settings, &last, output);
    }

    let reporter = TerminalReporter::new(output.clone());
    let result = settings
        .and_then(|settings| options(args, settings, &reporter))
        .and_then(|(options, choices, file)| {
            Ok(built_in::run(options, &choices, &file, MODULE, &reporter)?)
        });
    let exit = match result {
        Ok(()) => Exit::Ok,
        Err(failure) => reporter.print_failure(&failure),
    };

    reporter.finish();
    Ok(exit)
}

/// Merges the command line with the configuration into the runner's options, and reports warnings.
fn options(
    args: &Args,
    settings: Option<File>,
    reporter: &TerminalReporter,
) -> Result<(Options, Choices, File), Failure> {
    args.own_envoy.refuse_any()?;
    let mut given = Given {
        proxy: args.proxy.clone(),
        store: args.store.clone(),
        handling: args.rules.handling.clone(),
    };
    let config_path = settings.as_ref().map(|file| PathBuf::from(&file.name));
    let file = match settings {
        Some(file) => {
            // Otherwise a variable under `run` would fail as a wrong address.
            check_filled_in(&file, &[])?;
            ConfigFile::parse(file, None)?
        }
        None => {
            given = given.with_generated_defaults();
            generated_configuration(args)?
        }
    };
    let choices = Choices {
        has_default_store: default_store::add(&mut given, &file)?,
        is_same_application: args.same_application,
    };
    let settings = Settings::resolve(&given, file.run.as_ref(), Client::Envoy)?;
    let mut proxy = settings
        .check_proxy()
        .map_err(|error| settings.locate(&error, &file))?;
    // The fingerprints in the records of flags are those of normalized paths.
    proxy.normalizes_paths |= config_path.is_none();

    for warning in &settings.warnings {
        reporter.event(Event::Warning(&warning.to_string()));
    }
    if let Some(warning) = config_path.as_deref().and_then(mount_warning) {
        reporter.event(Event::Warning(&warning));
    }
    let options = Options {
        settings,
        proxy,
        path: config_path,
        allow: args.allow.clone(),
        store_findings: Vec::new(),
    };
    Ok((options, choices, file.file))
}

/// Reads the configuration file. `None` if `--scope` and the other options take its place.
fn read_settings(args: &Args, output: &Output) -> Result<Option<File>, Failure> {
    let path = if let Some(path) = &args.config {
        path.clone()
    } else if args.rules.scope.is_some() {
        return Ok(None);
    } else if args.rules.has_rule_options() {
        return Err(missing_scope());
    } else {
        config_file::find("--scope or --config", output)?
    };

    Ok(Some(File::read(&path)?))
}

fn missing_scope() -> Failure {
    Failure::usage(
        "--scope is missing: these options make a rule, and no file is read then. If you have a file, edit its rules",
    )
}

fn mount_warning(file: &Path) -> Option<String> {
    is_mount_point(file).then(|| {
        format!(
            "{} is mounted as a single file, so this container won't see it change if an editor or a tool replaces \
             it\n  -> mount its folder instead",
            file.display()
        )
    })
}

/// Generates a configuration from `--scope` and the other options of a rule.
fn generated_configuration(args: &Args) -> Result<ConfigFile, Failure> {
    let scope = args.rules.scope.as_ref().ok_or_else(missing_scope)?;
    args.rules.check_scope(args.proxy.jwks.is_some())?;

    let memory = Memory::plain(Size::sustaining(RATE, RECORD_TTL));
    let preamble = Preamble {
        memory: args.store.is_embedded().then_some(memory),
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
