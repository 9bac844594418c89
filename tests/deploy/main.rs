//! The files of `envoy/` and `deploy/` are valid, as far as that shows without Envoy.

#![allow(
    clippy::disallowed_names,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    missing_docs
)]

mod configurations;
mod meshes;
mod schema;
mod systemd;

use std::path::PathBuf;

use testkit::files::files;

/// The YAML files of these folders, subfolders not included.
fn yaml_files(folders: &[&str]) -> Vec<PathBuf> {
    let in_folder = |folder: &&str| {
        let mut paths = files(folder, "yaml");
        paths.retain(|path| path.parent().is_some_and(|parent| parent.ends_with(folder)));
        paths
    };
    folders.iter().flat_map(in_folder).collect()
}
