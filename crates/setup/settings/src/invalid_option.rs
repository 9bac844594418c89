//! An option that can't be used, wherever it was given.

use envoy_yaml::InputError;
use idempotency::config::{ConfigError, ConfigErrorKind};

pub struct InvalidOption {
    /// Its name under `run`.
    pub setting: &'static str,
    pub why: String,
}

impl InvalidOption {
    pub fn new(setting: &'static str, why: impl Into<String>) -> Self {
        Self {
            setting,
            why: why.into(),
        }
    }

    /// For an option that reads records, if no store is named.
    pub fn needs_store(setting: &'static str) -> Self {
        let why = "it can't read the records in Envoy's memory: add --store records.db. \
            Records in memory don't move there, so retries of earlier requests run again";
        Self::new(setting, why)
    }

    pub fn on_command_line(&self) -> InputError {
        InputError(format!("{}: {}", flag_name(self.setting), self.why))
    }

    pub fn in_file(&self) -> ConfigError {
        invalid(&format!("run.{}", self.setting), &self.why)
    }
}

pub fn flag_name(setting: &str) -> String {
    format!("--{}", setting.replace('_', "-"))
}

pub fn invalid(path: &str, message: impl Into<String>) -> ConfigError {
    ConfigError {
        path: path.to_owned(),
        message: message.into(),
        kind: ConfigErrorKind::Invalid,
    }
}

pub fn usage(message: impl Into<String>) -> InputError {
    InputError(message.into())
}
