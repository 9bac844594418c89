//! What every store can do with its records.

use std::time::Duration;

use crate::Error;
use crate::change::{Applied, Change, Signature};
use crate::record::Found;
use crate::scan::{Scan, Selection};

/// The name of a server that has to rest after its work, and how long it has worked.
pub type Load = (String, Duration);

/// A connection to a store.
pub trait Records {
    /// Reads one record, including its response.
    fn read(&mut self, key: &str) -> Result<Option<Found>, Error> {
        Ok(self.read_with_load(key)?.0)
    }

    /// Like `read`, and also returns the server's working time if it has to be paced.
    fn read_with_load(&mut self, key: &str) -> Result<(Option<Found>, Option<Load>), Error>;

    /// Applies `change` only if the record's state allows that, and it is still the one that was
    /// shown.
    fn apply(
        &mut self,
        found: &Found,
        change: &Change<'_>,
        signature: Signature<'_>,
    ) -> Result<Applied, Error>;

    /// Begins a pass over each server.
    fn scans(self: Box<Self>, selection: Selection<'_>) -> Result<Vec<Box<dyn Scan>>, Error>;
}
