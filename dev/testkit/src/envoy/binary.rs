//! Finds the Envoy binary and its version.

use std::path::PathBuf;
use std::process::Command;
use std::sync::LazyLock;

use crate::process::run;
use crate::provided::tool;

/// The binary of `ENVOY_PATH`, or else that of `make setup`.
pub fn binary() -> PathBuf {
    static BINARY: LazyLock<PathBuf> = LazyLock::new(|| tool("envoy"));
    BINARY.clone()
}

/// Returns the version that `envoy --version` reports.
pub fn binary_version() -> [u32; 3] {
    let said = run(Command::new(binary()).arg("--version"));
    // `PATH  version: COMMIT/1.40.0/Clean/RELEASE/BoringSSL`
    let (_, build) = said.split_once("version: ").expect("a version");
    let parts = build
        .split('/')
        .nth(1)
        .expect("a version")
        .split('.')
        .map(|part| part.parse().expect("a number"));
    parts
        .collect::<Vec<u32>>()
        .try_into()
        .expect("three numbers")
}
