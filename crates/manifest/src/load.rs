//! Loads the one plugin configuration of a file, for the subcommands that need a valid one.

use std::path::Path;

use idempotency::config::{self, Config};

use crate::error::InputError;
use crate::file::File;
use crate::plugin::Plugin;

/// A plugin configuration that the filter accepts.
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
        let json = plain_json(plugin);
        let config =
            config::load(&json).map_err(|errors| file.describe_errors(plugin, &errors.0))?;
        Ok(Self {
            json: String::from_utf8_lossy(&json).into_owned(),
            config,
        })
    }
}

/// A plugin configuration as JSON, however it is written.
pub fn plain_json(plugin: &Plugin) -> Vec<u8> {
    plugin.yaml_as_json().unwrap_or_else(|| plugin.json.clone())
}
