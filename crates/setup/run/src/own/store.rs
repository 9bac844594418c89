//! Decides how `run` reaches the store of an output, and starts its store service.
//!
//! The flags and the variables may give a login, but only the output says where the records are.

use std::net::SocketAddr;

use idempotency::config::Config;
use idempotency_protect::folder::LastOutput;
use idempotency_protect::journal::{TIMEOUT, describe_note_failure};
use idempotency_records::store::Store;
use idempotency_settings::{self as settings, Client, OptionSource, StoreArgs};
use idempotency_store_service::Endpoint;

use super::Options;
use crate::Error;
use crate::event::{Event, Reporter};
use crate::process::network;
use crate::store::{self, Flags, Noting, StoreService, Target};

/// The options of the store that no output has, because they are a login of this machine.
pub const LOGIN_OPTIONS: [&str; 4] = [
    "store_password_file",
    "redis_password_file",
    "redis_client_cert",
    "redis_client_key",
];

/// Where the store service must listen, or `None` if this machine needs none.
pub fn service_address(
    options: &Options<'_>,
    last: &LastOutput,
) -> Result<Option<SocketAddr>, Error> {
    let local = last.store().zip(last.local_store_service());
    let Some((store, listen)) = local.filter(|_| !last.calls_other_store_service()) else {
        let is_given = |name| options.store.source(name) == Some(OptionSource::Flag);
        if options.min_replicas.is_none() && !LOGIN_OPTIONS.into_iter().any(is_given) {
            return Ok(None);
        }
        return Err(Error::usage(format!(
            "--min-replicas and the store's password file are for the store service, and `run` starts \
             none for {}: leave them out",
            last.path.display()
        )));
    };

    if options.min_replicas.is_none()
        && matches!(store.store(&last.folder)?, settings::Store::Redis(_))
    {
        return Err(Error::usage(
            "--min-replicas is missing. With Redis behind the store service, pass the number of replicas that can \
             be promoted, as you would to `serve-store`, or 0 if there are none. With a lower number, a payment \
             can run twice after a failover",
        ));
    }
    Ok(Some(listen))
}

pub fn start_service(
    options: &Options<'_>,
    last: &LastOutput,
    listen: SocketAddr,
    reporter: &dyn Reporter,
) -> Result<StoreService, Error> {
    network::check_bind("envoy.store_service in the settings", listen)?;

    let flags = Flags {
        listen: None,
        key_prefix: None,
        store: options.store,
    };
    let open = || {
        let target = Target::from_output(flags, last)?;
        for warning in &target.settings.warnings {
            reporter.event(Event::Warning(&warning.to_string()));
        }

        let settings = target.service_settings(false)?;
        let min_replicas = options.min_replicas.unwrap_or_default();
        Ok((
            store::open(
                &target.settings.store,
                min_replicas,
                target.source.as_deref().map(store::Witness::Settings),
            )?,
            settings,
        ))
    };
    let (store, settings) = open().map_err(|error: Error| {
        Error::usage(format!(
            "the store service can't start, so Envoy was not started: {error}"
        ))
    })?;

    network::raise_open_file_limit();
    StoreService::start(&Endpoint::Tcp(listen), store, settings)
}

/// Returns `None` if the output names no store, or with a warning if this machine lacks its login.
pub fn noting(flags: &StoreArgs, last: &LastOutput, reporter: &dyn Reporter) -> Option<Noting> {
    let warn = |why: &Error| reporter.event(Event::Warning(&describe_note_failure(why)));

    Some(Noting {
        store: with_login(flags, last).inspect_err(warn).ok()??,
        name: "the store".to_owned(),
        is_lost: false,
    })
}

/// Returns the store with the login that payments depend on. `None` if no rule needs the store, or
/// if only a store service on another machine logs in.
pub fn login(
    flags: &StoreArgs,
    last: &LastOutput,
    config: &Config,
    starts_store_service: bool,
) -> Option<Store> {
    let is_direct = last.store()?.is_reached_directly();
    if !(is_direct || starts_store_service) || config.active_rules().next().is_none() {
        return None;
    }

    // `noting` warns of an error.
    let mut store = with_login(flags, last).ok()??;
    if is_direct && let Store::Redis(redis) = &mut store {
        // Envoy keeps the password with which it starts.
        redis.access.password_file = None;
    }
    Some(store)
}

pub fn with_login(flags: &StoreArgs, last: &LastOutput) -> Result<Option<Store>, Error> {
    let Some(settings) = last.store() else {
        return Ok(None);
    };
    let applied = settings.store(&last.folder)?;

    let store = match settings.choose(&last.folder, flags, Client::Service) {
        Ok((with_login, _)) if with_login.has_address_of(&applied) => with_login,
        Ok(_) | Err(_) => applied,
    };
    Ok(store.records(TIMEOUT)?)
}
