//! The member `run` that `init` writes.

use std::path::{Path, PathBuf};
use std::time::Duration;

use envoy_config::starter::RunSetting;
use idempotency_manifest::InputError;
use serde_json::json;

use crate::address::{check_redis_for_file, check_store_for_file, is_url};
use crate::invalid_option::usage;
use crate::options::{Given, Handling, LISTEN, Place, ProxyOptions, StoreArgs, StoreOptions};
use crate::store::{Client, Store};

/// The file of `init --upstream`.
const DEFAULT_FILE: &str = "records.db";
const CLOCK_SKEW: Duration = Duration::from_secs(30);

impl Given {
    /// The member `run` for `init`, with a file for the records if no store is named. `place` gives each path as the file needs it.
    pub fn write(&self, place: impl Fn(&Path) -> PathBuf) -> Result<Vec<RunSetting>, InputError> {
        let proxy = ProxyOptions {
            listen: self.proxy.listen.or(Some(LISTEN)),
            jwt_clock_skew: self.proxy.jwt_clock_skew.or(self
                .proxy
                .jwks
                .as_ref()
                .map(|_| CLOCK_SKEW)),
            ..self.proxy.clone()
        };
        proxy
            .check(&Handling::default())
            .map_err(|mistake| mistake.on_command_line())?;
        let groups = [
            proxy.write(&place),
            self.store.write(&place)?,
            self.handling.write(&place),
        ];
        Ok(groups.into_iter().flatten().collect())
    }
}

impl StoreArgs {
    /// The settings under `run`, with a file for the records if no store is named.
    fn write(&self, place: Place<'_>) -> Result<Vec<RunSetting>, InputError> {
        let StoreOptions { store, redis, .. } = &self.options;
        let here = Path::new("");
        store
            .iter()
            .try_for_each(|text| check_store_for_file(text, here))
            .map_err(|why| usage(format!("--store: {why}")))?;
        let usual = (!self.is_named()).then(|| DEFAULT_FILE.to_owned());
        let all = Self::from_flags(StoreOptions {
            store: store.clone().or(usual),
            ..self.options.clone()
        });
        Store::choose(&all, None, Client::Envoy)?;
        redis
            .iter()
            .try_for_each(|text| check_redis_for_file(text))
            .map_err(|why| usage(format!("--redis: {why}")))?;
        let mut settings = all.options.write(place);
        if let Some(setting) = settings.iter_mut().find(|setting| setting.name == "store") {
            match store {
                None => setting.value = json!(DEFAULT_FILE),
                Some(url) if is_url(url) => {
                    setting.about =
                        "The records. A password is in the environment, or in store_password_file.";
                }
                Some(_) => {}
            }
        }
        Ok(settings)
    }
}
