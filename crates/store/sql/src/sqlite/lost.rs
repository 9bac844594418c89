//! Stands in for a file that is gone, until the user accepts its loss.

use std::path::PathBuf;

use super::{File, Ownership};
use crate::error::Error;
use crate::marker::Marker;

pub struct LostFile {
    path: PathBuf,
    marker: Marker,
    /// That of the new file.
    ownership: Option<Ownership>,
}

impl LostFile {
    pub const fn new(path: PathBuf, marker: Marker) -> Self {
        Self {
            path,
            marker,
            ownership: None,
        }
    }

    /// Fails while the marker exists, and then creates a new file.
    pub fn open(&mut self) -> Result<File, Error> {
        if let Some(ownership) = &self.ownership {
            return ownership.open();
        }

        // A copy may be incomplete, or its `-wal` file may have yet to follow.
        if self.path.exists() {
            return Err(Error::unavailable(format!(
                "{}: the file is back: restart this command once it is complete",
                self.path.display()
            )));
        }
        if self.marker.exists() {
            let remedy = "Put it back or restore it, and restart this command";
            return Err(self.marker.loss("the file", remedy));
        }

        let ownership = self.ownership.insert(Ownership::take(&self.path, true)?);
        if let Err(risk) = self.marker.write() {
            log::warn!("the database: {risk}");
        }
        ownership.open()
    }
}
