//! Notices that the configuration file has changed, however an editor writes or replaces it.

use std::path::{Path, PathBuf};

use idempotency_manifest::File;

use crate::error::Error;

/// For how many polls a new content must stay the same, so that a file that is being written is not used.
const STEADY_POLLS: u8 = 3;

/// The file's bytes, or why it can't be read.
type Content = Result<Vec<u8>, String>;

pub struct Watch {
    path: PathBuf,
    reported: Content,
    latest: Content,
    steady_polls: u8,
}

impl Watch {
    /// Watches a file that had these bytes. `None` for a pipe, which can be read only once.
    pub fn new(path: &Path, bytes: Vec<u8>) -> Option<Self> {
        let (reported, latest) = (Ok(bytes.clone()), Ok(bytes));
        path.is_file().then(|| Self { path: path.to_owned(), reported, latest, steady_polls: 0 })
    }

    /// Reads the file, and returns it once for each new content.
    pub fn poll(&mut self) -> Option<Result<File, Error>> {
        let content = File::read(&self.path).map(|file| file.bytes).map_err(|error| error.0);
        self.steady_polls = if content == self.latest { self.steady_polls.saturating_add(1) } else { 0 };
        self.latest = content;
        if self.steady_polls < STEADY_POLLS || self.latest == self.reported {
            return None;
        }
        self.reported.clone_from(&self.latest);
        let name = self.path.display().to_string();
        Some(self.latest.clone().map(|bytes| File { name, bytes }).map_err(Error::usage))
    }
}
