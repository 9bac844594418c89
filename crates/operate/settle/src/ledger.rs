//! Reads and completes single records, over a connection that it renews after a failure.

use idempotency::record::encryption::Encryption;
use idempotency_records::answer::Answer;
use idempotency_records::audit::{self, WriteAudit};
use idempotency_records::change::{Change, Signature};
use idempotency_records::clock;
use idempotency_records::pace::Pace;
use idempotency_records::record::Found;
use idempotency_records::store::{Records, Store};
use idempotency_records::{Error, ErrorKind};

use crate::query::subject;
use crate::warnings::Warnings;

const SIGNATURE: Signature<'static> = Signature {
    by: "settle",
    note: "the service has answered outcome=complete",
};

/// The worker's access to single records in the store.
pub struct Ledger {
    pub store: Store,
    pub pace: Pace,
    audit: WriteAudit,
    connection: Option<Box<dyn Records>>,
}

impl Ledger {
    pub fn new(store: Store, audit: WriteAudit) -> Self {
        Self {
            store,
            pace: Pace::default(),
            audit,
            connection: None,
        }
    }

    /// Reads a record, and charges the time to the server's pace. If a reused connection fails, it
    /// tries once more with a new one.
    pub fn read(&mut self, key: &str) -> Result<Option<Found>, Error> {
        // The server may be well, and have closed an idle connection.
        let is_reused = self.connection.is_some();
        let mut read = || self.with_connection(|records| records.read_with_load(key));
        let (found, load) = match read() {
            Err(_) if is_reused => read()?,
            first => first?,
        };

        if let Some((server, busy)) = load {
            self.pace.charge(&server, busy, clock::now());
        }
        Ok(found)
    }

    /// Stores the answer if the record is still the one that was `asked` about, and writes an audit
    /// line if the change was or may have been made.
    pub fn complete(
        &mut self,
        asked: &Found,
        answer: &Answer,
        protection: &Encryption,
        warnings: &Warnings,
    ) -> Result<(), Error> {
        // Reading first also replaces a dead connection. A write into one would need an audit line,
        // since nobody could tell whether it was made.
        if !self.is_unchanged(asked)? {
            return Err(Error::changed(
                "the record is no longer the one that was asked about",
            ));
        }

        let change = Change::Resolve {
            answer,
            protection,
            replaces: false,
        };
        let applied = self.with_connection(|records| records.apply(asked, &change, SIGNATURE));

        let may_be_made = match applied.as_ref().map_err(|error| error.kind) {
            Ok(_) | Err(ErrorKind::Store) => true,
            // A script can be stopped after its first write.
            Err(ErrorKind::Denied) => !matches!(self.is_unchanged(asked), Ok(true)),
            Err(ErrorKind::Invalid | ErrorKind::Refused | ErrorKind::Changed) => false,
        };
        if may_be_made {
            let confirmed = applied.as_ref().ok().copied();
            let line = audit::line(&self.store, &change, asked, SIGNATURE, confirmed);
            if let Err(error) = (self.audit)(&line) {
                warnings.warn(&format!(
                    "the audit line could not be written ({error}): {line}"
                ));
            }
        }

        applied.map(drop)
    }

    /// Reads the record again, and returns whether it is still the one that was `asked` about.
    fn is_unchanged(&mut self, asked: &Found) -> Result<bool, Error> {
        let present = self.read(&asked.name)?;
        Ok(present.is_some_and(|present| subject(&present) == subject(asked)))
    }

    /// Runs `work` with the connection, which is opened if needed and dropped after any error.
    fn with_connection<T>(
        &mut self,
        work: impl FnOnce(&mut dyn Records) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut records = match self.connection.take() {
            Some(records) => records,
            None => self.store.open()?,
        };
        let result = work(&mut *records);
        self.connection = result.is_ok().then_some(records);
        result
    }
}
