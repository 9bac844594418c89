//! Replaces a file in one step, so that an Envoy that starts meanwhile never reads half of it.

use std::fs::{self, Metadata, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

/// As many as Linux follows.
const MAX_LINKS: usize = 40;
const OTHERS_READ: u32 = 0o004;

/// A complete file beside the one that it is to replace. Dropping it leaves nothing.
pub struct Staged {
    new: NamedTempFile,
    target: PathBuf,
}

impl Staged {
    pub const fn new(new: NamedTempFile, target: PathBuf) -> Self {
        Self { new, target }
    }

    pub fn commit(self) -> io::Result<()> {
        self.new.persist(&self.target)?;
        Ok(())
    }
}

/// Prepares to write `content` to `path`, or to where its symbolic links lead. An existing file
/// keeps its mode, its owner and its group. A new one is created as the shell would, unless one of
/// the `sources` of the content is closed to others: then it is no more open than they are.
pub fn stage(path: &Path, content: &[u8], sources: &[Metadata]) -> io::Result<Staged> {
    let target = follow_links(path)?;
    let old = target.metadata().ok();
    if old.as_ref().is_some_and(|old| !old.is_file()) {
        return Err(io::Error::other("it is not a regular file"));
    }

    let private_sources: Vec<&Metadata> = sources
        .iter()
        .filter(|source| source.mode() & OTHERS_READ == 0)
        .collect();

    // A file that ends up private must never be open to others.
    let first_mode = if old.is_some() || !private_sources.is_empty() {
        0o600
    } else {
        0o666
    };
    let mut new = tempfile::Builder::new()
        .permissions(Permissions::from_mode(first_mode))
        .tempfile_in(target.parent().unwrap_or(&target))
        .map_err(|error| no_new_file(&error))?;
    if let Some(old) = &old {
        copy_access(old, new.as_file())?;
    } else if !private_sources.is_empty() {
        inherit_access(&private_sources, new.as_file())?;
    }

    new.as_file_mut().write_all(content)?;
    new.as_file().sync_all()?;
    Ok(Staged::new(new, target))
}

/// Returns the absolute path to which the links at `path` lead, also if no file is there yet.
fn follow_links(path: &Path) -> io::Result<PathBuf> {
    let mut path = std::path::absolute(path)?;

    for _ in 0..MAX_LINKS {
        let Ok(target) = fs::read_link(&path) else {
            return Ok(path);
        };
        path.pop();
        path.push(target);
    }

    Err(io::Error::other("too many levels of symbolic links"))
}

/// Gives `new` the owner, the group and the mode of the old file, since Envoy often runs as another
/// user.
fn copy_access(old: &Metadata, new: &fs::File) -> io::Result<()> {
    let created = new.metadata()?;
    if created.uid() != old.uid() || created.gid() != old.gid() {
        fchown(new, Some(old.uid()), Some(old.gid()))
            .map_err(|error| failed("its owner and group can't be kept", &error))?;
    }

    new.set_permissions(old.permissions())
}

/// Gives `new` the permissions that all `sources` have. Those of the group need their group too.
fn inherit_access(sources: &[&Metadata], new: &fs::File) -> io::Result<()> {
    let mut mode = 0o660;
    for source in sources {
        mode &= source.mode();
    }

    let group = sources.first().map(|source| source.gid());
    let is_one_group = sources.iter().all(|source| Some(source.gid()) == group);
    if !is_one_group || fchown(new, None, group).is_err() {
        mode &= 0o600;
    }

    new.set_permissions(Permissions::from_mode(mode))
}

pub fn no_new_file(error: &io::Error) -> io::Error {
    failed("no file can be created in its folder", error)
}

/// Words an error by its kind, because its own text would name the temporary file.
fn failed(what: &str, error: &io::Error) -> io::Error {
    io::Error::other(format!("{what}: {}", error.kind()))
}
