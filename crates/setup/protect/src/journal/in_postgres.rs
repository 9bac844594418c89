//! The history in PostgreSQL: one row of the records' table, for all values of `key_prefix`.

use std::time::Duration;

use idempotency_sql_store::{Backend, ErrorKind, HistoryRow, Key, Location, Page};

use super::{HistoryStore, TIMEOUT};
use crate::error::Error;

pub struct Row {
    backend: Box<dyn Backend>,
    key_prefix: String,
    latest: Option<HistoryRow>,
}

impl Row {
    pub fn open(location: &Location, key_prefix: &str) -> Result<Self, Error> {
        Ok(Self::new(location.connect(TIMEOUT)?, key_prefix))
    }

    pub fn new(backend: Box<dyn Backend>, key_prefix: &str) -> Self {
        Self {
            backend,
            key_prefix: key_prefix.to_owned(),
            latest: None,
        }
    }
}

impl HistoryStore for Row {
    fn read(&mut self) -> Result<(Vec<u8>, u64), Error> {
        let row = self.latest.insert(HistoryRow::read(&mut *self.backend)?);
        Ok((std::mem::take(&mut row.content), row.now.as_millis()))
    }

    fn replace(&mut self, content: &[u8], life: Duration) -> Result<bool, Error> {
        let Some(row) = &self.latest else {
            return Ok(false);
        };

        match row.replace(&mut *self.backend, content, row.now.after(life)) {
            Err(error) if error.kind == ErrorKind::Conflict => Ok(false),
            replaced => Ok(replaced?),
        }
    }

    fn read_others(&mut self) -> Vec<Vec<u8>> {
        Vec::new()
    }

    fn is_empty(&mut self) -> bool {
        let Some(range) = Key::range(&self.key_prefix, "") else {
            return false;
        };

        let page = Page {
            range: &range,
            after: None,
            only_open: false,
            max_rows: 1,
        };
        let listed = self.backend.page(&page);
        listed.is_ok_and(|(rows, _)| rows.is_empty())
    }
}
