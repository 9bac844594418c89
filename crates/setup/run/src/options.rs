//! The options that the caller passes to the runner.

use std::path::PathBuf;

use envoy_yaml::File;
use idempotency_check::Code;
use idempotency_settings::{Database, Proxy, Settings, Store};

pub struct Options {
    pub settings: Settings,
    /// What `settings` say about the proxy around the filter.
    pub proxy: Proxy,
    /// A plugin configuration, or a file that contains one.
    pub config: File,
    /// Where `config` is from, to apply its changes. `None` if it was made from arguments.
    pub config_path: Option<PathBuf>,
    /// The codes of `--allow`.
    pub allow: Vec<String>,
    /// The filter as a Wasm module.
    pub module: &'static [u8],
}

impl Options {
    pub(crate) fn allows_changed_scope(&self) -> bool {
        let code = Code::ChangedScope.name();
        self.allow.iter().any(|allowed| allowed == code)
    }

    pub(crate) const fn database(&self) -> Option<&Database> {
        if let Store::Database(database) = &self.settings.store {
            Some(database)
        } else {
            None
        }
    }
}
