//! Builds the runner's options from the output of `protect` and the command line.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{self, Path, PathBuf};
use std::time::Duration;

use envoy_admin::address::Address;
use envoy_admin::drain::check_filter_is_visible;
use envoy_yaml::File;
use idempotency::config::Config;
use idempotency_run::{DrainOptions, OwnEnvoy, StoreServiceOptions, stop_limit};
use idempotency_settings::Store;

use super::hangup;
use super::remake::token_variable;
use crate::commands::run::{Args, own_note};
use crate::exit::Failure;
use crate::last_output::LastOutput;
use crate::output::Output;

/// The default of `drain`. It is for inline requests, whose routes have their own time limits.
const MIN_DRAIN_TIMEOUT: Duration = Duration::from_secs(130);
/// The options of the store that no output has, because they are a login of this machine.
pub const LOGIN_OPTIONS: [&str; 4] = [
    "store_password_file",
    "redis_password_file",
    "redis_client_cert",
    "redis_client_key",
];

/// `config` is the filter's configuration in `last`.
pub fn build(
    args: &Args,
    settings: &File,
    last: &LastOutput,
    config: &Config,
    output: &Output,
) -> Result<OwnEnvoy, Failure> {
    let token = last.token_from_file()?;
    let mut store_service = store_service(args, last, token.clone())?;
    let drain = drain(args, last, drain_timeout(args, config), output)?;
    let probes = assign_admin_listen(args, drain.as_ref(), store_service.as_mut())?;
    let login = own_note::login(&args.store, last, config, store_service.is_some());

    Ok(OwnEnvoy {
        login,
        settings: settings.name.clone().into(),
        folder: absolute(&Path::new(".").join(&last.folder))?,
        output: absolute(&last.path)?,
        output_bytes: last.file.file.bytes.clone(),
        listen_addresses: last.listen_addresses.clone(),
        envoy_arguments: args.own_envoy.envoy_arguments.clone(),
        envoy_environment: Vec::from_iter(token_variable(config).zip(token)),
        store_service,
        probes,
        drain,
        on_hangup: hangup::handler(settings, last, &args.own_envoy.envoy_arguments, output),
        note: own_note::for_output(
            &args.store,
            settings,
            last,
            default_drain_timeout(config),
            output,
        ),
    })
}

pub fn drain_timeout(args: &Args, config: &Config) -> Duration {
    let given = args.own_envoy.drain_timeout;
    given.unwrap_or_else(|| default_drain_timeout(config))
}

/// Returns how to start the store service, or `None` if this machine needs none.
fn store_service(
    args: &Args,
    last: &LastOutput,
    token: Option<String>,
) -> Result<Option<StoreServiceOptions>, Failure> {
    let mut arguments = login_arguments(args)?;
    let min_replicas = args.own_envoy.min_replicas;

    let local = last.store().zip(last.local_store_service());
    let Some((store, listen)) = local.filter(|_| !last.calls_other_store_service()) else {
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

    check_filter_is_visible(&last.file.file).map_err(Failure::usage)?;

    Ok(Some(DrainOptions {
        admin: Address::parse(&url).map_err(Failure::usage)?,
        keep_open: args.own_envoy.keep_open.clone(),
        timeout,
        waits_for_all_requests: args.own_envoy.drain_timeout.is_some(),
    }))
}

/// Returns a little more than the longest time that a payment can take.
fn default_drain_timeout(config: &Config) -> Duration {
    MIN_DRAIN_TIMEOUT.max(stop_limit(config, Duration::ZERO))
}

pub fn flag(option: &str) -> String {
    format!("--{}", option.replace('_', "-"))
}

fn absolute(path: &Path) -> Result<PathBuf, Failure> {
    path::absolute(path).map_err(|error| Failure::usage(format!("{}: {error}", path.display())))
}
