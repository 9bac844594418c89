//! Each form of PostgreSQL's statements has every safeguard, and both store the same rows.
//!
//! A write wins only if the row has the expected version, or is absent if `None` is expected. Reads
//! and writes have two forms: a statement for one row, and one for a batch. A [`Table`] begins with
//! the row "old" at version 1, and has no row "new".

use std::sync::mpsc::{self, Receiver, Sender};
use std::time::Duration;

use idempotency::clock::Timestamp;
use idempotency::store::ClaimRef;
use idempotency_sql_store::{Backend, ErrorKind, Key, Row, Swap, Wanted};
use testkit::redis_store::fixture::{LEASE, LIFE, claim, claim_ref};
use testkit::{PATIENCE, Postgres};

use crate::database::{Connection, Database, Swapped};
use crate::filter::say;
use crate::forms::Form;

const FORMS: [Form; 2] = [Form::OneRow, Form::Batch];
/// The key and the expected version of two writes that would succeed: an insert and an update.
const WRITES: [(&str, Option<i64>); 2] = [("new", None), ("old", Some(1))];
const ONLY_THE_OLD_ROW: &str = "TRUNCATE idempotency_v1.records;
    INSERT INTO idempotency_v1.records VALUES (rpad('old', 35)::bytea, 1, 10, 5, 'head', 'response')";

/// A key is a prefix and 32 bytes in hex. Here those are spaces (0x20), so that SQL can write the
/// key of a name of three letters as `rpad(name, 35)`.
fn key(name: &str) -> Key {
    Key::parse([name, &"20".repeat(32)].concat().as_bytes()).unwrap()
}

/// A table with one row, and a connection on the server's own clock.
struct Table {
    backend: Box<dyn Backend>,
    database: Database,
}

impl Table {
    fn new() -> Self {
        let database = Database::postgres();
        let backend = database.location.connect(PATIENCE).unwrap();
        let table = Self { backend, database };
        table.server().sql(ONLY_THE_OLD_ROW);
        table
    }

    fn server(&self) -> &Postgres {
        self.database.server.as_ref().unwrap()
    }

    /// Each row as `key|version|expires|open_since|head|response`.
    fn rows(&self) -> String {
        self.server().sql(
            "SET bytea_output = escape;
            SELECT btrim(key, ' '), version, expires, open_since, head, response FROM idempotency_v1.records ORDER BY key",
        )
    }

    /// Swaps in version 2 of the named row, if it has the expected version, with the deadline
    /// `within`.
    fn write(&mut self, form: Form, write: (&str, Option<i64>), within: Duration) -> Swapped {
        let (name, expected) = write;
        let swap = Swap {
            key: &key(name),
            expected,
            version: 2,
            expires: Timestamp::from_millis(20),
            open_since: None,
            head: b"written".to_vec(),
            response: None,
        };

        self.backend.read(&[]).unwrap();
        form.swap(&mut *self.backend, &[swap], within)
    }

    /// Asserts that an insert and an update fail in each form, and change nothing.
    fn assert_each_write_fails(&mut self, within: Duration, kind: ErrorKind, message: &str) {
        let before = self.rows();

        for form in FORMS {
            for write in WRITES {
                let error = self.write(form, write, within).unwrap_err();
                assert_eq!(error.kind, kind, "{form:?} {write:?}: {error}");
                assert!(
                    error.message.contains(message),
                    "{form:?} {write:?}: {error}"
                );
            }
        }

        assert_eq!(self.rows(), before);
    }
}

#[test]
fn a_write_that_ends_after_its_deadline_is_undone() {
    let mut table = Table::new();
    table.server().sql(
        "CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM pg_sleep(0.2); RETURN NEW; END $$;
        CREATE TRIGGER slow BEFORE INSERT OR UPDATE ON idempotency_v1.records FOR EACH ROW EXECUTE FUNCTION slow()",
    );

    // The trigger makes each write take 200 ms.
    let within = Duration::from_millis(150);
    table.assert_each_write_fails(within, ErrorKind::Conflict, "missed its deadline");
}

#[test]
fn a_write_gives_up_on_a_locked_row() {
    let mut table = Table::new();
    // Another transaction locks the rows of both writes.
    let _holder = table.server().hold(
        "INSERT INTO idempotency_v1.records VALUES (rpad('new', 35)::bytea, 1, 0, NULL, '', '');
        SELECT FROM idempotency_v1.records FOR UPDATE",
    );

    table.assert_each_write_fails(PATIENCE, ErrorKind::Conflict, "lock timeout");
}

#[test]
fn nothing_is_written_to_a_table_without_its_primary_key() {
    let mut table = Table::new();
    table
        .server()
        .sql("ALTER TABLE idempotency_v1.records DROP CONSTRAINT records_pkey");

    table.assert_each_write_fails(PATIENCE, ErrorKind::Unavailable, "has no primary key");
}

#[test]
fn a_write_loses_unless_the_row_has_the_expected_version() {
    let mut table = Table::new();
    let before = table.rows();

    for form in FORMS {
        // An insert of a row that exists, an update of another version, and an update of no row.
        for write in [("old", None), ("old", Some(7)), ("new", Some(1))] {
            let won = table.write(form, write, PATIENCE);
            assert_eq!(won, Ok(vec![false]), "{form:?} {write:?}");
        }
    }

    assert_eq!(table.rows(), before);
}

#[test]
fn each_commit_is_synchronous_and_can_warn_whatever_the_role_has_set() {
    let mut table = Table::new();
    // A trigger notes the settings under which each write runs.
    table.server().sql(
        "CREATE TABLE commits (is_batch boolean, synchronous_commit text, client_min_messages text);
        CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            INSERT INTO commits VALUES (current_query() LIKE '%unnest%', current_setting('synchronous_commit'),
                current_setting('client_min_messages'));
            RETURN NULL;
        END $$;
        CREATE TRIGGER note AFTER INSERT OR UPDATE ON idempotency_v1.records
            FOR EACH ROW WHEN (NEW.version = 2) EXECUTE FUNCTION note();
        ALTER ROLE postgres SET client_min_messages = error",
    );

    // The role's `synchronous_commit`, and the one that a commit must use: "on" at least.
    for (of_role, of_commit) in [
        ("off", "on"),
        ("local", "on"),
        ("remote_write", "on"),
        ("remote_apply", "remote_apply"),
    ] {
        table.server().sql(&format!(
            "ALTER ROLE postgres SET synchronous_commit = {of_role}; TRUNCATE commits"
        ));
        table.backend = table.database.location.connect(PATIENCE).unwrap();

        for form in FORMS {
            table.server().sql(ONLY_THE_OLD_ROW);
            for write in WRITES {
                assert_eq!(table.write(form, write, PATIENCE), Ok(vec![true]));
            }
        }

        // Each form has made two writes. The first column says whether it was the batch.
        let commits = "SELECT *, count(*) FROM commits GROUP BY 1, 2, 3 ORDER BY 1";
        assert_eq!(
            table.server().sql(commits),
            format!("f|{of_commit}|warning|2\nt|{of_commit}|warning|2"),
            "{of_role}"
        );
    }
}

/// A swap of the row "new", and what it must leave.
struct Step {
    expected_version: Option<i64>,
    version: i64,
    open_since: Option<u64>,
    response: Option<&'static [u8]>,
    /// The row afterwards, as [`Table::rows`] prints it.
    stored: &'static str,
    /// Bytes 1 to 3 of the stored response, counted from 0.
    piece: &'static str,
}

const STEPS: [Step; 4] = [
    Step {
        expected_version: None,
        version: 1,
        open_since: Some(5),
        response: None,
        stored: "new|1|20|5|head 1|",
        piece: "",
    },
    Step {
        expected_version: Some(1),
        version: 2,
        open_since: None,
        response: Some(b"abcde"),
        stored: "new|2|20||head 2|abcde",
        piece: "bcd",
    },
    // A swap without a response keeps the stored one.
    Step {
        expected_version: Some(2),
        version: 3,
        open_since: Some(6),
        response: None,
        stored: "new|3|20|6|head 3|abcde",
        piece: "bcd",
    },
    // An empty response replaces it.
    Step {
        expected_version: Some(3),
        version: 4,
        open_since: None,
        response: Some(b""),
        stored: "new|4|20||head 4|",
        piece: "",
    },
];

#[test]
fn both_forms_store_and_read_the_same_rows() {
    let mut table = Table::new();
    let key = &key("new");

    for form in FORMS {
        table.server().sql("TRUNCATE idempotency_v1.records");
        assert_eq!(
            form.read(&mut *table.backend, &[Wanted { key, bytes: 0..9 }]),
            Ok(vec![None])
        );

        for step in STEPS {
            let swap = Swap {
                key,
                expected: step.expected_version,
                version: step.version,
                expires: Timestamp::from_millis(20),
                open_since: step.open_since.map(Timestamp::from_millis),
                head: format!("head {}", step.version).into(),
                response: step.response,
            };
            let written = Row {
                version: swap.version,
                expires: swap.expires,
                head: swap.head.clone(),
                piece: step.piece.into(),
            };
            let won = form.swap(&mut *table.backend, &[swap], PATIENCE);
            assert_eq!(won, Ok(vec![true]), "{form:?}");
            assert_eq!(table.rows(), step.stored, "{form:?}");

            let read = form.read(&mut *table.backend, &[Wanted { key, bytes: 1..4 }]);
            assert_eq!(read, Ok(vec![Some(written)]), "{form:?}");
        }
    }
}

#[test]
fn a_read_beyond_the_end_of_a_response_is_empty() {
    let mut table = Table::new();
    let largest = usize::try_from(i32::MAX).unwrap();

    for form in FORMS {
        // The stored response has 8 bytes, and PostgreSQL takes offsets as 32-bit integers.
        for start in [8, largest - 1, largest, largest + 1] {
            let wanted = Wanted {
                key: &key("old"),
                bytes: start..usize::MAX,
            };
            let rows = form.read(&mut *table.backend, &[wanted]).unwrap();
            assert_eq!(rows[0].as_ref().unwrap().piece, b"", "{form:?} {start}");
        }
    }
}

/// Claims a key. Its first commit waits for that of the rival, so both have read the same row.
fn race(
    connection: &mut Connection,
    holder: &ClaimRef,
    arrive: Sender<()>,
    rival: Receiver<()>,
) -> String {
    let mut meeting = Some((arrive, rival));
    connection.hook = Box::new(move |commit| {
        if let Some((arrive, rival)) = meeting.take() {
            arrive.send(()).unwrap();
            rival.recv_timeout(PATIENCE).unwrap();
        }
        commit()
    });

    say(connection, &[claim(holder)]).remove(0)
}

#[test]
fn only_one_claim_is_granted_when_single_row_and_batch_statements_race() {
    let database = Database::postgres();
    let [mut one_row, mut batch] = FORMS.map(|form| {
        let mut connection = database.connect();
        connection.form = form;
        connection
    });

    // Each round has the winner's reply with its attempt, and the time that passes afterwards.
    let rounds = [
        // The keys are new.
        ("claimed 1", LEASE),
        // Their leases have ended, so the winner takes over.
        ("claimed 2", LIFE),
        // Their records have expired, so they count as new.
        ("claimed 1", LIFE),
    ];
    for (round, (granted, pause)) in (0..).zip(rounds) {
        for key in 0..100 {
            // Each claim has an owner of its own.
            let holders = [0, 1].map(|rival| claim_ref(key, 2 * round + rival));
            let (to_batch, from_one_row) = mpsc::channel();
            let (to_one_row, from_batch) = mpsc::channel();

            let mut words = std::thread::scope(|scope| {
                let first = scope.spawn(|| race(&mut one_row, &holders[0], to_batch, from_batch));
                let second = race(&mut batch, &holders[1], to_one_row, from_one_row);
                [first.join().unwrap(), second]
            });

            // Either may win, and "claimed" sorts first.
            words.sort();
            assert_eq!(words[0], granted);
            assert!(words[1].starts_with("in_flight"), "{words:?}");
        }

        database.advance(pause);
    }
}
