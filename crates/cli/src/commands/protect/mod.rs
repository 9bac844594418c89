//! `idempotency protect`: adds the filter to the user's own Envoy, as the section `envoy` says.

mod report;
mod steps;

use std::path::PathBuf;

use envoy_admin::drain::check_filter_is_visible;
use idempotency_protect::admin::admin_url;
use idempotency_protect::commands::Inputs;
use idempotency_protect::commands::protect::protect;
use idempotency_protect::folder::Lock;
use idempotency_protect::running::Reload;
use idempotency_settings::ConfigFile;
use serde_json::json;

use self::report::Report;
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::{MODULE, config_file};

/// Add the filter to your own Envoy.
///
/// Writes two files: the Wasm module, and a copy of your Envoy's configuration with the filter
/// added. The settings come from the section `envoy` of idempotency.yaml, which `init --envoy`
/// writes. Run this command again after each change to your files.
///
/// If `idempotency run` is running for this folder, it applies the change without a restart, and
/// this command waits for the result. If the change needs a restart, such as a change of a listener,
/// of an existing cluster, of the store or of the module, the last lines say so. An Envoy that you
/// start yourself always needs a restart.
///
/// Before it writes anything, it compares the new configuration with the one that it wrote last. It
/// also compares with the settings that `run` has noted in the store, and with the running Envoy
/// and the running store service, if they answer. If the change could let a retry of an earlier
/// request run again, it writes neither file.
///
/// It also writes nothing if it finds a new risk that only you can judge, such as a filter in front
/// that may change the path, or a store that can lose records. The message says how to remove the
/// risk, and how to accept it.
///
/// Settings with the section `run` need no files. For those, this command hands your edit to the
/// running `idempotency run`, with the changes that --allow accepts.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: idempotency protect\n\n\
    Exit code 0: the files were written, even if the change still needs a restart; 1: the change is unsafe for retries of earlier requests, or you must \
    accept a finding; 2: a file or a setting is wrong, another command is changing the folder, or the running Envoy rejects the change; 3: the store can't be \
    used, or the result of the reload is unknown; 4: your Envoy's file can't be protected, for example because a \
    request could run twice.")]
pub struct Args {
    /// The file with the filter's settings. It needs the section `envoy` or `run` [default:
    /// idempotency.yaml].
    file: Option<PathBuf>,
    /// Accept a warning or an unsafe change, for this run only. CODE is the code that its message
    /// has in square brackets. May be repeated.
    #[arg(long, value_name = "CODE")]
    allow: Vec<String>,
    /// Print all differences from your Envoy's file, including those that an earlier run printed.
    #[arg(long)]
    all_changes: bool,
    /// Don't connect to the store, Envoy or the store service, and reload nothing. Use this in CI,
    /// during an outage, or if another environment runs on this machine.
    #[arg(long)]
    offline: bool,
}

pub fn run(args: &Args, output: &Output) -> Result<Exit, Failure> {
    let path = match &args.file {
        Some(path) => path.clone(),
        None => config_file::find("FILE", output)?,
    };
    // Until the reply of `run`, or a slow command would undo a later one.
    let _lock = Lock::wait(&path)?;
    let settings = ConfigFile::read(&path, None)?;
    if settings.envoy.is_none()
        && !args.offline
        && let Some(reload) = Reload::apply_settings(&settings.file, &args.allow)
    {
        return report_reload(&reload, output);
    }

    let mut inputs = Inputs::read(&settings, &args.allow, MODULE)?;
    output.warn_of(&inputs.password_warning);
    let protection = protect(&mut inputs, args.offline)?;

    // Without an admin interface that it can reach, `run` warns and starts.
    let refusal_of_run = protection
        .next
        .admin_address()
        .and_then(|address| admin_url(address, &inputs.section.folder))
        .and_then(|_| check_filter_is_visible(&protection.next.file).err());

    let report = Report {
        inputs: &inputs,
        protection: &protection,
        refusal_of_run: refusal_of_run.map(|error| error.message),
        has_all_changes: args.all_changes,
        is_offline: args.offline,
    };
    Ok(report.print(output))
}

/// Prints what a `run` with the built-in bootstrap has made of the settings.
fn report_reload(reload: &Reload, output: &Output) -> Result<Exit, Failure> {
    let summary = reload.describe()?;

    if output.json {
        let warnings = reload.warnings().iter();
        let warnings = warnings.map(|message| json!({ "line": null, "message": message }));
        output.print_json(&json!({
            "reload": reload.name(),
            "reload_reason": reload.reason(),
            "warnings": Vec::from_iter(warnings),
        }));
    } else {
        output.warn_of(reload.warnings());
        output.print(&format!("{summary}\n"));
    }
    Ok(Exit::Ok)
}
