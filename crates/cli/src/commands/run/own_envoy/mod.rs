//! `idempotency run` with the section `envoy`.

mod checks;
mod fallback;
mod hangup;
mod options;
mod printer;
mod remake;
mod served;

use std::cell::Cell;
use std::ffi::OsString;
use std::time::Duration;

use envoy_yaml::{File, Loaded};
use idempotency_run::{Notice, run_own_envoy};

use self::printer::Printer;
use self::served::Served;
use super::Args;
use crate::exit::{Exit, Failure};
use crate::last_output::LastOutput;
use crate::output::Output;

const OWN_ENVOY: &str = "Your own Envoy, with the section `envoy`";

#[derive(Debug, Default, PartialEq, clap::Args)]
pub struct OwnEnvoyArgs {
    /// With Redis behind the store service, confirm a claim or a result only after this many
    /// replicas have it. It is required there, so pass 0 if Redis has no replicas.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(..=64), help_heading = OWN_ENVOY)]
    min_replicas: Option<u32>,
    /// The name or port of a protected listener that must stay open during a stop, because your
    /// service sends its own calls through it. Can be repeated.
    #[arg(long, value_name = "LISTENER", help_heading = OWN_ENVOY)]
    keep_open: Vec<String>,
    /// How long a stop waits for running requests [default: a little more than the longest time
    /// that a payment can take, and at least 130s].
    ///
    /// Without this option, other requests get only 5 seconds once no payment runs. With it, they get
    /// the whole time, so an event stream that never ends holds up the stop.
    #[arg(long, value_name = "DURATION", value_parser = idempotency_settings::parse_duration_or_zero, help_heading = OWN_ENVOY)]
    drain_timeout: Option<Duration>,
    /// Further arguments for Envoy, such as `-- --concurrency 2`.
    #[arg(last = true, value_name = "ENVOY_ARGUMENT", help_heading = OWN_ENVOY, hide_short_help = true)]
    envoy_arguments: Vec<OsString>,
}

impl OwnEnvoyArgs {
    /// Fails if one of these options is given for settings without the section `envoy`.
    pub fn refuse_any(&self) -> Result<(), Failure> {
        if *self == Self::default() {
            return Ok(());
        }

        Err(Failure::usage(
            "--min-replicas, --keep-open, --drain-timeout and arguments after -- are only for your own Envoy, and these \
             settings have no section `envoy`. Leave them out, or begin with `idempotency init --envoy FILE`",
        ))
    }
}

/// Returns the output to start, if the `settings` are for the user's own Envoy. An error in them
/// doesn't matter then, because it is an edit that nobody has applied.
pub fn find_output(args: &Args, settings: &File) -> Result<Option<LastOutput>, Failure> {
    let plugin = settings.plugin(None).ok();
    let has_envoy = plugin
        .as_ref()
        .is_some_and(|plugin| plugin.envoy().is_some());
    let has_run = plugin.as_ref().is_some_and(|plugin| plugin.run().is_some());
    if has_envoy && !has_run {
        return LastOutput::read_for(settings);
    }
    if args.proxy.upstream.is_some() || (has_run && !has_envoy) {
        return Ok(None);
    }

    // No Envoy can be generated from these settings. Without an output, that error is the clearer one.
    Ok(LastOutput::read_for(settings).ok().flatten())
}

pub fn run(
    args: &Args,
    settings: &File,
    last: &LastOutput,
    output: &Output,
) -> Result<Exit, Failure> {
    checks::refuse_options_of_generated_envoy(args, settings)?;
    last.check_owner()?;
    checks::warn_of_mounts(settings, last, output);

    let envoy_arguments = &args.own_envoy.envoy_arguments;
    let served = Served::of(last).other_than(last);
    let remade = remake::apply_edits(settings, last, envoy_arguments, output);

    // Each of these gives way to the next if it doesn't start.
    let mut chosen = remade.as_ref().map_or(last, |remade| &remade.output);
    let mut undo = remade.as_ref();
    let earlier_outputs = undo.map(|_| last).into_iter().chain(&served);
    let name = last.path.display();

    for earlier in earlier_outputs {
        let attempt = Attempt::default();
        // The check gives Envoy's reason, and takes no payment. A remade output has passed it.
        let checked = match undo {
            Some(_) => Ok(()),
            None => remake::validate_on_disk(chosen, envoy_arguments),
        };
        let failure = match checked.and_then(|()| start(args, settings, chosen, &attempt, output)) {
            Err(failure) if !attempt.has_started.get() => failure,
            result => return result,
        };

        let was_live = attempt.was_live.get();
        if let Err(why) = fallback::check(&args.store, settings, earlier, chosen, was_live) {
            output.warn(&format!(
                "{name} doesn't start, and the earlier output may be unsafe for retries: {why}"
            ));
            return Err(failure);
        }

        match undo.take() {
            Some(remade) => remade.undo(failure, output)?,
            None => output.warn(&format!(
                "starting the last output that has served, because {name} doesn't start: {failure}\n  \
                 -> correct your files, and run `idempotency protect`"
            )),
        }
        chosen = earlier;
    }
    start(args, settings, chosen, &Attempt::default(), output)
}

/// How far a start has come.
#[derive(Default)]
struct Attempt {
    /// Whether Envoy may have served a request.
    was_live: Cell<bool>,
    /// Whether its end is no fault of the output.
    has_started: Cell<bool>,
}

/// Runs Envoy with the `chosen` output until it has ended.
fn start(
    args: &Args,
    settings: &File,
    chosen: &LastOutput,
    attempt: &Attempt,
    output: &Output,
) -> Result<Exit, Failure> {
    remake::check_variables(chosen, settings)?;

    let config = Loaded::deployed(&chosen.file.file, &chosen.file.plugin)?.config;
    let options = options::build(args, settings, chosen, &config, output)?;
    let printer = Printer::new(
        chosen,
        &config,
        options::drain_timeout(args, &config),
        output,
    );

    let served = Served::of(chosen);
    run_own_envoy(&options, &|notice| {
        // A stop lets a starting Envoy become live.
        if matches!(notice, Notice::Live | Notice::Stopping) {
            attempt.was_live.set(true);
            attempt.has_started.set(true);
        } else if matches!(notice, Notice::RejectedAtStart) {
            attempt.has_started.set(false);
        } else if let Notice::Serving(bytes) = notice {
            served.keep(bytes);
        }
        printer.print(notice);
    })?;
    Ok(Exit::Ok)
}
