//! The files of the repository. Paths are relative to its root.

use std::path::{Path, PathBuf};

pub fn project(path: impl AsRef<Path>) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(path)
}

pub fn read(path: impl AsRef<Path>) -> String {
    let path = project(path);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// The files with this extension at or below `path`, in order. Hidden and built ones are left out.
pub fn files(path: impl AsRef<Path>, extension: &str) -> Vec<PathBuf> {
    let path = path.as_ref();
    if !project(path).is_dir() {
        return Vec::from_iter(path.extension().filter(|own| *own == extension).map(|_| path.to_owned()));
    }
    let entries = std::fs::read_dir(project(path)).unwrap();
    let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    let built = ["target", "dist", "node_modules", "artifacts"];
    names.retain(|name| !name.starts_with('.') && !built.contains(&name.as_str()));
    names.sort();
    names.iter().flat_map(|name| files(path.join(name), extension)).collect()
}
