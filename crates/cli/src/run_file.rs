//! Completes a bare plugin configuration as `run` would, for the commands that check or compare one.

use std::collections::BTreeSet;

use idempotency::config::{ConfigError, ConfigWarning};
use idempotency_lint::LoadedConfig;
use idempotency_manifest::{File, InputError, Plugin};
use idempotency_options::{
    Client, Completed, Given, InvalidOption, RunSection, Settings, StoreArgs,
};

#[derive(Default)]
pub struct RunLoader {
    /// The store of the command's flags, which replaces that of a file.
    store: StoreArgs,
    /// About the flags and the environment, not about a file.
    pub warnings: BTreeSet<ConfigWarning>,
    /// Whether any file was a bare plugin configuration.
    pub is_used: bool,
}

impl RunLoader {
    pub fn with_store(store: StoreArgs) -> Self {
        Self {
            store,
            ..Self::default()
        }
    }

    /// Returns `None` unless the file has the field `run`, or a flag names a store.
    pub fn complete(&mut self, file: &File, plugin: &Plugin) -> Option<LoadedConfig> {
        self.is_used = true;

        let settings = match RunSection::read(plugin, &file.name) {
            Ok(None) if !self.store.is_named() => return None,
            Ok(None) => Settings::resolve(&Given::from(&self.store), None, Client::Envoy)
                .map_err(|InputError(why)| vec![InvalidOption::new("store", why).in_file()]),
            Ok(Some(run)) => settings_under_run(&run, plugin, &self.store),
            Err(errors) => Err(errors),
        };

        Some(settings.and_then(|settings| {
            self.warnings.extend(settings.warnings.iter().cloned());
            settings
                .check_for_run(plugin)
                .map(|Completed { json, warnings, .. }| (json, warnings))
        }))
    }
}

/// Resolves the settings that `run` would have with this section, and makes the checks that need no
/// server.
fn settings_under_run(
    run: &RunSection,
    plugin: &Plugin,
    flags: &StoreArgs,
) -> Result<Settings, Vec<ConfigError>> {
    let store = if flags.is_named() {
        flags.clone()
    } else {
        StoreArgs::from_environment()
    };
    let setting = if plugin.run().is_some_and(|run| run.get("redis").is_some()) {
        "redis"
    } else {
        "store"
    };
    let in_store = |InputError(why)| vec![InvalidOption::new(setting, why).in_file()];

    let settings =
        Settings::resolve(&Given::from(&store), Some(run), Client::Envoy).map_err(in_store)?;
    settings
        .check_proxy()
        .map_err(|error| vec![error.in_file()])?;
    settings.store.check_files().map_err(in_store)?;
    Ok(settings)
}
