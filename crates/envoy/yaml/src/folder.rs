//! Lists the files that paths stand for, and says which ones it leaves out.

use std::collections::HashSet;
use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};

use serde::Serialize;

use crate::error::InputError;

/// A file or folder below a given folder that is not checked.
#[derive(Debug, Serialize)]
pub struct Skipped {
    pub file: String,
    pub reason: &'static str,
}

#[derive(Debug)]
pub struct Listed {
    pub path: PathBuf,
    /// The user named the file, so it is meant to be checked.
    pub is_named: bool,
}

#[derive(Debug, Default)]
pub struct Listing {
    pub files: Vec<Listed>,
    pub skipped: Vec<Skipped>,
    /// Canonical paths, so that a symbolic link can't list a file or a folder twice.
    seen: HashSet<PathBuf>,
}

impl Listing {
    /// Lists the paths in their order, and replaces each folder with its YAML and JSON files at any
    /// depth, sorted by name, except those that `reason_to_skip` names. Fails only if a folder in
    /// `paths` can't be listed: any other path is kept, even if it doesn't exist.
    pub fn from_paths(paths: &[PathBuf]) -> Result<Self, InputError> {
        let is_folder = |path: &Path| path != Path::new("-") && path.is_dir();
        let named = paths.iter().filter(|path| !is_folder(path));
        let seen = named.filter_map(|path| path.canonicalize().ok()).collect();
        let mut listing = Self {
            seen,
            ..Self::default()
        };

        for path in paths {
            if !is_folder(path) {
                listing.files.push(Listed {
                    path: path.clone(),
                    is_named: true,
                });
            } else if listing.mark_seen(path) {
                listing
                    .add_folder(path)
                    .map_err(|error| InputError(format!("{}: {error}", path.display())))?;
            }
        }

        Ok(listing)
    }

    pub fn skip(&mut self, path: &Path, reason: &'static str) {
        self.skipped.push(Skipped {
            file: path.display().to_string(),
            reason,
        });
    }

    /// Remembers the canonical path, and returns whether it was new.
    fn mark_seen(&mut self, path: &Path) -> bool {
        self.seen
            .insert(path.canonicalize().unwrap_or_else(|_| path.to_owned()))
    }

    /// Lists the YAML and JSON files below a folder, and records what `reason_to_skip` leaves out.
    /// Files with other extensions leave no record. Fails only if this folder itself can't be
    /// listed.
    fn add_folder(&mut self, folder: &Path) -> io::Result<()> {
        let entries = folder.read_dir()?.map(|entry| Ok(entry?.path()));
        let mut entries = entries.collect::<io::Result<Vec<_>>>()?;
        entries.sort();

        let is_chart = folder.join("Chart.yaml").is_file();
        for path in entries {
            let is_folder = path.is_dir();
            if !is_folder && !is_yaml_or_json(&path) {
                continue;
            }

            match reason_to_skip(&path, is_folder, is_chart) {
                Some(reason) => self.skip(&path, reason),
                None => self.add_entry(path, is_folder),
            }
        }

        Ok(())
    }

    /// Lists a file, or the files below a folder, unless another path has led to it before.
    fn add_entry(&mut self, path: PathBuf, is_folder: bool) {
        let is_new = self.mark_seen(&path);
        if !is_new {
            if path.is_symlink() {
                self.skip(&path, "a link to what is read under another name");
            }
            return;
        }

        if is_folder {
            let listing = self.add_folder(&path);
            if listing.is_ok() {
                return;
            }
        }

        // A folder that can't be listed is reported like a file that can't be read.
        self.files.push(Listed {
            path,
            is_named: false,
        });
    }
}

fn is_yaml_or_json(path: &Path) -> bool {
    let extension = path
        .extension()
        .and_then(OsStr::to_str)
        .map(str::to_ascii_lowercase);
    matches!(extension.as_deref(), Some("yaml" | "yml" | "json"))
}

/// Returns why an entry of a folder is left out. `is_in_chart` says that the folder is a Helm
/// chart.
fn reason_to_skip(path: &Path, is_folder: bool, is_in_chart: bool) -> Option<&'static str> {
    let name = path.file_name().and_then(OsStr::to_str).unwrap_or_default();

    if name.starts_with('.') {
        Some("hidden")
    } else if is_folder && name == "node_modules" {
        Some("packages of other projects")
    } else if is_folder && is_in_chart && name == "templates" {
        Some("the templates of a Helm chart: check the output of `helm template`")
    } else if !is_folder && path.exists() && !path.is_file() {
        Some("not a regular file")
    } else {
        None
    }
}
