//! Loads the one plugin configuration of a file, for the subcommands that need a valid one.

use std::path::Path;

use idempotency::config::{self, Config, REMOVED_REDIS_SETTINGS};
use serde_json::Value;

use crate::error::InputError;
use crate::file::File;
use crate::plugin::Plugin;

/// A plugin configuration that the filter accepts.
#[derive(Clone)]
pub struct Loaded {
    /// Plain JSON, whatever the file has.
    pub json: String,
    pub config: Config,
}

/// Loads a valid plugin configuration from a file. `filter` selects one if there are several.
pub fn load(path: &Path, filter: Option<&str>) -> Result<Loaded, InputError> {
    let file = File::read(path)?;
    Loaded::new(&file, &file.plugin(filter)?)
}

impl Loaded {
    /// Validates a configuration with the filter's loader; `file` only names the errors. A string
    /// of YAML is converted to JSON first, so it can pass here though the filter would refuse it.
    pub fn new(file: &File, plugin: &Plugin) -> Result<Self, InputError> {
        Self::from_json(file, plugin, &plain_json(plugin))
    }

    /// Like [`Loaded::new`], for a file that an Envoy may already run. See [`load_deployed`].
    pub fn deployed(file: &File, plugin: &Plugin) -> Result<Self, InputError> {
        Self::from_json(file, plugin, &without_removed_settings(&plain_json(plugin)))
    }

    fn from_json(file: &File, plugin: &Plugin, json: &[u8]) -> Result<Self, InputError> {
        let config =
            config::load(json).map_err(|errors| file.describe_errors(plugin, &errors.0))?;
        Ok(Self {
            json: String::from_utf8_lossy(json).into_owned(),
            config,
        })
    }
}

/// Loads settings with which a module of any release may have stored records. If they didn't load,
/// nothing could compare new settings with them, and a changed scope would go unnoticed.
pub fn load_deployed(json: &[u8]) -> Option<Config> {
    config::load(&without_removed_settings(json)).ok()
}

/// Leaves any other text as it is, since the loader's errors name places in it.
fn without_removed_settings(json: &[u8]) -> Vec<u8> {
    let mut settings: Value = serde_json::from_slice(json).unwrap_or_default();
    let Some(Value::Object(redis)) = settings.pointer_mut("/store/redis") else {
        return json.to_vec();
    };

    let count = redis.len();
    redis.retain(|name, _| !REMOVED_REDIS_SETTINGS.contains(&name.as_str()));
    if redis.len() == count {
        return json.to_vec();
    }
    settings.to_string().into_bytes()
}

/// A plugin configuration as JSON, however it is written.
pub fn plain_json(plugin: &Plugin) -> Vec<u8> {
    plugin.yaml_as_json().unwrap_or_else(|| plugin.json.clone())
}
