//! Runs the `idempotency` command, and reads and adapts the files of deploy/run/.

use std::path::Path;
use std::process::Command;

use testkit::envoy::binary;

/// The command in `folder`, with nothing of the user's environment.
pub fn command(folder: &Path, arguments: &[&str]) -> Command {
    let mut command = testkit::cli::command(&[]);
    command
        .args(arguments)
        .current_dir(folder)
        .env_clear()
        .env("ENVOY_PATH", binary())
        .env("TMPDIR", folder);
    command
}

/// Debian's PATH has no sbin, except for root.
pub fn path_with_sbin() -> String {
    format!("{}:/usr/sbin", std::env::var("PATH").unwrap())
}

/// Reads a file of deploy/run/.
pub fn shipped(name: &str) -> String {
    std::fs::read_to_string(format!(
        "{}/../../deploy/run/{name}",
        env!("CARGO_MANIFEST_DIR")
    ))
    .unwrap()
}

/// Panics if `text` lacks one of the parts to replace.
pub fn replaced(text: &str, changes: &[(&str, &str)]) -> String {
    changes.iter().fold(text.to_owned(), |text, (from, to)| {
        assert!(text.contains(from), "no {from} in {text}");
        text.replace(from, to)
    })
}
