//! Runs Envoy with the filter in front of one service, from its start to its stop. This is
//! `idempotency run` without its arguments and its output.
//!
//! For `run --upstream http://127.0.0.1:8080 --config idempotency.yaml --redis
//! redis://127.0.0.1`, [`run`] does this:
//!
//! 1. `redis` checks that the filter can work with that Redis. For a file or PostgreSQL, `database`
//!    is the store service.
//! 2. `plugin` loads the user's file with what the settings add to it, such as the store.
//! 3. `envoy_binary` finds an Envoy, or downloads one.
//! 4. `envoy_files` writes Envoy's listeners, routes and filter into a private folder.
//! 5. `supervisor` waits for Envoy's start, and drains it after a signal. In between, `flags` gives
//!    Envoy each change of the file, through `reload`.
//! 6. `journal` notes each configuration in the store, so that a later start can compare its own
//!    with it. `refusals` stops a start that would hide those records.
//!
//! For settings with the section `envoy`, [`run_own_envoy`] starts the output of `protect` instead,
//! under the same supervisor. Both need [`Signals::stand_in_for_envoy`] first.
//!
//! The crate prints nothing: all that the user should know goes to a [`Reporter`] as an [`Event`].

mod access_log;
mod acl;
mod activity;
mod advice;
mod change;
mod child;
mod console;
pub mod control;
mod database;
mod envoy;
mod envoy_binary;
mod envoy_files;
mod error;
mod event;
mod flags;
mod journal;
mod network;
mod options;
mod own_envoy;
mod plugin;
mod probes;
mod records;
mod redis;
mod refusals;
mod reload;
mod settle;
mod signals;
pub mod split;
mod state;
mod stop_limit;
pub mod store_findings;
mod supervisor;
mod watch;

use envoy_admin::Admin;
use idempotency::config::Config;
use idempotency_settings::{RedisLogin, Settings, Store};

pub use crate::access_log::{Contact, Request};
use crate::console::ReservedConsole;
pub use crate::database::{Database, store_marker};
use crate::envoy_files::EnvoyFiles;
pub use crate::error::{Error, ErrorKind};
pub use crate::event::{Event, Reporter, Started, Work};
use crate::flags::{Flags, Prepared, Watches};
use crate::journal::Journal;
pub use crate::journal::{Note, OwnConfiguration, describe_note_failure};
pub use crate::options::Options;
pub use crate::own_envoy::{
    Notice, OnHangup, OwnEnvoy, StoreServiceOptions, run_own_envoy, validate_output,
};
use crate::plugin::Plugin;
use crate::probes::Probes;
use crate::records::Records;
pub use crate::redis::{Redis, RedisPrimaries};
pub use crate::refusals::ALLOWABLE;
use crate::settle::PreparedSettle;
pub use crate::signals::Signals;
pub use crate::state::state_folder;
pub use crate::stop_limit::stop_limit;
pub use crate::supervisor::DrainOptions;
use crate::supervisor::Supervisor;

/// Everything that stays the same while Envoy runs.
struct Setup<'a> {
    options: &'a Options,
    /// The settings of `options`, with what Redis has said about itself.
    settings: Settings,
    redis: Option<Redis>,
    database: Option<Database>,
    probes: Option<Probes>,
}

/// Makes the checks of Redis with which [`run`] begins, for an Envoy that someone else starts.
pub fn check_redis(login: RedisLogin, config: &Config) -> Result<Redis, Error> {
    let redis = Redis::connect(login)?;
    acl::check(Some(&redis), config)?;
    Ok(redis)
}

/// Starts Envoy with the filter, and supervises it until it has ended. Call it on the main thread,
/// which Envoy never outlives.
pub fn run(options: &Options, reporter: &dyn Reporter) -> Result<(), Error> {
    let proxy = &options.proxy;
    let mut settings = options.settings.clone();
    let mut redis = None;
    if let Store::Redis(store) = &mut settings.store {
        let connected = Redis::connect(store.login()?)?;
        store.is_cluster = connected.is_cluster;
        redis = Some(connected);
    }

    let probes = proxy.probes.map(Probes::start).transpose()?;
    let mut setup = Setup {
        options,
        settings,
        redis,
        database: None,
        probes,
    };

    // Before Envoy reads the files, so that no change is missed.
    let watches = Watches::new(options);
    let redis = setup.redis.as_ref();
    let plugin = Plugin::load(&options.config, &setup)?;
    acl::check(redis, &plugin.config)?;
    if let Some(redis) = redis {
        refusals::check_redis(options, redis)?;
    }

    let records = |option| Records::find(option, redis, options.database(), &plugin);
    let settle = match &proxy.settle {
        Some(endpoint) => Some(PreparedSettle::new(endpoint, records("settle")?)?),
        None => None,
    };
    let console = match proxy.console {
        Some(address) => Some(ReservedConsole::bind(address, records("console")?)?),
        None => None,
    };

    network::check_free(proxy.listen, proxy.admin)?;
    network::check_no_loop(proxy.listen, &proxy.upstream)?;
    let binary = envoy_binary::find_or_install(&|event| reporter.event(event))?;

    // After all checks, so that a start that fails leaves no new file.
    if let Some(database) = options.database() {
        setup.database = Some(Database::open(database, options.config_path.as_deref())?);
    }
    refusals::check_scope(options, &Journal::for_run(options, redis), &plugin)?;

    // From here on there is something to clean up, so a signal must not end the process.
    let signals = Signals::for_proxy();
    let files = EnvoyFiles::create(&setup, &plugin, &binary)?;
    let socket = files.path(envoy_files::STORE_SOCKET);
    let _service = match &setup.database {
        Some(database) => database.serve(&socket)?,
        None => None,
    };

    let admin = Admin::from_socket(&files.path(envoy_files::ADMIN_SOCKET)).map_err(Error::usage)?;
    let (envoy, lines) = envoy::start(&binary, &files, redis.and_then(Redis::password))?;

    let prepared = Prepared {
        console,
        settle,
        watches,
    };
    let mut flags = Flags::new(&setup, plugin, lines, &files, prepared, admin, reporter);
    let ended = Supervisor::run(&mut flags, envoy, signals, setup.probes.clone());
    flags.finish(ended)
}
