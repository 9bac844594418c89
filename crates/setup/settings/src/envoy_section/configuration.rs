//! The configuration that the filter gets from a file with the field `envoy`.

use envoy_templates::timeouts::Timeouts;
use envoy_yaml::{self as manifest, InputError, Plugin};
use idempotency::config::{self, Config, ConfigError};

use super::EnvoySection;
use crate::completion::{Completed, Provided, ServiceAccess, server_setting};
use crate::invalid_option::invalid;

impl EnvoySection {
    /// Loads the file's configuration, and completes it for the section's store. One that is
    /// complete only gets the timeout for a database, so that `protect` otherwise writes what
    /// `envoy-snippet` did.
    pub fn load(&self, plugin: &Plugin) -> Result<Completed, Vec<ConfigError>> {
        self.check_written_store(plugin)
            .map_err(|error| vec![error])?;

        let completed = match self.load_as_written(plugin) {
            Some(mut completed) => {
                if let Ok(store) = self.store.store(&self.folder) {
                    completed.raise_timeout_for_database(&store);
                }
                completed
            }
            None => self.complete(plugin)?,
        };

        if !completed.config.execute_else.is_empty() {
            let why = "`protect` makes the execution listeners itself: remove this setting";
            return Err(vec![invalid("execute_else", why)]);
        }
        Ok(completed)
    }

    /// Refuses a field `store` that contradicts the section.
    fn check_written_store(&self, plugin: &Plugin) -> Result<(), ConfigError> {
        let Some(store) = plugin.as_written().get("store") else {
            return Ok(());
        };

        if store.get("shared_data").is_some() && !self.store.is_embedded() {
            let why = "it is for the embedded store, and envoy.store names another: remove store.shared_data, and `store` too if it is then empty";
            return Err(invalid("store.shared_data", why));
        }
        let Some(redis) = store.get("redis") else {
            return Ok(());
        };

        if self.store.is_embedded() {
            let why = "envoy.store is `embedded`: remove this, or give the store's URL there";
            return Err(invalid("store.redis", why));
        }
        if let Some(name) = server_setting(|name| redis.get(name).is_some()) {
            let why = "envoy.store names the server: remove this setting. A gateway and the native module need `envoy-snippet --into`, and a file without `envoy`";
            return Err(invalid(&format!("store.redis.{name}"), why));
        }
        if redis.get("service").is_some() && self.store.service.is_none() {
            let why =
                "add the address of `serve-store` as envoy.store_service, or remove this setting";
            return Err(invalid("store.redis.service", why));
        }
        Ok(())
    }

    fn load_as_written(&self, plugin: &Plugin) -> Option<Completed> {
        let json = String::from_utf8(manifest::plain_json(plugin)).ok()?;
        let (config, mut warnings) = config::load_with_warnings(json.as_bytes()).ok()?;

        // `protect` raises Envoy's buffer limit itself.
        warnings.retain(|warning| !warning.is_about_envoy_buffer());

        self.leads_to_service_if_needed(&config)
            .then_some(Completed {
                json,
                config,
                warnings,
            })
    }

    fn leads_to_service_if_needed(&self, config: &Config) -> bool {
        let written = config.redis().and_then(|redis| redis.service.as_ref());

        match self.service_access() {
            None => true,
            Some(ServiceAccess::Open) => written.is_some(),
            Some(ServiceAccess::WithToken) => {
                written.is_some_and(|service| service.token_env.is_some())
            }
        }
    }

    fn complete(&self, plugin: &Plugin) -> Result<Completed, Vec<ConfigError>> {
        let store = self
            .store
            .store(&self.folder)
            .map_err(|InputError(why)| vec![invalid("envoy.store", why)])?;

        let provided = Provided {
            store: &store,
            service: self.service_access(),
            timeouts: Timeouts::default(),
            is_upstream_tls: false,
            verifies_tokens: false,
            passes_server: false,
        };
        provided.complete(plugin)
    }

    fn service_access(&self) -> Option<ServiceAccess> {
        if self.store.needs_token() {
            Some(ServiceAccess::WithToken)
        } else {
            self.store.service.map(|_| ServiceAccess::Open)
        }
    }
}
