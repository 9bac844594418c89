//! The SQLite file or the PostgreSQL in which the store service keeps the records.

use std::path::Path;
use std::time::Duration;

use idempotency_protect::digest;
use idempotency_sql_store::{Closing, Engine, Location, Marker, MarkerPlace, Opened, Purpose};

use crate::Error;
use crate::state::state_folder;

/// How long a drop waits for the database to close. Acknowledged writes are safe even if it
/// doesn't.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);
/// Enough to tell the stores of one folder apart.
const MARKER_DIGITS: usize = 16;

pub struct Database {
    pub location: Location,
    /// Whether it was created at this start.
    pub is_new: bool,
    /// Whether it was gone at this start.
    pub is_lost: bool,
    /// The size beyond which no new key is claimed.
    pub size_limit: Option<u64>,
    /// The ways in which it can lose records, each as a sentence about "it".
    pub risks: Vec<String>,
    pub(crate) engine: Engine,
    /// It is dropped after the last handle of the engine.
    _closing: Closing,
}

impl Database {
    /// Opens the database, or creates it unless the `marker` says that its address has had one.
    pub(crate) fn open(
        options: &idempotency_settings::Database,
        purpose: Purpose,
        marker: Marker,
    ) -> Result<Self, Error> {
        let location = options.location.clone();
        let size_limit = options.size_limit;
        let Opened {
            engine,
            is_new,
            is_lost,
            risks,
        } = location.serve_marked(purpose, size_limit, marker)?;

        Ok(Self {
            location,
            is_new,
            is_lost,
            size_limit,
            risks,
            _closing: engine.closing(CLOSE_TIMEOUT),
            engine,
        })
    }
}

/// The file which says that this address has had a store. It is in the folder of the `settings`, or in
/// the state folder if there are no settings or their folder is read-only.
///
/// Without settings, the `upstream` tells whose store it is.
pub fn store_marker(
    location: &Location,
    settings: Option<&Path>,
    upstream: Option<&str>,
) -> Marker {
    let address = location.to_string();
    let place = |folder: &Path, address: &str, user: Option<String>| {
        let digest = digest(address.as_bytes());
        let name = format!("{}{digest:.MARKER_DIGITS$}", Marker::PREFIX);

        Some(MarkerPlace {
            file: std::path::absolute(folder.join(name)).ok()?,
            // A file's path is the user's choice.
            user: user.filter(|_| matches!(location, Location::Postgres(_))),
        })
    };

    let beside_settings = settings.and_then(|settings| {
        let folder = settings.parent()?;
        let relative = relative_address(location, folder);
        let name = settings.file_name()?.display().to_string();
        place(folder, relative.as_deref().unwrap_or(&address), Some(name))
    });
    let path = settings.and_then(|settings| std::path::absolute(settings).ok());
    let user = path
        .map(|path| path.display().to_string())
        .or(upstream.map(str::to_owned));
    let in_state_folder = state_folder().and_then(|folder| place(&folder, &address, user));

    Marker::new(
        address,
        beside_settings.into_iter().chain(in_state_folder).collect(),
    )
}

/// The path of a file below `folder`, which stays the same if that folder is copied or moved.
fn relative_address(location: &Location, folder: &Path) -> Option<String> {
    let Location::File(path) = location else {
        return None;
    };

    // The folder may be the empty path.
    let folder = std::path::absolute(Path::new(".").join(folder)).ok()?;
    Some(path.strip_prefix(folder).ok()?.display().to_string())
}
