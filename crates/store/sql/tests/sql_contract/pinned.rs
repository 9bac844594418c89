//! The databases that earlier releases wrote can still be opened. `released/VERSION/` has a dump of
//! each database: never edit one.
//!
//! `RECORD_DATABASES=1` writes the dumps of [`NEWEST`], unless it is released.

use std::path::PathBuf;
use std::rc::Rc;

use idempotency::record::row::{Head, Request, Resolution, Shown};
use idempotency::record::{Provenance, Reason};
use idempotency::store::redis::{Operation, SCRIPTS};
use idempotency::store::{Claim, ClaimRef, Write};
use idempotency_sql_store::{Batches, Key, POSTGRES_SCHEMA, Purpose, SQLITE_SCHEMA, execute};
use testkit::redis_store::fixture::{LEASE, LIFE, claim, claim_ref, complete, name};
use testkit::{PATIENCE, Postgres, wait_until};

use crate::database::{Connection, Database, START};
use crate::filter::{batch, command, say};

const VERSIONS: [&str; 1] = ["0.4.0"];
const NEWEST: &str = VERSIONS[VERSIONS.len() - 1];
const LABELS: &str = r#"{"key":"k-1","caller":"alice"}"#;
const ERROR: &str = r#""bad gateway""#;

crate::on_both![the_dump_of_each_release_opens_and_today_stores_the_same,];

/// Stores a record of each state under the keys 1 to 6.
fn store_each_state(database: &Database) {
    let (mut connection, own) = (database.connect(), |key| claim_ref(key, 1));
    let provenance = Rc::new(Provenance {
        rule: "payments".into(),
        trace: "4bf92f35".into(),
        request: "r-1".into(),
        labels: String::new(),
    });
    let claims = [1, 2, 3, 4, 5, 6].map(|key| {
        let Operation::Claim(claim) = claim(&own(key)) else {
            panic!()
        };
        Operation::Claim(Claim {
            provenance: Rc::clone(&provenance),
            ..claim
        })
    });
    for claim in &claims {
        let mut words = command(claim);
        // A claim may end in further arguments, of which the last has its labels.
        words.extend(["1000", "0", "0", "-", LABELS].map(Vec::from));
        batch(&mut Batches::default(), &mut connection, &[words]);
    }

    // Key 1 stays in flight, 2 is completed, 3 and 5 fail, and 6 is released.
    let fail = |key| {
        Operation::Write(
            own(key),
            Write::Fail {
                reason: Reason::Status(502),
                failed_ttl: LIFE,
                error: Some(ERROR.into()),
            },
        )
    };
    let release = Operation::Write(own(6), Write::Release);
    say(
        &mut connection,
        &[complete(&own(2), b"kept"), fail(3), fail(5), release],
    );

    announce_a_response(&mut connection, &claim_ref(4, 1));

    // A person resolves key 5.
    let resolve = Request::Resolve {
        shown: Shown {
            state: "failed",
            owner: own(5).owner,
            attempt: 1,
            any_lease: false,
        },
        owner: claim_ref(5, 9).owner,
        life: LIFE,
        response: b"resolved".into(),
        resolution: Resolution {
            at: 0,
            from: "failed".into(),
            by: "ada".into(),
            note: "paid".into(),
        },
    };
    execute(
        &mut connection,
        Key::parse(name(&own(5)).as_bytes()).unwrap(),
        resolve,
    )
    .unwrap();
}

/// Announces a response of 100,000 bytes that is to be uploaded in parts, and sends none of them.
fn announce_a_response(connection: &mut Connection, holder: &ClaimRef) {
    let mut outcome = command(&complete(holder, b"100000"));
    // The second word is the script's digest: this turns the completion into an upload.
    outcome[1] = SCRIPTS.upload.sha1.into();
    outcome.extend(["outcome", "5000", "tombstone"].map(Vec::from));
    batch(&mut Batches::default(), connection, &[outcome]);
}

/// Asserts that the records of [`store_each_state`] are there, and what a retry of each gets.
fn assert_each_state(database: &Database) {
    let heads: Vec<_> = database
        .rows()
        .iter()
        .filter_map(|row| Head::decode(&row.head, row.expires))
        .collect();
    // The released key 6 has no row.
    assert_eq!(heads.len(), 5);
    for Head {
        provenance:
            Provenance {
                rule,
                trace,
                request,
                ..
            },
        claimed_at,
        ..
    } in &heads
    {
        assert_eq!(
            (&**rule, &**trace, &**request, *claimed_at),
            ("payments", "4bf92f35", "r-1", START)
        );
    }

    // Only the records in flight or failed, 1 and 3, still have their labels.
    let labels: Vec<_> = heads
        .iter()
        .map(|head| (&*head.provenance.labels, &*head.error))
        .collect();
    assert_eq!(
        labels,
        [(LABELS, ""), ("", ""), (LABELS, ERROR), ("", ""), ("", "")]
    );

    // The last row is that of the resolved key 5.
    let Resolution { at, from, by, note } = heads[4].resolution.as_ref().unwrap();
    assert_eq!(
        (*at, &**from, &**by, &**note),
        (START, "failed", "ada", "paid")
    );

    assert_what_retries_get(database);
}

/// Another owner claims each key. In the replies, "F" stands for the fingerprint, and the number
/// after "claimed" is the attempt.
fn assert_what_retries_get(database: &Database) {
    let retry = |keys: &[u64]| {
        let claims: Vec<_> = keys.iter().map(|key| claim(&claim_ref(*key, 2))).collect();
        say(&mut database.connect(), &claims)
            .join(", ")
            .replace(&"01".repeat(12), "F")
    };
    assert_eq!(
        retry(&[1, 2, 3, 4, 5, 6]),
        "in_flight F 0 60000, completed F kept, failed F status 502 r-1, in_flight F 0 60000 0, completed F resolved, claimed 1"
    );

    // After the lease, key 1 is taken over, and the response of key 4 is given up.
    database.advance(LEASE);
    assert_eq!(retry(&[1, 4]), "claimed 2, completed F tombstone");

    // At the end of their life, the keys count as new.
    database.advance(LIFE - LEASE);
    assert_eq!(retry(&[2, 3, 4, 5]), ["claimed 1"; 4].join(", "));
}

/// Returns SQL that makes the schema and the rows. A database without a server is SQLite.
fn dump(database: &Database) -> String {
    let Some(server) = &database.server else {
        return dump_file(database);
    };
    let rows = |table| {
        let insert = format!("INSERT INTO {table} SELECT (%L::{table}).*;");
        server.sql(&format!(
            "SELECT format('{insert}', one) FROM {table} AS one ORDER BY 1"
        )) + "\n"
    };
    format!("{POSTGRES_SCHEMA}\n{}", rows("idempotency_v1.records"))
}

fn dump_file(database: &Database) -> String {
    let file = rusqlite::Connection::open(database.file()).unwrap();
    let texts = |query: &str| {
        let mut query = file.prepare(query).unwrap();
        query
            .query_map([], |row| row.get(0))
            .unwrap()
            .collect::<Result<Vec<String>, _>>()
            .unwrap()
    };

    let mut dump = format!("PRAGMA journal_mode = WAL;\n{SQLITE_SCHEMA}\n");
    for table in texts("SELECT name FROM sqlite_schema WHERE type = 'table'") {
        let columns = texts(&format!(
            "SELECT 'quote(' || name || ')' FROM pragma_table_info('{table}')"
        ));
        for row in texts(&format!(
            "SELECT concat_ws(', ', {}) FROM {table}",
            columns.join(", ")
        )) {
            dump += &format!("INSERT INTO {table} VALUES ({row});\n");
        }
    }
    dump
}

fn restore(dump: &str, is_postgres: bool) -> Database {
    let database = Database::without_tables(is_postgres.then(Postgres::start));
    match &database.server {
        Some(server) => drop(server.sql(dump)),
        None => rusqlite::Connection::open(database.file())
            .unwrap()
            .execute_batch(dump)
            .unwrap(),
    }
    database
}

fn the_dump_of_each_release_opens_and_today_stores_the_same(today: &Database) {
    let is_postgres = today.server.is_some();
    let (file, schema) = if is_postgres {
        ("postgres.sql", POSTGRES_SCHEMA)
    } else {
        ("sqlite.sql", SQLITE_SCHEMA)
    };
    let path = |version| -> PathBuf {
        [
            env!("CARGO_MANIFEST_DIR"),
            "tests/sql_contract/released",
            version,
            file,
        ]
        .iter()
        .collect()
    };

    store_each_state(today);
    if std::env::var_os("RECORD_DATABASES").is_some() {
        let pin = testkit::files::project(format!("crates/cli/tests/released/{NEWEST}"));
        assert!(
            !pin.exists(),
            "{NEWEST} is released: add the next version to VERSIONS"
        );
        std::fs::write(path(NEWEST), dump(today)).unwrap();
    }

    let rows = |database: &Database| {
        database
            .rows()
            .into_iter()
            .map(|row| (row.key, row.expires, row.head))
            .collect::<Vec<_>>()
    };
    for version in VERSIONS {
        let dump = std::fs::read_to_string(path(version)).unwrap();
        let legacy = restore(&dump, is_postgres);
        if version == NEWEST {
            let is_pinned = dump.contains(schema) && rows(today) == rows(&legacy);
            assert!(
                is_pinned,
                "the format has changed: see \"Versions\" in docs/dev/store-protocol.md"
            );
        }

        // Today's code reads the dump, and can serve it and write to it.
        assert_each_state(&legacy);
        let opened = legacy.location.serve(Purpose::Run, None).unwrap();
        assert!(!opened.is_new);
        wait_until(PATIENCE, "a write", || {
            opened.engine.has_written().then_some(())
        });
    }
}
