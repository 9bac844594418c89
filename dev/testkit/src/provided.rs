//! The modules and tools that tests need. Make passes them in environment variables; under a plain
//! `cargo test`, this module provides them.

use std::path::PathBuf;
use std::process::Command;

use crate::files::project;
use crate::process::{blocking, run};

/// The path in `variable`, or else `default` after `make TARGET` has brought it up to date.
pub fn built(variable: &str, target: &str, default: &str) -> PathBuf {
    if let Some(path) = std::env::var_os(variable).filter(|path| !path.is_empty()) {
        return PathBuf::from(path);
    }
    let mut make = Command::new("make");
    // Cargo sets these for a test. Some build scripts would run again because of them.
    for (name, _) in std::env::vars_os() {
        let is_set_by_test = |prefix: &&str| name.as_encoded_bytes().starts_with(prefix.as_bytes());
        if ["CARGO_PKG_", "CARGO_MANIFEST_", "OUT_DIR"]
            .iter()
            .any(is_set_by_test)
        {
            make.env_remove(name);
        }
    }
    run(make.arg(target).current_dir(project("")));
    project(default)
}

/// The place of a tool of `scripts/tool.sh`, which installs it if it is missing.
pub fn tool(name: &str) -> PathBuf {
    let printed = run(Command::new(project("scripts/tool.sh")).arg(name));
    PathBuf::from(printed.lines().next().expect("a path"))
}

/// [`tool`] for an asynchronous test, as text.
pub async fn installed(name: &str) -> String {
    let name = name.to_owned();
    blocking(move || tool(&name).display().to_string()).await
}

/// A number from the environment, such as a seed.
pub fn variable(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok().filter(|text| !text.is_empty())?;
    Some(text.parse().expect(name))
}
