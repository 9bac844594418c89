//! Keeps `run` from creating a default file that would lose records, or hide those of another file.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use idempotency_settings::{ConfigFile, DEFAULT_FILE, Store};
use idempotency_sql_store::{Location, is_served, volatility};

use super::default_store::{NAME_PREFIX, REMEDY};
use crate::Error;
use crate::state::state_folder;

const SETTINGS: &str = "idempotency.yaml";

pub struct DefaultFile<'a> {
    path: &'a Path,
    /// What stays the same if only the upstream moves: the listener's port, and the file of settings.
    users: Vec<String>,
}

impl<'a> DefaultFile<'a> {
    pub fn new(path: &'a Path, listen: SocketAddr, settings: Option<&Path>) -> Self {
        let port = (listen.port() != 0).then(|| format!("port {}", listen.port()));
        let settings = settings.and_then(|file| std::path::absolute(file).ok());
        let settings = settings.map(|file| format!("settings {}", file.display()));

        Self {
            path,
            users: port.into_iter().chain(settings).collect(),
        }
    }

    /// Fails if it doesn't exist, and must not be created.
    pub fn check_if_new(&self) -> Result<(), Error> {
        let Some(folder) = self.path.parent().filter(|_| !self.path.exists()) else {
            return Ok(());
        };
        let new = self.path.display();

        let mut others = in_current_folder()
            .into_iter()
            .chain(self.of_same_users(folder));
        if let Some(other) = others.find(|other| !is_served(other) && has_records(other)) {
            let quoted = |file: &Path| {
                shlex::try_quote(&file.to_string_lossy())
                    .unwrap_or_default()
                    .into_owned()
            };
            return Err(Error::refused(format!(
                "{new} was not created, because {} has records that may be this service's. With a new file, their \
                 retries would run again\n  \
                 -> for the same service, pass --store {} at every start\n  \
                 -> for another service, start this command once with --store {}",
                other.display(),
                quoted(&other),
                quoted(self.path)
            )));
        }

        match volatility(folder) {
            Some(why) => Err(Error::refused(format!(
                "{new} was not created, because {why}\n  -> {REMEDY}"
            ))),
            None => Ok(()),
        }
    }

    /// If that fails, the file counts as anybody's.
    pub fn note_users(&self) {
        let _ = fs::write(users_of(self.path), self.users.join("\n"));
    }

    /// The default files of other upstreams, but for those that are known to have other users.
    fn of_same_users(&self, folder: &Path) -> impl Iterator<Item = PathBuf> {
        let may_be_ours = |file: &PathBuf| {
            let noted = fs::read_to_string(users_of(file)).ok();
            noted.is_none_or(|noted| {
                noted
                    .lines()
                    .any(|user| self.users.iter().any(|own| own == user))
            })
        };

        let entries = fs::read_dir(folder).into_iter().flatten().flatten();
        entries
            .filter(|entry| entry.file_name().to_string_lossy().starts_with(NAME_PREFIX))
            .map(|entry| entry.path())
            .filter(|file| file.extension().is_some_and(|extension| extension == "db"))
            .filter(may_be_ours)
    }
}

/// A default file that was served on the port of `listen`, and has records. It may still be served, because
/// `init` often comes before the switch. A file of 0.12.0 doesn't name its port, and counts only unserved.
pub fn default_file_of_port(listen: SocketAddr) -> Option<PathBuf> {
    let folder = state_folder()?;
    let ours = DefaultFile::new(&folder, listen, None);

    ours.of_same_users(&folder)
        .find(|file| has_records(file) && (users_of(file).exists() || !is_served(file)))
}

fn users_of(file: &Path) -> PathBuf {
    file.with_extension("users")
}

/// The file that `init` has chosen in the current folder.
fn in_current_folder() -> Option<PathBuf> {
    let settings = ConfigFile::read(SETTINGS.as_ref(), None).ok();

    if let Some(Store::Database(database)) =
        settings.and_then(|settings| settings.run?.store().ok())
        && let Location::File(file) = database.location
    {
        return Some(file);
    }
    std::path::absolute(DEFAULT_FILE).ok()
}

fn has_records(file: &Path) -> bool {
    let noted = || Location::File(file.to_owned()).configurations();
    file.is_file() && noted().is_ok_and(|noted| !noted.with_records.is_empty())
}
