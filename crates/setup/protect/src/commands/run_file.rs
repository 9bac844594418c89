//! Completes a bare plugin configuration as `run` or `protect` would, for the commands that check
//! or compare one.

use std::collections::BTreeSet;

use envoy_yaml::{File, InputError, Plugin};
use idempotency::config::{ConfigError, ConfigWarning};
use idempotency_check::LoadedConfig;
use idempotency_settings::{
    Client, Completed, EnvoySection, Given, InvalidOption, RunSection, Settings, StoreArgs,
};

#[derive(Default)]
pub struct RunLoader<'a> {
    /// The store of the command's flags, which replaces that of a file.
    store: StoreArgs,
    /// The settings of a file without `run`; `None` unless a flag names a store.
    flag_settings: Option<&'a Settings>,
    /// About the flags and the environment, not about a file.
    pub warnings: BTreeSet<ConfigWarning>,
    /// Whether any file was a bare plugin configuration.
    pub is_used: bool,
}

impl<'a> RunLoader<'a> {
    pub fn with_store(store: StoreArgs, flag_settings: &'a Settings) -> Self {
        Self {
            flag_settings: store.is_named().then_some(flag_settings),
            store,
            ..Self::default()
        }
    }

    /// Returns `None` unless the file has the field `run` or `envoy`, or a flag names a store.
    pub fn complete(&mut self, file: &File, plugin: &Plugin) -> Option<LoadedConfig> {
        self.is_used = true;

        if let Some(section) = EnvoySection::read(plugin, &file.name).transpose() {
            let completed = section.and_then(|section| section.load(plugin));
            return Some(completed.map(|completed| (completed.json, completed.warnings)));
        }

        let loaded = match RunSection::read(plugin, &file.name) {
            Ok(None) => self.load(plugin, self.flag_settings?),
            Ok(Some(run)) => settings_under_run(&run, plugin, &self.store)
                .and_then(|settings| self.load(plugin, &settings)),
            Err(errors) => Err(errors),
        };
        Some(loaded)
    }

    fn load(&mut self, plugin: &Plugin, settings: &Settings) -> LoadedConfig {
        self.warnings.extend(settings.warnings.iter().cloned());

        let Completed { json, warnings, .. } = settings.check_for_run(plugin)?;
        Ok((json, warnings))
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
