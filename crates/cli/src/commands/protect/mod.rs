//! `idempotency protect`: adds the filter to the user's own Envoy, as the section `envoy` says.

mod deployed;
mod noted;
mod probe;
mod reload;
mod report;
mod steps;

use std::path::PathBuf;

use envoy_admin::drain::check_filter_is_visible;
use idempotency_settings::ConfigFile;

use self::deployed::Deployed;
use self::noted::compare_with_note;
use self::probe::Probe;
use self::reload::Reload;
use self::report::Report;
use crate::config_file;
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::protection::Inputs;
use crate::protection::comparison::{check_unnamed_store, compare};
use crate::running::envoy::admin_url;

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
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: idempotency protect\n\n\
    Exit code 0: the files were written, even if the change still needs a restart; 1: the change is unsafe for retries of earlier requests, or you must \
    accept a finding; 2: a file or a setting is wrong, or the running Envoy rejects the change; 3: the store can't be \
    used, or the result of the reload is unknown; 4: your Envoy's file can't be protected, for example because a \
    request could run twice.")]
pub struct Args {
    /// The file with the filter's settings. It needs the section `envoy` [default:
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
    let settings = ConfigFile::read(&path, None)?;
    let inputs = Inputs::read(&path, &settings, &args.allow)?;
    let Inputs {
        section,
        completed,
        files,
        ..
    } = &inputs;
    output.warn_of(&inputs.password_warning);

    let (inserted, mut text) = inputs.generate(inputs.known.of_store.clone())?;
    let new_output = files.new_output(&text);
    let new_admin = inserted.admin_address.as_ref();
    let deployed = Deployed::find(section, files, &new_output, new_admin, args.offline);
    let mut comparison = compare(files, &text, deployed.protected_envoy(), &args.allow)?;
    deployed.check_store_service(&completed.config, &mut comparison, &args.allow);

    let mut probe = Probe::new(section, &settings.plugin)?;
    // A change that is refused anyway needs no server.
    if !comparison.has_error() {
        if !args.offline {
            probe.ask(&completed.config)?;
            compare_with_note(&mut comparison, section, completed, files, &args.allow);
        }

        if let Some(last) = files.last.as_ref().filter(|last| last.hides_store()) {
            let was_served = (!args.offline).then(|| probe.was_served(&completed.config));
            let was_served = was_served.transpose()?;
            check_unnamed_store(&mut comparison, &last.file.name, was_served, &args.allow);
        }
    }

    let store_findings =
        inputs.demand_acceptance(&mut comparison, &inserted, probe.findings.clone());

    let mut reload = None;
    if !comparison.has_error() {
        let codes = Some(probe.codes());
        if !args.offline && codes != inputs.known.of_store {
            (_, text) = inputs.generate(codes)?;
        }

        files.write(&text)?;
        if !args.offline {
            reload = Reload::apply(files, &text);
        }
    }

    // Without an admin interface that it can reach, `run` warns and starts.
    let refusal_of_run = new_admin
        .and_then(|address| admin_url(address, &section.folder))
        .and_then(|_| check_filter_is_visible(&new_output).err());

    let report = Report {
        section,
        config: &completed.config,
        files,
        inserted: &inserted,
        deployed: &deployed,
        comparison: &comparison,
        probe: &probe,
        store_findings: &store_findings,
        refusal_of_run,
        reload: reload.as_ref(),
        has_all_changes: args.all_changes,
        is_offline: args.offline,
    };
    Ok(report.print(output))
}
