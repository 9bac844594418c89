//! `idempotency protect`: adds the filter to the user's own Envoy, as the section `envoy` says.

mod comparison;
mod deployed;
mod files;
mod hidden_values;
mod known;
mod noted;
mod password;
mod probe;
mod report;
mod reported;
mod steps;

use std::path::{Path, PathBuf};

use idempotency_insert::Inserted;
use idempotency_lint::allowed_by_comments;
use idempotency_manifest::{File, Node};
use idempotency_options::{ConfigFile, EnvoySection};

use self::comparison::{check_unnamed_store, compare};
use self::deployed::Deployed;
use self::files::Files;
use self::known::Known;
use self::noted::compare_with_note;
use self::probe::Probe;
use self::report::Report;
use crate::acceptance::Acceptance;
use crate::config_file;
use crate::exit::{Exit, Failure};
use crate::generated::protected::add_filter;
use crate::generated::text::{self, PROTECT_HEADING};
use crate::last_output::notes::Notes;
use crate::output::Output;

/// Add the filter to your own Envoy.
///
/// Writes two files: the Wasm module, and a copy of your Envoy's configuration with the filter
/// added. The settings come from the section `envoy` of idempotency.yaml, which `init --envoy`
/// writes. Run this command again after each change to your files, and then restart `idempotency
/// run`, or the Envoy that you start yourself.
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
    Exit code 0: the files were written; 1: the change is unsafe for retries of earlier requests, or you must \
    accept a finding; 2: a file or a setting is wrong; 3: the store can't be used; 4: your Envoy's file can't be protected, for example because a \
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
    /// Don't connect to the store, Envoy or the store service. Use this in CI, during an outage, or
    /// if another environment runs on this machine.
    #[arg(long)]
    offline: bool,
}

pub fn run(args: &Args, output: &Output) -> Result<Exit, Failure> {
    let path = match &args.file {
        Some(path) => path.clone(),
        None => config_file::find("FILE", output)?,
    };
    let settings = ConfigFile::read(&path, None)?;
    let section = settings
        .envoy
        .as_ref()
        .ok_or_else(|| no_section(&settings))?;
    let completed = section
        .load(&settings.plugin)
        .map_err(|errors| settings.describe_errors(&errors))?;

    let files = Files::find(&path, section)?;
    password::check_password_file(section, output)?;
    let known = Known::from_last_output(files.last.as_ref(), section);
    let generate = |store_findings| -> Result<(Inserted, String), Failure> {
        let bootstrap = &files.bootstrap;
        let mut notes = Notes::new(section, &settings, bootstrap);
        notes.store_findings = store_findings;

        let inserted = add_filter(
            &settings,
            section,
            &completed,
            bootstrap,
            &notes.to_yaml(),
            &args.allow,
        )?;
        let heading = heading(&settings, section, &inserted);
        let text = text::finish(&inserted.text, Some(&files.output), &heading)?;
        Ok((inserted, text))
    };
    let (inserted, mut text) = generate(known.of_store.clone())?;

    let result = File {
        name: files.output.display().to_string(),
        bytes: text.clone().into_bytes(),
    };
    let deployed = Deployed::find(section, &files, &result, args.offline)?;
    let mut comparison = compare(&files, &text, deployed.protected_envoy(), &args.allow)?;
    deployed.check_store_service(&completed.config, &mut comparison, &args.allow);

    let mut probe = Probe::new(section, &settings.plugin)?;
    // A change that is refused anyway needs no server.
    if !comparison.has_error() {
        if !args.offline {
            probe.ask(&completed.config)?;
            compare_with_note(&mut comparison, section, &completed, &files, &args.allow);
        }

        if let Some(last) = files.last.as_ref().filter(|last| last.hides_store()) {
            let was_served = (!args.offline).then(|| probe.was_served(&completed.config));
            let was_served = was_served.transpose()?;
            check_unnamed_store(&mut comparison, &last.file.name, was_served, &args.allow);
        }
    }

    let acceptance = Acceptance::new(&args.allow, &[&settings.file, &files.bootstrap]);
    let store_findings = acceptance.missing_for(probe.findings.clone());

    // Switching the filter off must always work.
    if !comparison.has_error() && completed.config.active_rules().next().is_some() {
        let new = known.new_findings(&inserted.unaccepted, &store_findings);
        comparison.demand_acceptance(new, &acceptance, &settings.file.name);
    }

    if !comparison.has_error() {
        let codes = Some(probe.codes());
        if !args.offline && codes != known.of_store {
            (_, text) = generate(codes)?;
        }
        files.write(&text)?;
    }

    let report = Report {
        section,
        config: &completed.config,
        files: &files,
        inserted: &inserted,
        deployed: &deployed,
        comparison: &comparison,
        probe: &probe,
        store_findings: &store_findings,
        has_all_changes: args.all_changes,
    };
    Ok(report.print(output))
}

fn no_section(settings: &ConfigFile) -> Failure {
    let name = &settings.file.name;

    Failure::usage(if !settings.plugin.is_bare {
        format!(
            "{name} doesn't contain the filter's settings. Specify idempotency.yaml, which `idempotency init --envoy \
             FILE` writes"
        )
    } else if let Some(run) = settings.plugin.run() {
        format!(
            "{name} has the section `run`, so it is for `idempotency run`. {}",
            advice_to_leave_run(run)
        )
    } else {
        format!(
            "{name} has no section `envoy`: add `envoy: {{ file: envoy.yaml, store: URL }}`, as in docs/reference/envoy.md"
        )
    })
}

/// Says how settings with this section `run` get into the user's own Envoy, and keep their records.
fn advice_to_leave_run(run: &Node) -> &'static str {
    let is_on_sqlite = run
        .text_field("store")
        .is_some_and(|store| !store.contains("://"));

    if is_on_sqlite {
        "`protect` can't use its SQLite file. To keep those records with your own Envoy, use `serve-store --store FILE` \
         and `envoy-snippet --into FILE --store-service ADDRESS`. If you have set a key_prefix, give it to `serve-store` \
         with --key-prefix. With another store, retries of earlier requests run again. Your Envoy's file must then do what the other settings of `run` did, such as forward_key_as"
    } else {
        "To use your own Envoy, replace that section with `envoy: { file: envoy.yaml, store: URL }`. Name the same \
         store, and keep the rest of the file, so that retries still find their records. Your Envoy's file must then \
         do what the other settings of `run` did, such as forward_key_as"
    }
}

/// It has no folder, so that the output is the same from wherever the command runs.
fn heading(settings: &ConfigFile, section: &EnvoySection, inserted: &Inserted) -> Vec<String> {
    let name = Path::new(&settings.file.name)
        .file_name()
        .unwrap_or_default()
        .display();

    let mut lines = vec![
        format!(
            "{PROTECT_HEADING} from {name} and {}. Make your changes there, and run it again.",
            section.file
        ),
        reported::heading_line(&inserted.changes),
    ];

    // `validate` of the output must accept the same warnings, such as those of a recipe. An
    // accepted change would hide the next one too.
    for allowed in allowed_by_comments(&settings.file.bytes) {
        if !allowed.starts_with("changed-") {
            lines.push(format!("validate --allow {allowed}"));
        }
    }
    lines
}
