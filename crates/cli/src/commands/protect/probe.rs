//! Asks the store whether the filter can work with it, before Envoy finds out with payments.

use std::time::Duration;

use idempotency::config::Config;
use idempotency_manifest::{InputError, Plugin};
use idempotency_options::{Client, EnvoySection, RedisStore, Store, StoreArgs};
use idempotency_records::session::LOGIN_ADVICE;
use idempotency_runner::Redis;

use crate::capacity::Server;
use crate::exit::Failure;

/// As long as the commands on records wait without `--timeout`.
const TIMEOUT: Duration = Duration::from_secs(5);
const REMEDY: &str = "start the store, or correct envoy.store and envoy.store_password_file. If it can't be reached from \
                      here, as in CI or during an outage, pass --offline";

/// The clients of the stores give advice for a command with flags.
#[rustfmt::skip]
const ADVICE_FOR_SETTINGS: [(&str, &str); 9] = [
    (LOGIN_ADVICE, "check envoy.store_password_file and envoy.redis_user"),
    ("set REDIS_PASSWORD, or name a file with --redis-password-file", "name its file as envoy.store_password_file"),
    ("--redis or IDEMPOTENCY_REDIS_URL", "envoy.store"),
    ("--redis-ca, --redis-client-cert", "envoy.redis_ca"),
    ("--redis-ca", "envoy.redis_ca"),
    ("in --redis", "in envoy.store"),
    ("--cluster", "envoy.cluster"),
    ("--store-password-file", "envoy.store_password_file"),
    ("in a file for --config", "in idempotency.yaml"),
];

/// What is known about the store.
pub struct Probe {
    pub server: Server,
    /// Its ways to lose records, and the variables that have no effect on it.
    pub warnings: Vec<String>,
    /// Whether it is a database that has never been served.
    pub lacks_table: bool,
}

impl Probe {
    pub fn without_asking(section: &EnvoySection, settings: &Plugin) -> Result<Self, Failure> {
        Ok(Self::resolve(section, settings)?.0)
    }

    pub fn ask(
        section: &EnvoySection,
        settings: &Plugin,
        config: &Config,
    ) -> Result<Self, Failure> {
        let (mut probe, store) = Self::resolve(section, settings)?;

        match store {
            Store::Unnamed => {}
            Store::Redis(redis) if section.store.is_reached_directly() => {
                let redis = ask_as_envoy(*redis, section, config)?;
                probe.server = Server::Redis {
                    max_memory: redis.max_bytes,
                };
                let risks = redis.risks.iter().map(|risk| format!("Redis: {risk}"));
                probe.warnings.extend(risks);
            }
            Store::Redis(_) => {
                if let Some(records) = store.records(TIMEOUT).map_err(with_remedy)? {
                    records.open().map_err(with_remedy)?;
                }
            }
            Store::Database(database) => {
                let has_table = database.location.has_table(TIMEOUT);
                let has_table = has_table.map_err(idempotency_runner::Error::from);
                probe.lacks_table = !has_table.map_err(with_remedy)?;
            }
        }
        Ok(probe)
    }

    fn resolve(section: &EnvoySection, settings: &Plugin) -> Result<(Self, Store), InputError> {
        let no_flags = StoreArgs::default();
        let resolved = section
            .store
            .resolve(&section.folder, &no_flags, Client::Service)?;

        let written = settings.as_written().at(&["store", "redis"]);
        let has_own_quota = written.is_some_and(|redis| {
            redis.get("max_records").is_some() || redis.get("max_bytes").is_some()
        });
        let server = match resolved.store {
            Store::Database(_) => Server::Database {
                limit_option: (!has_own_quota).then_some("envoy.store_limit"),
            },
            Store::Redis(_) | Store::Unnamed => Server::Redis { max_memory: None },
        };

        let probe = Self {
            server,
            warnings: resolved.warnings.iter().map(ToString::to_string).collect(),
            lacks_table: false,
        };
        Ok((probe, resolved.store))
    }
}

/// Logs in with no more than Envoy has.
fn ask_as_envoy(
    mut store: RedisStore,
    section: &EnvoySection,
    config: &Config,
) -> Result<Redis, Failure> {
    if section.password_file_for_envoy().is_none() {
        // An empty one takes the place of the variable, which Envoy doesn't read.
        store.given_password = Some(String::new());
    }

    let login = store.login().map_err(with_remedy)?;
    let redis = idempotency_runner::check_redis(login, config).map_err(with_remedy)?;
    if redis.is_cluster && !section.store.is_redis_cluster() {
        return Err(Failure::usage(
            "envoy.store is a node of a Redis Cluster: add `cluster: true` beside it",
        ));
    }
    Ok(redis)
}

fn with_remedy(error: impl Into<Failure>) -> Failure {
    let Failure { exit, mut message } = error.into();
    for (with_flags, with_settings) in ADVICE_FOR_SETTINGS {
        message = message.replace(with_flags, with_settings);
    }

    Failure {
        exit,
        message: format!("{message}\n  -> {REMEDY}"),
    }
}
