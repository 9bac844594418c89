//! The records in Redis. Reads use plain commands, so a read-only user can look at everything.

mod change;
mod fetch;
pub mod ring;
mod scan;
mod skim;

use self::scan::KeyScan;
use crate::Error;
use crate::change::{Applied, Change, Signature};
use crate::connection::{Load, Records};
use crate::mark::with_mark;
use crate::record::Found;
use crate::scan::{Scan, Selection};
use crate::session::Session;

impl Records for Session {
    fn read_with_load(&mut self, key: &str) -> Result<(Option<Found>, Option<Load>), Error> {
        let node = self.node_of(key)?;
        let found = fetch::read_one(node, key)?;
        let load = (node.name().to_owned(), node.take_busy_time());
        Ok((found, Some(load)))
    }

    fn apply(
        &mut self,
        found: &Found,
        change: &Change<'_>,
        signature: Signature<'_>,
    ) -> Result<Applied, Error> {
        with_mark(self, found, change, change::write_mark, |session| {
            change::apply(session.node_of(&found.name)?, found, change, signature)
        })
    }

    fn scans(self: Box<Self>, selection: Selection<'_>) -> Result<Vec<Box<dyn Scan>>, Error> {
        // SCAN takes one pattern.
        let record_id = if let [record_id] = selection.beginnings {
            record_id
        } else {
            ""
        };
        let beginning = [selection.prefix, record_id].concat();

        Ok(self
            .into_nodes()?
            .into_iter()
            .map(|node| Box::new(KeyScan::new(node, &beginning)) as _)
            .collect())
    }
}
