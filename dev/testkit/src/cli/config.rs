//! A configuration in a temporary file.

use std::path::PathBuf;

use serde_json::{Value, json};
use tempfile::TempDir;

pub struct Config {
    directory: TempDir,
}

impl Config {
    pub fn from_rules(rules: Value) -> Self {
        Self::whole(json!({ "store": { "redis": { "cluster": "redis-link" } }, "rules": rules }))
    }

    pub fn whole(config: Value) -> Self {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("filter.json"), config.to_string()).unwrap();
        Self { directory }
    }

    /// One rule, `payments`, scoped by `x-account-id`, with `patch` set.
    pub fn payments(patch: Value) -> Self {
        let mut rule = json!({
            "name": "payments",
            "match": { "methods": ["POST"], "path": { "prefix": "/" } },
            "scope": [{ "header": "x-account-id" }]
        });
        for (name, value) in patch.as_object().unwrap() {
            rule[name] = value.clone();
        }
        Self::from_rules(json!([rule]))
    }

    pub fn file(&self) -> String {
        self.path("filter.json").to_str().unwrap().to_owned()
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Writes a file next to the configuration.
    pub fn put(&self, name: &str, bytes: &[u8]) -> String {
        std::fs::write(self.path(name), bytes).unwrap();
        self.path(name).to_str().unwrap().to_owned()
    }
}
