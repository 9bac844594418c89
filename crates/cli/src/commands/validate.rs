//! `idempotency validate`: checks a plugin configuration and the Envoy configuration around it.

use std::path::PathBuf;

use envoy_yaml::File;
use idempotency_check::{Options, Styles, allowed_by_comments, explain};
use idempotency_protect::commands::RunLoader;
use idempotency_protect::commands::validate;
use idempotency_protect::folder::LastOutput;
use idempotency_settings::{Client, Given, Settings, StoreArgs};

use crate::config_file;
use crate::exit::{Exit, Failure};
use crate::output::{DIM, ERROR, GOOD, Output, STRONG, WARNING};

const STYLES: Styles = Styles {
    error: ERROR,
    warning: WARNING,
    good: GOOD,
    strong: STRONG,
    dim: DIM,
};

/// Check the filter's settings, or the files of Envoy, Istio or Envoy Gateway.
///
/// The command checks the files together, as one set, so it compares Kubernetes resources across
/// files. It also reads the files that an Envoy file refers to.
///
/// A file can be JSON or YAML. It can contain the filter's settings alone. The settings can also be
/// inside an Envoy bootstrap, an xDS file, a /config_dump, an EnvoyFilter, a WasmPlugin, a
/// TrafficExtension, an EnvoyExtensionPolicy, an EnvoyPatchPolicy or a ConfigMap.
///
/// The command also checks everything that the filter relies on. This covers how Envoy loads the
/// filter, the filters before and after it, the connection to Redis, and retries or mirrors. It
/// also covers the body reader, which passes request bodies to the filter, and the execution
/// listener, the internal listener through which the filter calls your service. If one of these
/// parts is missing from the file, the finding is only a warning.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Exit code 0 means that there are no errors. Code 1 means errors, or warnings if you pass --strict. \
    Code 2 means that a file can't be read.\n\n\
    Each finding has a code in brackets. To look it up, use --explain CODE or docs/reference/findings.md."
)]
pub struct Args {
    /// The files and folders to check, or - for standard input [default: idempotency.yaml, or the
    /// file that `protect` last wrote].
    #[arg(value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Also compare with an older configuration, and report the changes that would make retries of
    /// earlier requests run again or fail. Pass a file, a folder, or - for standard input. Can be
    /// repeated.
    #[arg(long, value_name = "OLD")]
    against: Vec<PathBuf>,
    /// Treat warnings as errors.
    #[arg(long)]
    strict: bool,
    /// Don't report the finding with this code. Can be repeated.
    ///
    /// For a `config` warning, pass the name of the setting, such as on_failure. To allow a finding
    /// in only one place, write CODE@PLACE. PLACE is FILE, FILE:LINE, FILE:PATH, KIND/NAME or
    /// rule/NAME.
    #[arg(long, value_name = "CODE")]
    allow: Vec<String>,
    /// Check each file on its own, instead of all files as one set.
    #[arg(long)]
    separately: bool,
    /// Report an error if the module's file doesn't exist on this machine.
    #[arg(long)]
    require_module: bool,
    /// Check the settings as `run --redis URL` would use them, whichever store they specify. The
    /// command doesn't connect to the store.
    #[arg(long, value_name = "URL")]
    redis: Option<String>,
    /// Like --redis, but check the settings as `run --store` would use them.
    #[arg(long, value_name = "FILE|URL", conflicts_with = "redis")]
    store: Option<String>,
    /// Print what the finding with this code means and how to fix it. No file is checked.
    #[arg(
        long,
        value_name = "CODE",
        conflicts_with_all = ["files", "against", "strict", "allow", "separately", "require_module", "redis", "store"]
    )]
    explain: Option<String>,
}

pub fn run(args: &Args, output: &Output) -> Result<Exit, Failure> {
    match &args.explain {
        Some(code) => explain_code(code, output),
        None => check_files(args, output),
    }
}

fn explain_code(code: &str, output: &Output) -> Result<Exit, Failure> {
    let explanation = explain(code).map_err(|unknown| Failure::usage(unknown.to_string()))?;
    if output.json {
        output.print_json(&explanation.to_json());
    } else {
        output.print(&explanation.to_text(&STYLES));
    }
    Ok(Exit::Ok)
}

/// Validates the files, and prints the findings.
fn check_files(args: &Args, output: &Output) -> Result<Exit, Failure> {
    let store = StoreArgs::from_addresses(args.store.clone(), args.redis.clone());
    let flag_settings = Settings::resolve(&Given::from(&store), None, Client::Envoy)?;
    flag_settings.store.check_files()?;

    let mut options = Options {
        files: args.files.clone(),
        against: args.against.clone(),
        strict: args.strict,
        allow: args.allow.clone(),
        separately: args.separately,
        require_module: args.require_module,
    };

    if options.files.is_empty() {
        choose_files_of_folder(&mut options, output)?;
    }

    // A flag replaces the store under `run`, in the old files and in the new ones.
    let compares_stores = !store.is_named();
    let mut loader = RunLoader::with_store(store, &flag_settings);
    let validation = validate(
        &options,
        &mut |file, plugin| loader.complete(file, plugin),
        compares_stores,
    )?;

    // These warnings are about the command line, so they are no findings that could fail a check of
    // the file.
    output.warn_of(loader.warnings);
    if !loader.is_used
        && let Some(flag) = flag_settings.store.named_by()
    {
        output.warn(&format!(
            "{flag} has no effect: a file of Envoy or of a mesh names its own store"
        ));
    }

    if output.json {
        output.print_json(&validation.to_json());
    } else {
        output.print(&validation.to_text(&STYLES));
    }
    Ok(if validation.has_passed() {
        Exit::Ok
    } else {
        Exit::Findings
    })
}

/// Chooses `idempotency.yaml`. With the section `envoy`, it chooses the last output, in which the
/// rules can be checked together with their Envoy, and both if that may lack edits.
fn choose_files_of_folder(options: &mut Options, output: &Output) -> Result<(), Failure> {
    let path = config_file::find("FILE", output)?;
    let settings = File::read(&path)?;
    options.files.push(path);

    let last = match LastOutput::read_for(&settings) {
        Ok(Some(last)) => last,
        Ok(None) => return Ok(()),
        Err(failure) => {
            output.warn(&format!("only the rules are checked: {failure}"));
            return Ok(());
        }
    };

    output.warn_of(last.warning());
    options.allow.extend(allowed_by_comments(&settings.bytes));
    // Old files can be compared with only one of the two.
    if last.is_current() || !options.against.is_empty() {
        options.files.clear();
    } else {
        options.separately = true;
    }
    options.files.push(last.path);
    Ok(())
}
