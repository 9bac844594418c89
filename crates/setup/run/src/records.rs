//! Access to the records, for the console, for `settle` and for the journal.

use std::time::Duration;

use idempotency_records::store::Store;
use idempotency_settings::{Database, InvalidOption};

use crate::error::Error;
use crate::plugin::Plugin;
use crate::redis::Redis;

/// How long the console and `settle` wait for a database.
const TIMEOUT: Duration = Duration::from_secs(5);

pub struct Records {
    pub store: Store,
    /// A reload can't change the prefix.
    pub key_prefix: String,
}

impl Records {
    /// Picks the store in which the records can be read, and fails if they are in Envoy's memory.
    /// `option` is the setting that needs them, for that error.
    pub fn find(
        option: &'static str,
        redis: Option<&Redis>,
        database: Option<&Database>,
        plugin: &Plugin,
    ) -> Result<Self, Error> {
        if let Some(store) = store(redis, database)
            && let Some(settings) = plugin.config.redis()
        {
            return Ok(Self {
                store,
                key_prefix: settings.key_prefix.clone(),
            });
        }

        Err(InvalidOption::needs_store(option).on_command_line().into())
    }
}

/// The store that has the records. `None` if they are in Envoy's memory.
pub fn store(redis: Option<&Redis>, database: Option<&Database>) -> Option<Store> {
    let in_redis = redis.map(|redis| Store::Redis(Box::new(redis.store.clone())));
    let in_database = database.map(|database| Store::Database {
        location: database.location.clone(),
        timeout: TIMEOUT,
    });

    in_redis.or(in_database)
}
