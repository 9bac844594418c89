//! A file outside the store, which says that its address has had a store.
//!
//! Without it, a lost store looks like a first start. It doesn't say which store that was, so a
//! restored backup is as good as the original.

use std::fs::{self, DirBuilder};
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use crate::error::Error;

/// While it exists, the store is not created. The default has no file.
#[derive(Debug, Clone, Default)]
pub struct Marker {
    /// The store's address, without credentials.
    address: String,
    /// Where the file may be, the preferred place first. `None` if no marker is wanted.
    places: Option<Vec<PathBuf>>,
}

impl Marker {
    pub const fn new(address: String, places: Vec<PathBuf>) -> Self {
        Self {
            address,
            places: Some(places),
        }
    }

    pub fn exists(&self) -> bool {
        self.files().next().is_some()
    }

    /// Makes sure that the first place that can have the file has it. The error is a risk of the store, as a sentence about "it".
    pub(crate) fn write(&self) -> Result<(), String> {
        let Some(places) = &self.places else {
            return Ok(());
        };

        let mut failures = Vec::new();
        for path in places {
            if path.exists() {
                return Ok(());
            }
            match write_durably(path, &self.address) {
                Ok(()) => return Ok(()),
                Err(error) => failures.push(format!(" {}: {}.", path.display(), error.kind())),
            }
        }

        Err(format!(
            "its existence can't be noted. If it is lost, the next start creates an empty one, and retries run again.{} \
             Set XDG_STATE_HOME to a folder that this user can write to, and that outlasts a restart",
            failures.concat()
        ))
    }

    /// The error for a store that is gone. `remedy` says how to get the records back.
    pub(crate) fn loss(&self, what: &str, remedy: &str) -> Error {
        Error::unavailable(format!(
            "{}: {what} is gone, and with an empty one, retries of earlier requests would run again. {remedy} \
             (docs/deploy/sql.md#backup-and-restore). {}",
            self.address,
            self.how_to_accept(None)
        ))
    }

    /// The error for an SQLite file that has lost its content.
    pub(crate) fn emptied(&self, file: &Path) -> Error {
        Error::invalid(format!(
            "{} is empty: restore it, or retries of earlier requests would run again. {}",
            file.display(),
            self.how_to_accept(Some(file))
        ))
    }

    /// `remains` is what is left of the store.
    fn how_to_accept(&self, remains: Option<&Path>) -> String {
        let files = remains
            .into_iter()
            .chain(self.files().map(PathBuf::as_path));
        let files: Vec<String> = files.map(quoted).collect();

        format!("To accept the loss instead, run `rm {}`", files.join(" "))
    }

    fn files(&self) -> impl Iterator<Item = &PathBuf> {
        self.places.iter().flatten().filter(|path| path.exists())
    }
}

fn write_durably(path: &Path, address: &str) -> io::Result<()> {
    let folder = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(folder)?;

    let mut file = fs::File::create(path)?;
    writeln!(
        file,
        "{address} has had records. While this file exists, `idempotency` creates no empty store there."
    )?;
    file.sync_all()?;
    fs::File::open(folder)?.sync_all()
}

/// Quotes a path for a shell.
fn quoted(path: &Path) -> String {
    format!("'{}'", path.display().to_string().replace('\'', r"'\''"))
}
