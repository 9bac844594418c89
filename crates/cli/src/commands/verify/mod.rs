//! `idempotency verify`: tests a running endpoint from outside, with the user's own request.

mod args;
mod text;

use std::path::Path;

use envoy_yaml::{File, Loaded};
use idempotency_protect::folder::LastOutput;
use idempotency_settings::{ConfigFile, Settings, StoreArgs};
use idempotency_verify::{Progress, Verification, VerificationReport};

pub use self::args::Args;
use crate::config_file;
use crate::confirm::confirm;
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::progress;

pub fn run(args: &Args, output: &Output) -> Result<Exit, Failure> {
    if let Some(refusal) = &args.refusal {
        return Err(Failure::usage(refusal));
    }

    let loaded = find_config(args, output)?
        .as_ref()
        .map(load_rules)
        .transpose()?;
    let config = loaded.as_ref().map(|loaded| &loaded.config);
    let verification = Verification::plan(&args.options(), config)?;

    let preview = verification.preview();
    output.print_error(&text::statement(&preview));
    if args.dry_run {
        if output.json {
            output.print_json(&preview.to_json());
        } else {
            output.print(&text::dry_run(&preview));
        }
        return Ok(Exit::Ok);
    }

    confirm("Send them?", args.yes, reads_stdin(args))?;
    // Write an empty report first, so that a wrong path fails before any request is sent.
    write_junit(args.junit.as_deref(), || Ok(String::new()))?;

    let report = send(verification)?;
    if output.json {
        output.print_json(&report.to_json());
    } else {
        output.print(&text::report(&report));
    }
    write_junit(args.junit.as_deref(), || report.to_junit())?;

    Ok(if report.is_ok() {
        Exit::Ok
    } else if report.findings.is_unreachable {
        Exit::StoreUnreachable
    } else {
        Exit::Findings
    })
}

/// Reads the file of `--config`, or the last output of `protect` that belongs to it or to this
/// folder.
fn find_config(args: &Args, output: &Output) -> Result<Option<ConfigFile>, Failure> {
    let Some(path) = &args.config else {
        if config_file::is_for_protect() {
            return Ok(Some(config_file::last_output("--config", output)?.file));
        }
        if args.filter.is_some() || args.rule.is_some() {
            return Err(Failure::usage("--filter and --rule need --config FILE"));
        }
        return Ok(None);
    };

    let file = File::read(path)?;
    if let Some(last) = LastOutput::read_for(&file)? {
        output.warn_of(last.warning());
        return Ok(Some(last.file));
    }
    Ok(Some(ConfigFile::parse(file, args.filter.as_deref())?))
}

/// No check depends on the store, so the rules may leave it out.
fn load_rules(file: &ConfigFile) -> Result<Loaded, Failure> {
    let settings = Settings::for_rules(&StoreArgs::default(), file)?;

    if file.plugin.lacks_store() {
        return Ok(settings.complete(file)?);
    }
    Ok(settings.load(file)?)
}

/// Whether an option reads standard input, which is then not available for the confirmation.
fn reads_stdin(args: &Args) -> bool {
    let names_stdin = |text: &String| text.contains("@-");
    names_stdin(&args.curl)
        || args.failing.as_ref().is_some_and(names_stdin)
        || args.other_caller.iter().any(names_stdin)
        || args.config.as_deref() == Some(Path::new("-"))
}

/// Sends the requests of the verification, and shows the progress.
fn send(verification: Verification) -> Result<VerificationReport, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let runtime =
        runtime.map_err(|error| Failure::usage(format!("the HTTP client can't start: {error}")))?;

    let mut line = progress::Progress::default();
    let report = runtime.block_on(verification.run(&mut |progress| match progress {
        Progress::Running { check, elapsed } => {
            line.show(|| format!("checking {}: {} s", check.name(), elapsed.as_secs()));
        }
        Progress::Ended => std::mem::take(&mut line).end(),
    }));

    // A name lookup that has timed out may still be running.
    runtime.shutdown_background();
    report.map_err(|error| Failure::store(error.to_string()))
}

fn write_junit(
    path: Option<&Path>,
    xml: impl FnOnce() -> std::io::Result<String>,
) -> Result<(), Failure> {
    let Some(path) = path else { return Ok(()) };
    let written = xml().and_then(|xml| std::fs::write(path, xml));
    written.map_err(|why| Failure::usage(format!("--junit {}: {why}", path.display())))
}
