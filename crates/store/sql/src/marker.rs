//! A file outside the store, which says that its address has had a store.
//!
//! Without it, a lost store looks like a first start. It doesn't say which store that was, so a
//! restored backup is as good as the original.

use std::collections::BTreeSet;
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
    places: Option<Vec<Place>>,
    /// A file that someone else writes and removes. It holds the command that removes it.
    mounted: Option<PathBuf>,
}

#[derive(Debug, Clone)]
pub struct Place {
    pub file: PathBuf,
    /// Whose store it is. The markers of their other addresses in that folder count too, because two
    /// addresses may lead to one server.
    pub user: Option<String>,
}

impl Marker {
    /// What the name of each marker begins with.
    pub const PREFIX: &str = ".idempotency-store-";

    pub const fn new(address: String, places: Vec<Place>) -> Self {
        Self {
            address,
            places: Some(places),
            mounted: None,
        }
    }

    pub const fn mounted(address: String, file: PathBuf) -> Self {
        Self {
            address,
            places: None,
            mounted: Some(file),
        }
    }

    pub fn exists(&self) -> bool {
        self.mounted.as_ref().is_some_and(|file| file.exists()) || !self.files().is_empty()
    }

    /// Makes sure that the first place that can have the file has it. The error is a risk of the store, as a sentence about "it".
    pub(crate) fn write(&self) -> Result<(), String> {
        let Some(places) = &self.places else {
            return Ok(());
        };

        let mut failures = Vec::new();
        for place in places {
            match place.write(&self.address) {
                Ok(()) => return Ok(()),
                // It exists, and only lacks its user.
                Err(_) if place.file.exists() => return Ok(()),
                Err(error) => {
                    failures.push(format!(" {}: {}.", place.file.display(), error.kind()));
                }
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
        let mut places = self.places.iter().flatten();
        let state = if self.mounted.is_some() || places.any(|place| place.file.exists()) {
            "is gone"
        } else {
            "is missing, although these settings have had one at another address"
        };

        Error::unavailable(format!(
            "{}: {what} {state}, and with an empty one, retries of earlier requests would run again. {remedy} \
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
        if let Some(file) = &self.mounted {
            let command = fs::read_to_string(file).unwrap_or_default();
            return format!("To accept the loss instead, run `{}`", command.trim());
        }

        let markers = self.files();
        let files = remains
            .into_iter()
            .chain(markers.iter().map(PathBuf::as_path));
        let files: Vec<String> = files.map(quoted).collect();

        format!("To accept the loss instead, run `rm {}`", files.join(" "))
    }

    fn files(&self) -> Vec<PathBuf> {
        self.places
            .iter()
            .flatten()
            .flat_map(Place::files)
            .collect()
    }
}

impl Place {
    /// Its own file, and those of its user's other addresses.
    fn files(&self) -> BTreeSet<PathBuf> {
        let mut files = BTreeSet::from_iter(self.file.exists().then(|| self.file.clone()));

        if let Some((line, folder)) = self.line_of_user().zip(self.file.parent()) {
            let entries = fs::read_dir(folder).into_iter().flatten().flatten();
            let markers = entries
                .filter(|entry| {
                    entry
                        .file_name()
                        .to_string_lossy()
                        .starts_with(Marker::PREFIX)
                })
                .map(|entry| entry.path());
            files.extend(markers.filter(|file| has_text(file, &line)));
        }
        files
    }

    fn line_of_user(&self) -> Option<String> {
        Some(format!("It is the store of {:?}.\n", self.user.as_ref()?))
    }

    /// Adds what the file lacks, and flushes it.
    fn write(&self, address: &str) -> io::Result<()> {
        let mut text = String::new();
        if !self.file.exists() {
            text = format!(
                "{address} has had records. While this file exists, `idempotency` creates no empty store there.\n"
            );
        }
        text.extend(
            self.line_of_user()
                .filter(|line| !has_text(&self.file, line)),
        );
        if text.is_empty() {
            return Ok(());
        }

        let folder = self.file.parent().ok_or(io::ErrorKind::InvalidInput)?;
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(folder)?;

        let mut file = fs::File::options()
            .create(true)
            .append(true)
            .open(&self.file)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::File::open(folder)?.sync_all()
    }
}

fn has_text(file: &Path, text: &str) -> bool {
    fs::read_to_string(file).is_ok_and(|content| content.contains(text))
}

/// Quotes a path for a shell.
fn quoted(path: &Path) -> String {
    format!("'{}'", path.display().to_string().replace('\'', r"'\''"))
}
