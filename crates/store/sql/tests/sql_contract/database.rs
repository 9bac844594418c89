//! A real database, on a clock that only the test moves, and with hooks around each commit.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use idempotency::clock::Timestamp;
use idempotency::quota::fill::Fill;
use idempotency::record::row::Now;
use idempotency_sql_store::{
    Backend, Engine, Error, Key, Listed, Location, Page, Purpose, Row, Swap, Wanted,
};
use tempfile::TempDir;
use testkit::redis_store::fixture::PREFIX;
use testkit::{PATIENCE, Postgres};

use crate::forms::Form;

/// The time at which each test begins.
pub const START: u64 = 1_790_000_000_123;

pub struct Database {
    pub location: Location,
    pub server: Option<Postgres>,
    /// The number of rows that each sweep has deleted.
    pub sweeps: Arc<Mutex<Vec<usize>>>,
    form: Form,
    clock: Arc<AtomicU64>,
    folder: TempDir,
}

/// Takes the commit, and may carry it out.
pub type Hook = Box<dyn FnMut(&mut dyn FnMut() -> Swapped) -> Swapped + Send>;
/// For each row of a commit, whether it was written. It isn't if another writer was faster.
pub type Swapped = Result<Vec<bool>, Error>;

/// A real connection that reads the test's clock, counts its sweeps, and gives its commits to a
/// hook.
pub struct Connection {
    pub form: Form,
    inner: Box<dyn Backend>,
    clock: Arc<AtomicU64>,
    sweeps: Arc<Mutex<Vec<usize>>>,
    pub hook: Hook,
}

impl Database {
    pub fn sqlite() -> Self {
        Self::without_tables(None).created()
    }

    pub fn postgres() -> Self {
        Self::without_tables(Some(Postgres::start())).created()
    }

    pub fn postgres_in(form: Form) -> Self {
        Self {
            form,
            ..Self::postgres()
        }
    }

    /// A database on this server, or in an SQLite file for `None`.
    pub fn without_tables(server: Option<Postgres>) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let name = server
            .as_ref()
            .map_or_else(|| "records.db".to_owned(), Postgres::url);
        let location = Location::parse(&name, folder.path()).unwrap();
        Self {
            location,
            server,
            sweeps: Arc::default(),
            form: Form::Either,
            clock: Arc::new(START.into()),
            folder,
        }
    }

    /// Creates the tables, by starting an engine and closing it.
    fn created(self) -> Self {
        self.location
            .serve(Purpose::Run, None)
            .unwrap()
            .engine
            .close(PATIENCE);
        self
    }

    pub fn file(&self) -> PathBuf {
        Path::join(self.folder.path(), "records.db")
    }

    pub fn now(&self) -> Timestamp {
        Timestamp::from_millis(self.clock.load(Ordering::SeqCst))
    }

    pub fn advance(&self, by: Duration) {
        self.clock
            .fetch_add(by.as_millis().try_into().unwrap(), Ordering::SeqCst);
    }

    pub fn connect(&self) -> Connection {
        self.connect_with(|commit| commit())
    }

    pub fn connect_with(
        &self,
        hook: impl FnMut(&mut dyn FnMut() -> Swapped) -> Swapped + Send + 'static,
    ) -> Connection {
        Connection {
            form: self.form,
            inner: self.location.connect(PATIENCE).unwrap(),
            clock: Arc::clone(&self.clock),
            sweeps: Arc::clone(&self.sweeps),
            hook: Box::new(hook),
        }
    }

    pub fn engine(&self, size_limit: Option<u64>) -> Engine {
        engine_on(self.connect(), size_limit)
    }

    /// The rows of the filter's keys, also expired ones.
    pub fn rows(&self) -> Vec<Listed> {
        let range = &Key::range(PREFIX, "").unwrap();
        self.connect()
            .page(&Page {
                range,
                after: None,
                only_open: false,
                max_rows: 100_000,
            })
            .unwrap()
            .0
    }
}

pub fn engine_on(connection: Connection, size_limit: Option<u64>) -> Engine {
    let reopen = Box::new(|| panic!("the engine has given its connection up"));
    Engine::start(Some(Box::new(connection)), reopen, size_limit).unwrap()
}

impl Connection {
    fn now(&self) -> Now {
        let millis = self.clock.load(Ordering::SeqCst);
        Now {
            store: Timestamp::from_millis(millis),
            wall: millis,
        }
    }
}

impl Backend for Connection {
    fn risks(&mut self, limit: Option<u64>) -> Result<Vec<String>, Error> {
        self.inner.risks(limit)
    }

    fn read(&mut self, wanted: &[Wanted<'_>]) -> Result<(Vec<Option<Row>>, Now), Error> {
        Ok((self.form.read(&mut *self.inner, wanted)?, self.now()))
    }

    /// Real time must not matter.
    fn swap(&mut self, swaps: &[Swap<'_>], _within: Duration) -> Swapped {
        assert!(swaps.is_sorted_by(|one, next| one.key < next.key));
        (self.hook)(&mut || self.form.swap(&mut *self.inner, swaps, PATIENCE))
    }

    fn sweep(&mut self, now: Timestamp, max_rows: usize) -> Result<usize, Error> {
        self.inner
            .sweep(now, max_rows)
            .inspect(|rows| self.sweeps.lock().unwrap().push(*rows))
    }

    fn page(&mut self, page: &Page<'_>) -> Result<(Vec<Listed>, Now), Error> {
        Ok((self.inner.page(page)?.0, self.now()))
    }

    fn estimate_rows(&mut self) -> Result<u64, Error> {
        self.inner.estimate_rows()
    }

    fn fill(&mut self, limit: Option<u64>) -> Result<Fill, Error> {
        self.inner.fill(limit)
    }

    fn lack_of_room(&mut self, limit: Option<u64>) -> Result<Option<String>, Error> {
        self.inner.lack_of_room(limit)
    }
}
