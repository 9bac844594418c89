//! Finds the Envoy binary and its version.

use std::path::PathBuf;
use std::process::Command;

use super::config::repository;
use crate::process::run;

/// The binary of `ENVOY_PATH`, or the newest that `make setup` installed.
pub fn binary() -> PathBuf {
    if let Some(path) = std::env::var_os("ENVOY_PATH").filter(|path| !path.is_empty()) {
        let path = PathBuf::from(path);
        assert!(path.is_file(), "ENVOY_PATH={}: no such file", path.display());
        return path;
    }
    let version = |path: &PathBuf| -> Vec<u32> {
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        name.trim_start_matches("envoy-").split('.').map(|part| part.parse().unwrap_or(0)).collect()
    };
    let tools = std::fs::read_dir(repository().join(".tools")).into_iter().flatten().flatten();
    tools
        .map(|entry| entry.path())
        .filter(|path| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("envoy-")))
        .filter(|path| path.join("envoy/_bin/envoy").is_file())
        .max_by_key(version)
        .map(|path| path.join("envoy/_bin/envoy"))
        .expect("no Envoy: run `make setup`, or set ENVOY_PATH")
}

/// Returns the version that `envoy --version` reports.
pub fn binary_version() -> [u32; 3] {
    let said = run(Command::new(binary()).arg("--version"));
    // `PATH  version: COMMIT/1.40.0/Clean/RELEASE/BoringSSL`
    let (_, build) = said.split_once("version: ").expect("a version");
    let parts =
        build.split('/').nth(1).expect("a version").split('.').map(|part| part.parse().expect("a number"));
    parts.collect::<Vec<u32>>().try_into().expect("three numbers")
}
