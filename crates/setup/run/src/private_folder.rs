//! The folder with the files that `run` writes for Envoy.

use std::fs::{File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use tempfile::{NamedTempFile, TempDir, TempPath};

use crate::Error;

/// The path of a Unix socket has about 100 bytes, of which the folder's name and the socket's
/// take 30.
const MAX_PARENT_PATH_BYTES: usize = 64;

/// Only its owner can enter it, because the user's configuration may hold secrets. It is removed on
/// drop.
pub struct PrivateFolder {
    directory: TempDir,
    /// `systemd-tmpfiles` deletes old files in /tmp, but not those in a locked folder.
    _lock: Option<File>,
}

impl PrivateFolder {
    pub fn create() -> Result<Self, Error> {
        let parent = temp_parent();
        let directory = tempfile::Builder::new()
            .prefix("idempotency-")
            .permissions(Permissions::from_mode(0o700))
            .tempdir_in(&parent)
            .map_err(|error| unwritable(&parent, &error))?;
        let lock = File::open(directory.path())
            .ok()
            .filter(|opened| opened.try_lock().is_ok());

        Ok(Self {
            directory,
            _lock: lock,
        })
    }

    /// Its absolute path.
    pub fn root(&self) -> &Path {
        self.directory.path()
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.root().join(name)
    }

    pub fn create_folder(&self, name: &str) -> Result<(), Error> {
        std::fs::create_dir(self.path(name)).map_err(|error| unwritable(self.root(), &error))
    }

    /// Writes a file by renaming a draft, because only a rename makes Envoy read it again.
    pub fn write(&self, name: &str, content: impl AsRef<[u8]>) -> Result<(), Error> {
        self.replace(name, self.draft(content)?)
    }

    /// Writes a file that no name leads to yet. It is removed on drop.
    pub fn draft(&self, content: impl AsRef<[u8]>) -> Result<TempPath, Error> {
        let write = || {
            let mut draft = NamedTempFile::new_in(self.root())?;
            draft.write_all(content.as_ref())?;
            Ok(draft.into_temp_path())
        };
        write().map_err(|error| unwritable(self.root(), &error))
    }

    /// It needs no room on the disk.
    pub fn replace(&self, name: &str, draft: TempPath) -> Result<(), Error> {
        let replaced = draft.persist(self.path(name));
        replaced.map_err(|failure| unwritable(self.root(), &failure.error))
    }
}

/// The folder for temporary files, unless its path is too long for a Unix socket.
fn temp_parent() -> PathBuf {
    let parent = std::env::temp_dir();
    if parent.as_os_str().len() > MAX_PARENT_PATH_BYTES {
        return "/tmp".into();
    }
    parent
}

fn unwritable(folder: &Path, error: &io::Error) -> Error {
    Error::usage(format!(
        "can't write to {} ({error}): name another folder in TMPDIR",
        folder.display()
    ))
}
