//! `idempotency run` with the section `envoy`.

use std::ffi::OsString;
use std::path::Path;
use std::time::Duration;

use envoy_yaml::File;
use idempotency_protect::folder::{LastOutput, systemd};
use idempotency_run::StopOptions;
use idempotency_run::own::{self, LOGIN_OPTIONS, Options};
use idempotency_settings::OptionSource;

use super::own_printer::OwnPrinter;
use super::{Args, mount_warning};
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::{MODULE, service_log};

const OWN_ENVOY: &str = "Your own Envoy, with the section `envoy`";

#[derive(Debug, Default, PartialEq, clap::Args)]
pub struct OwnEnvoyArgs {
    /// With Redis behind the store service, confirm a claim or a result only after this many
    /// replicas have it. It is required there, so pass 0 if Redis has no replicas.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(..=64), help_heading = OWN_ENVOY)]
    min_replicas: Option<u32>,
    /// The name or port of a protected listener that must go on during a stop, because your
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
        return Ok(LastOutput::read_for(settings)?);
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
    refuse_options_of_built_in(args, settings)?;
    last.check_owner()?;
    warn_of_mounts(settings, last, output);

    let OwnEnvoyArgs {
        min_replicas,
        keep_open,
        drain_timeout,
        envoy_arguments,
    } = &args.own_envoy;
    let options = Options {
        settings,
        store: &args.store,
        allow: &args.allow,
        min_replicas: *min_replicas,
        admin_listen: args.proxy.admin_listen,
        stop: StopOptions {
            keep_open: keep_open.clone(),
            timeout: *drain_timeout,
        },
        envoy_arguments,
        module: MODULE,
    };

    service_log::start();
    own::run(&options, last, &OwnPrinter::new(output))?;
    Ok(Exit::Ok)
}

/// Refuses the options that describe the built-in bootstrap, or its store.
fn refuse_options_of_built_in(args: &Args, settings: &File) -> Result<(), Failure> {
    let mut given = args.proxy.given();
    given.retain(|name| *name != "admin_listen");
    given.extend(args.rules.handling.given());
    if args.same_application {
        given.push("same_application");
    }
    for name in args.store.options.given() {
        // A variable may add the password to the store's URL, which the store service checks.
        if args.store.source(name) == Some(OptionSource::Flag) && !LOGIN_OPTIONS.contains(&name) {
            given.push(name);
        }
    }

    match given.first() {
        Some(name) => Err(Failure::usage(format!(
            "--{}: {} has the section `envoy`, so `run` starts the file that `protect` has written. Leave the option out. \
             To change something, edit these settings or your Envoy's file, and run `idempotency protect`",
            name.replace('_', "-"),
            settings.name
        ))),
        None => Ok(()),
    }
}

fn warn_of_mounts(settings: &File, last: &LastOutput, output: &Output) {
    for file in [Path::new(&settings.name), &last.path] {
        // systemd mounts a new copy at each start.
        if systemd::credential(file).is_none() {
            output.warn_of(mount_warning(file));
        }
    }
}
