//! Notices that the filter's module is another than the one with which Envoy has started.

use std::path::{Path, PathBuf};

use idempotency_protect::{Protected, digest};

const MODULE_FILE: [&str; 4] = ["vm_config", "code", "local", "filename"];

/// The files of the output's filters, each with its digest if it can be read.
pub struct Modules(Vec<(PathBuf, Option<String>)>);

impl Modules {
    /// Envoy works in `folder`.
    pub fn read(output: &Protected, folder: &Path) -> Self {
        let filters = output.manifest().map(|manifest| &manifest.filters);
        let mut paths: Vec<PathBuf> = filters
            .into_iter()
            .flatten()
            .filter_map(|filter| Some(folder.join(filter.settings.at(&MODULE_FILE)?.text()?)))
            .collect();
        paths.dedup();

        let with_digest = |path: PathBuf| (path.clone(), file_digest(&path));
        Self(paths.into_iter().map(with_digest).collect())
    }

    pub fn have_changed(&self) -> bool {
        self.0
            .iter()
            .any(|(path, known)| file_digest(path) != *known)
    }
}

fn file_digest(path: &Path) -> Option<String> {
    Some(digest(&std::fs::read(path).ok()?))
}
