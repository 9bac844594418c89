//! Keeps a private copy of the last output that has served, for a start at which the present one
//! fails.

use std::fs::{self, DirBuilder};
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use idempotency_protect::folder::{LastOutput, systemd};
use tempfile::NamedTempFile;

const FOLDER: &str = ".last-served";

pub struct Served {
    folder: PathBuf,
    file: PathBuf,
}

impl Served {
    /// It is beside the settings, because a container keeps no other folder. A unit of systemd can't
    /// write there.
    pub fn of(last: &LastOutput) -> Self {
        let state = systemd::credential(&last.path).and(std::env::var_os("STATE_DIRECTORY"));
        let parent = state.map_or_else(|| Path::new(".").join(&last.folder), PathBuf::from);
        let folder = parent.join(FOLDER);

        Self {
            file: folder.join(last.path.file_name().unwrap_or_default()),
            folder,
        }
    }

    pub fn exists(&self) -> bool {
        self.file.exists()
    }

    /// Returns the copy under the name of `last`, if they differ.
    pub fn other_than(&self, last: &LastOutput) -> Option<LastOutput> {
        let bytes = fs::read(&self.file).ok();
        let bytes = bytes.filter(|bytes| *bytes != last.file.file.bytes)?;

        // A copy that can't be replaced may be far older than what has served.
        NamedTempFile::new_in(&self.folder).ok()?;
        let copy = last.with_content(&bytes).ok()?;
        Some(copy)
    }

    /// No copy is better than an outdated one.
    pub fn keep(&self, output: &[u8]) {
        if self.write(output).is_err() {
            let _ = fs::remove_file(&self.file);
        }
    }

    fn write(&self, output: &[u8]) -> io::Result<()> {
        let mut builder = DirBuilder::new();
        builder.recursive(true).mode(0o700).create(&self.folder)?;
        // It may hold secrets, and a checkout must not bring back an older one.
        fs::write(self.folder.join(".gitignore"), "*\n")?;

        let mut file = NamedTempFile::new_in(&self.folder)?;
        file.write_all(output)?;
        file.persist(&self.file)?;
        Ok(())
    }
}
