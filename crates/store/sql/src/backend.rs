//! The operations that a database must provide. It stores rows, and knows nothing of the rules for
//! records.
//!
//! A row has a record's head, which is all of it but the response, and the response. A swap is a
//! compare-and-swap of one row.

use std::ops::Range;
use std::time::Duration;

use idempotency::clock::Timestamp;
use idempotency::quota::fill::Fill;
use idempotency::record::row::Now;

use crate::error::Error;
use crate::key::Key;

/// Follows the news that a store was created, which is all that shows of a lost volume.
pub const NEW_STORE_RISK: &str =
    "If there were records before, they are gone, and retries of those payments would run again";

/// A connection to a database.
pub trait Backend: Send {
    /// Returns the row of each key as of one moment, also an expired one, and the time.
    fn read(&mut self, wanted: &[Wanted<'_>]) -> Result<(Vec<Option<Row>>, Now), Error>;

    /// Writes the rows that still have their expected version, in one transaction, and says which
    /// those were. It returns when the commit is safe. The keys are distinct and ascending.
    ///
    /// It writes nothing if more than `within` has passed since the time of the latest read. If a
    /// row still had its expected version, it then fails with `Conflict`.
    fn swap(&mut self, swaps: &[Swap<'_>], within: Duration) -> Result<Vec<bool>, Error>;

    /// Deletes up to `max_rows` rows that have expired by `now`, and returns their number.
    fn sweep(&mut self, now: Timestamp, max_rows: usize) -> Result<usize, Error>;

    /// Returns rows without their responses in the order of their keys, also expired ones, and the
    /// time.
    fn page(&mut self, page: &Page<'_>) -> Result<(Vec<Listed>, Now), Error>;

    /// About how many rows there are.
    fn estimate_rows(&mut self) -> Result<u64, Error>;

    /// Why there is no room for new records, if there is none.
    fn lack_of_room(&mut self, limit: Option<u64>) -> Result<Option<String>, Error>;

    /// Its size in bytes, and the size from which `lack_of_room` reports that it is full.
    fn fill(&mut self, limit: Option<u64>) -> Result<Fill, Error>;

    /// The ways in which it can lose records or outgrow `limit` at the moment, each as a sentence
    /// about "it".
    fn risks(&mut self, limit: Option<u64>) -> Result<Vec<String>, Error>;

    /// Whether each commit waits for a standby. `None` if it is no server.
    fn has_synchronous_commits(&mut self) -> Result<Option<bool>, Error> {
        Ok(None)
    }
}

/// A row to read.
pub struct Wanted<'a> {
    pub key: &'a Key,
    /// Which bytes of its response.
    pub bytes: Range<usize>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row {
    /// A random number, which is new with each write. A counter would repeat after the row was
    /// deleted.
    pub version: i64,
    pub expires: Timestamp,
    pub head: Vec<u8>,
    /// The wanted bytes that the response has.
    pub piece: Vec<u8>,
}

/// A write of one row that takes effect only if the row still has the `expected` version.
pub struct Swap<'a> {
    pub key: &'a Key,
    /// `None` if there was no row.
    pub expected: Option<i64>,
    pub version: i64,
    pub expires: Timestamp,
    /// When the record was created, as long as it has no response.
    pub open_since: Option<Timestamp>,
    pub head: Vec<u8>,
    /// `None` keeps the row's.
    pub response: Option<&'a [u8]>,
}

pub struct Page<'a> {
    /// As [`Key::range`] gives it. The keys of a longer prefix may lie within it too.
    pub range: &'a [Key; 2],
    /// The last key of the previous page.
    pub after: Option<&'a Key>,
    /// Whether completed records are left out. An index has the others.
    pub only_open: bool,
    pub max_rows: usize,
}

/// A row of a page, without its response.
#[derive(Debug, Clone)]
pub struct Listed {
    pub key: Key,
    pub expires: Timestamp,
    pub head: Vec<u8>,
}

impl Page<'_> {
    /// The least bytes that a key of the page may have.
    pub(crate) fn start(&self) -> Vec<u8> {
        let [first, _] = self.range;
        match self.after {
            Some(after) => [&*after.0, &[0]].concat(),
            None => first.0.clone(),
        }
    }
}

/// Converts a number to the signed type that databases store, saturating at its maximum.
pub fn signed(number: impl TryInto<i64>) -> i64 {
    number.try_into().unwrap_or(i64::MAX)
}

pub fn timestamp(millis: i64) -> Timestamp {
    Timestamp::from_millis(millis.try_into().unwrap_or_default())
}
