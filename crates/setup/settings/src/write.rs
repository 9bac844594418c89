//! The field `run` that `init` writes.

use std::path::{Path, PathBuf};
use std::time::Duration;

use envoy_templates::starter::RunSetting;
use envoy_yaml::InputError;
use serde_json::json;

use crate::address::{check_redis_for_file, check_store_for_file, is_url};
use crate::invalid_option::usage;
use crate::options::{Given, Handling, LISTEN, RebasePath, StoreArgs, StoreOptions};
use crate::store::{Client, Store};

/// The file of `init --upstream`.
pub const DEFAULT_FILE: &str = "records.db";
const CLOCK_SKEW: Duration = Duration::from_secs(30);

impl Given {
    /// These options, and the defaults of generated settings for those that are missing.
    #[must_use]
    pub fn with_generated_defaults(mut self) -> Self {
        self.proxy.listen.get_or_insert(LISTEN);
        if self.proxy.jwks.is_some() {
            self.proxy.jwt_clock_skew.get_or_insert(CLOCK_SKEW);
        }
        self.handling.transparent = true;
        self
    }

    /// The field `run` for `init`, with a file for the records if no store is named. `rebase` gives
    /// each path as the file needs it.
    pub fn write(self, rebase: impl Fn(&Path) -> PathBuf) -> Result<Vec<RunSetting>, InputError> {
        let Self {
            proxy,
            store,
            handling,
        } = self.with_generated_defaults();
        proxy
            .check(&Handling::default())
            .map_err(|error| error.on_command_line())?;

        let groups = [
            proxy.write(&rebase),
            store.write(&rebase)?,
            handling.write(&rebase),
        ];
        Ok(groups.into_iter().flatten().collect())
    }
}

impl StoreArgs {
    /// Checks the store's options, and returns them as settings under `run`, with a file for the
    /// records if no store is named.
    fn write(&self, rebase: RebasePath<'_>) -> Result<Vec<RunSetting>, InputError> {
        let StoreOptions { store, redis, .. } = &self.options;
        if let Some(text) = store {
            check_store_for_file(text, Path::new(""))
                .map_err(|why| usage(format!("--store: {why}")))?;
        }

        let mut options = self.options.clone();
        if !self.is_named() {
            options.store = Some(DEFAULT_FILE.to_owned());
        }
        let all = Self::from_flags(options);

        Store::choose(&all, None, Client::Envoy)?;
        // The file has `store.shared_data` instead.
        if self.is_embedded() {
            return Ok(Vec::new());
        }
        for text in redis {
            check_redis_for_file(text).map_err(|why| usage(format!("--redis: {why}")))?;
        }

        let mut settings = all.options.write(rebase);
        if let Some(setting) = settings.iter_mut().find(|setting| setting.name == "store") {
            match store {
                None => setting.value = json!(DEFAULT_FILE),
                Some(url) if is_url(url) => {
                    setting.about = "The store for the records. Put its password into PGPASSWORD or REDIS_PASSWORD, or set store_password_file.";
                }
                Some(_) => {}
            }
        }

        Ok(settings)
    }
}
