//! Runs Envoy with the filter in front of one service, from its start to its stop. This is `idempotency run` without its
//! arguments and its output.
//!
//! For `run --upstream http://127.0.0.1:8080 --config idempotency.yaml --redis redis://127.0.0.1`, [`run`] does this:
//!
//! 1. `redis` checks that the filter can work with that Redis.
//! 2. `plugin` completes the user's file with what the runner provides, such as the store.
//! 3. `envoy_binary` finds an Envoy, or downloads one.
//! 4. `envoy_files` writes Envoy's listeners, routes and filter into a private folder.
//! 5. `supervisor` waits for Envoy's start, gives it each change of the file, and drains it after a signal.
//!
//! The crate prints nothing: all that the user should know goes to a [`Reporter`] as an [`Event`].

mod access_log;
mod admin;
mod change;
mod console;
mod envoy;
mod envoy_binary;
mod envoy_files;
mod error;
mod event;
mod http;
mod network;
mod options;
mod plugin;
mod redis;
mod rights;
mod signals;
mod supervisor;
mod watch;

pub use crate::access_log::{Contact, Request};
pub use crate::admin::Admin;
use crate::console::ReservedConsole;
use crate::envoy::Envoy;
use crate::envoy_files::EnvoyFiles;
pub use crate::error::{Error, ErrorKind};
pub use crate::event::{Event, Reporter, Started};
pub use crate::options::{Options, RedisOptions};
use crate::plugin::Plugin;
pub use crate::redis::Redis;
use crate::signals::Signals;
use crate::supervisor::Supervisor;
use crate::watch::Watch;

/// Everything that stays the same while Envoy runs.
struct Setup<'a> {
    options: &'a Options,
    redis: Option<Redis>,
}

/// Returns when Envoy has ended. Call it on the main thread, which Envoy never outlives.
pub fn run(options: &Options, reporter: &dyn Reporter) -> Result<(), Error> {
    let setup = Setup { options, redis: options.redis.as_ref().map(Redis::connect).transpose()? };
    let redis = setup.redis.as_ref();
    let plugin = Plugin::load(&options.config, &setup)?;
    rights::check(redis, &plugin.config)?;
    let console =
        options.console.map(|address| ReservedConsole::bind(address, redis, &plugin)).transpose()?;
    network::check_free(options.listen, options.admin)?;
    network::check_no_loop(options.listen, &options.upstream)?;
    let binary = envoy_binary::find(&|event| reporter.event(event))?;

    // From here on there is something to clean up, so a signal must not end the process.
    let signals = Signals::register()?;
    let files = EnvoyFiles::create(&setup, &plugin)?;
    let admin = Admin::from_socket(&files.path(envoy_files::ADMIN_SOCKET)).map_err(Error::usage)?;
    let envoy = Envoy::start(&binary, &files, redis.and_then(Redis::password))?;
    let watch =
        options.config_path.as_deref().and_then(|path| Watch::new(path, options.config.bytes.clone()));
    Supervisor::new(&setup, plugin, envoy, &files, signals, admin, reporter).run(console, watch)
}
