//! `idempotency run` with the section `envoy`: its options, and what it prints.
//!
//! Standard output belongs to Envoy, whose access logs users collect from it.

use std::cell::RefCell;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{self, Path, PathBuf};
use std::time::Duration;

use idempotency::config::{Config, shown};
use idempotency_admin::address::Address;
use idempotency_manifest::{File, Loaded};
use idempotency_options::{EnvoySection, OptionSource, Store};
use idempotency_runner::{
    DrainOptions, Event, Notice, OwnEnvoy, StoreServiceOptions, run_own_envoy, stop_limit,
};

use super::{Args, mount_warning, own_note};
use crate::drain_report::{self, Progress};
use crate::exit::{Exit, Failure};
use crate::last_output::{LastOutput, systemd};
use crate::output::Output;

const OWN_ENVOY: &str = "Your own Envoy, with the section `envoy`";
/// The default of `drain`. It is for inline requests, whose routes have their own time limits.
const MIN_DRAIN_TIMEOUT: Duration = Duration::from_secs(130);
/// The options of the store that no output has, because they are a login of this machine.
const LOGIN_OPTIONS: [&str; 4] = [
    "store_password_file",
    "redis_password_file",
    "redis_client_cert",
    "redis_client_key",
];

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
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration, help_heading = OWN_ENVOY)]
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
    let is_for_own_envoy = match settings.plugin(None) {
        Ok(plugin) => plugin.envoy().is_some() && plugin.run().is_none(),
        Err(_) => args.proxy.upstream.is_none(),
    };
    if !is_for_own_envoy {
        return Ok(None);
    }

    LastOutput::read_for(settings)
}

pub fn run(
    args: &Args,
    settings: &File,
    last: &LastOutput,
    output: &Output,
) -> Result<Exit, Failure> {
    refuse_options_of_generated_envoy(args, settings)?;
    last.check_owner()?;
    let config = Loaded::new(&last.file.file, &last.file.plugin)?.config;
    let drain_timeout = args.own_envoy.drain_timeout;
    let drain_timeout = drain_timeout.unwrap_or_else(|| default_drain_timeout(&config));

    let token = last.token_from_file()?;
    let mut store_service = store_service(args, settings, last, token.clone())?;
    let drain = drain(args, last, drain_timeout, output)?;
    let probes = assign_admin_listen(args, drain.as_ref(), store_service.as_mut())?;

    let options = OwnEnvoy {
        folder: absolute(&Path::new(".").join(&last.folder))?,
        output: absolute(&last.path)?,
        output_bytes: last.file.file.bytes.clone(),
        listen_addresses: last.listen_addresses.clone(),
        envoy_arguments: args.own_envoy.envoy_arguments.clone(),
        envoy_environment: Vec::from_iter(token_variable(&config).zip(token)),
        store_service,
        probes,
        drain,
        note: own_note::for_output(
            &args.store,
            settings,
            last,
            default_drain_timeout(&config),
            output,
        ),
    };

    output.warn_of(edit_warning(settings, last));
    for file in [Path::new(&settings.name), &last.path] {
        // systemd mounts a new copy at each start.
        if systemd::credential(file).is_none() {
            output.warn_of(mount_warning(file));
        }
    }

    let printer = Printer {
        output,
        progress: RefCell::new(Progress::new(output)),
        name: last.path.display().to_string(),
        is_enforcing: config.enforced_rules().next().is_some(),
        drain_timeout,
    };
    run_own_envoy(&options, &|notice| printer.print(notice))?;
    Ok(Exit::Ok)
}

/// Refuses the options that describe the Envoy which `run` generates, or its store.
fn refuse_options_of_generated_envoy(args: &Args, settings: &File) -> Result<(), Failure> {
    let mut given = args.proxy.given();
    given.retain(|name| *name != "admin_listen");
    given.extend(args.rules.handling.given());
    if !args.allow.is_empty() {
        given.push("allow");
    }
    for name in args.store.options.given() {
        // A variable may add the password to the store's URL, which the store service checks.
        if args.store.source(name) == Some(OptionSource::Flag) && !LOGIN_OPTIONS.contains(&name) {
            given.push(name);
        }
    }

    match given.first() {
        Some(name) => Err(Failure::usage(format!(
            "{}: {} has the section `envoy`, so `run` starts the file that `protect` has written. Leave the option out. \
             To change something, edit these settings or your Envoy's file, and run `idempotency protect`",
            flag(name),
            settings.name
        ))),
        None => Ok(()),
    }
}

/// Returns how to start the store service, or `None` if this machine needs none.
fn store_service(
    args: &Args,
    settings: &File,
    last: &LastOutput,
    token: Option<String>,
) -> Result<Option<StoreServiceOptions>, Failure> {
    let mut arguments = login_arguments(args)?;
    let min_replicas = args.own_envoy.min_replicas;

    let local = last.store().zip(last.local_store_service());
    let Some((store, listen)) = local.filter(|_| !names_other_store_service(settings, last)) else {
        if arguments.is_empty() && min_replicas.is_none() {
            return Ok(None);
        }
        return Err(Failure::usage(format!(
            "--min-replicas and the store's password file are for the store service, and `run` starts \
             none for {}: leave them out",
            last.path.display()
        )));
    };

    match min_replicas {
        Some(count) => arguments.extend(["--min-replicas".into(), count.to_string().into()]),
        None if matches!(store.store(&last.folder)?, Store::Redis(_)) => {
            return Err(Failure::usage(
                "--min-replicas is missing. With Redis behind the store service, pass the number of replicas that can \
                 be promoted, as you would to `serve-store`, or 0 if there are none. With a lower number, a payment \
                 can run twice after a failover",
            ));
        }
        None => {}
    }

    let program = std::env::current_exe()
        .map_err(|error| Failure::usage(format!("can't find this command's file: {error}")))?;
    Ok(Some(StoreServiceOptions {
        program,
        listen,
        admin_listen: None,
        token,
        arguments,
    }))
}

/// Returns the address of `--admin-listen` if `run` serves it, or gives it to the store service.
///
/// Prometheus scrapes an admin interface with a port itself, and would count Envoy's metrics twice.
fn assign_admin_listen(
    args: &Args,
    drain: Option<&DrainOptions>,
    store_service: Option<&mut StoreServiceOptions>,
) -> Result<Option<SocketAddr>, Failure> {
    let Some(address) = args.proxy.admin_listen else {
        return Ok(None);
    };

    match (drain.map(|drain| &drain.admin), store_service) {
        (Some(Address::Socket(_)), _) | (Some(Address::Url(_)), None) => Ok(Some(address)),
        (Some(Address::Url(_)) | None, Some(service)) => {
            service.admin_listen = Some(address);
            Ok(None)
        }
        (None, None) => Err(Failure::usage(
            "--admin-listen: `run` reads Envoy's health and metrics from its admin interface, and knows none. Add \
             `admin: unix:admin.sock` under `envoy`, and run `idempotency protect`",
        )),
    }
}

/// The variable in which the filter looks for the store service's token, unless the user has set it.
fn token_variable(config: &Config) -> Option<String> {
    let name = config.redis()?.service.as_ref()?.token_env.clone();
    name.filter(|name| std::env::var_os(name).is_none_or(|token| token.is_empty()))
}

/// Whether `seen_by_envoy.address` is set. The output shows that only if it differs from the
/// address at which the store service listens.
fn names_other_store_service(settings: &File, last: &LastOutput) -> bool {
    let section = settings
        .plugin(None)
        .ok()
        .and_then(|plugin| EnvoySection::read(&plugin, &settings.name).ok().flatten());

    last.is_current() && section.is_some_and(|section| section.seen_by_envoy.address.is_some())
}

fn login_arguments(args: &Args) -> Result<Vec<OsString>, Failure> {
    let store = &args.store.options;
    let files = [
        &store.store_password_file,
        &store.redis_password_file,
        &store.redis_client_cert,
        &store.redis_client_key,
    ];

    let mut arguments = Vec::new();
    for (name, file) in LOGIN_OPTIONS.into_iter().zip(files) {
        if let Some(file) = file {
            arguments.extend([flag(name).into(), absolute(file)?.into()]);
        }
    }
    Ok(arguments)
}

fn drain(
    args: &Args,
    last: &LastOutput,
    timeout: Duration,
    output: &Output,
) -> Result<Option<DrainOptions>, Failure> {
    let Ok(url) = last.admin() else {
        output.warn(&format!(
            "{} has no admin interface at a fixed address, so a stop can't drain Envoy, and blocks the running payments\n  \
             -> give your Envoy's file such an address, and run `idempotency protect`. If that file has no `admin` at all, you \
             can add `admin: unix:admin.sock` under `envoy` instead",
            last.path.display()
        ));
        return Ok(None);
    };

    Ok(Some(DrainOptions {
        admin: Address::parse(&url).map_err(Failure::usage)?,
        keep_open: args.own_envoy.keep_open.clone(),
        timeout,
    }))
}

/// Returns a little more than the longest time that a payment can take.
fn default_drain_timeout(config: &Config) -> Duration {
    MIN_DRAIN_TIMEOUT.max(stop_limit(config, Duration::ZERO))
}

/// An output for the embedded store has no digests, so only its age tells.
fn edit_warning(settings: &File, last: &LastOutput) -> Option<String> {
    if last.store().is_some() {
        return last.warning();
    }

    // A copy has the time of the unit's start.
    if systemd::credential(&last.path).is_some() {
        return None;
    }

    let modified = |path: &Path| path.metadata().and_then(|file| file.modified()).ok();
    (modified(settings.name.as_ref())? > modified(&last.path)?).then(|| {
        format!(
            "{} is newer than {}. If you have edited it, run `idempotency protect`, and restart this command",
            settings.name,
            last.path.display()
        )
    })
}

fn flag(option: &str) -> String {
    format!("--{}", option.replace('_', "-"))
}

fn absolute(path: &Path) -> Result<PathBuf, Failure> {
    path::absolute(path).map_err(|error| Failure::usage(format!("{}: {error}", path.display())))
}

struct Printer<'a> {
    output: &'a Output,
    progress: RefCell<Progress<'a>>,
    /// That of the file which Envoy loads.
    name: String,
    is_enforcing: bool,
    drain_timeout: Duration,
}

impl Printer<'_> {
    fn print(&self, notice: Notice<'_>) {
        let Self { output, name, .. } = self;

        match notice {
            Notice::Search(Event::Search(step)) => output.print_error(&step.to_string()),
            Notice::Search(_) => {}
            Notice::Starting { envoy } => {
                output.print_error(&format!("starting {} with {name}", envoy.display()));
            }
            Notice::Started => {
                let mode = if self.is_enforcing {
                    "the filter enforces its rules"
                } else {
                    "no rule is enforced yet, so a retry still runs again"
                };
                output.print_error(&format!(
                    "ready: {mode}. A stop waits up to {} for running requests",
                    shown(self.drain_timeout)
                ));
            }
            Notice::Warning(text) => output.warn(text),
            Notice::OutputChanged => output.warn(&format!(
                "{name} has changed, but Envoy keeps running with the earlier file\n  -> restart this command, for \
                 example with `systemctl restart` or `docker compose restart` and its name"
            )),
            Notice::Stopping => output.print_error("stopping: running requests can finish"),
            Notice::Waiting(awaited, left) => self.progress.borrow_mut().report(awaited, left),
            Notice::Drained(report) => output.warn_of(drain_report::warnings(report)),
            Notice::Stopped => output.print_error("stopped"),
        }
    }
}
