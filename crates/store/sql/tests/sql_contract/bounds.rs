//! The rows, the file and the engine's memory have bounds.

use std::ops::Range;

use idempotency::store::Write;
use idempotency::store::redis::{Operation, SCRIPTS};
use idempotency_sql_store::{Backend, Batches, Engine, ErrorKind, Outcome};
use testkit::redis_store::fixture::{LEASE, LIFE, claim, claim_ref, complete};
use testkit::{PATIENCE, wait_until};

use crate::database::Database;
use crate::filter::{Words, batch, command, replies, said, say, submit};

crate::on_both![
    expired_rows_go_in_small_batches_and_the_others_stay,
    at_its_limit_a_store_refuses_only_new_keys_until_records_expire,
];

/// Stores a completed record for each key, with a response of this many bytes.
fn fill(backend: &mut dyn Backend, keys: Range<u64>, bytes: usize) {
    // The multiplication scatters the keys, as the hashes in real keys do.
    let holders: Vec<_> = keys
        .map(|key| claim_ref(key.wrapping_mul(0x9e37_79b9_7f4a_7c15), 1))
        .collect();
    let claimed = say(backend, &holders.iter().map(claim).collect::<Vec<_>>());
    assert!(claimed.iter().all(|reply| reply == "claimed 1"));
    let completed = say(
        backend,
        &holders
            .iter()
            .map(|it| complete(it, &vec![7; bytes]))
            .collect::<Vec<_>>(),
    );
    assert!(completed.iter().all(|reply| reply == "applied"));
}

fn ask(engine: &Engine, operation: &Operation) -> String {
    said(&replies(engine, &[command(operation)])[0])
}

fn expired_rows_go_in_small_batches_and_the_others_stay(database: &Database) {
    // Of 1,000 expired keys, ten are used again, beside 20 new ones.
    fill(&mut database.connect(), 0..1_000, 10);
    database.advance(LIFE);
    fill(&mut database.connect(), 990..1_020, 10);
    let _engine = database.engine(None);
    wait_until(PATIENCE, "the sweep", || {
        (database.rows().len() <= 30).then_some(())
    });
    assert_eq!(database.rows().len(), 30);

    // A sweep deletes at most 256 rows, so the 990 expired rows need at least three full sweeps.
    let sweeps = database.sweeps.lock().unwrap();
    assert!(
        sweeps.iter().sum::<usize>() >= 3 * 256 && sweeps.iter().all(|rows| *rows <= 256),
        "{sweeps:?}"
    );
}

fn at_its_limit_a_store_refuses_only_new_keys_until_records_expire(database: &Database) {
    let (running, ended) = (claim_ref(1, 1), claim_ref(2, 1));
    let new = command(&claim(&claim_ref(3, 1)));
    say(
        &mut database.connect(),
        &[claim(&running), complete(&ended, b"kept")],
    );

    // A megabyte of responses is twice the limit.
    fill(&mut database.connect(), 10..1_010, 1_000);
    let engine = database.engine(Some(500_000));
    assert_eq!(submit(&engine, &new).recv(), Ok(Outcome::Full));
    assert_eq!(
        engine.trouble().map(|error| error.kind),
        Some(ErrorKind::Full)
    );

    // Known keys are still replayed, claimed again, renewed and completed.
    assert!(ask(&engine, &claim(&claim_ref(2, 2))).ends_with(" kept"));
    assert_eq!(ask(&engine, &claim(&running)), "claimed 1");
    let renew = Operation::Write(
        running,
        Write::Renew {
            lock_ttl: LEASE,
            record_ttl: LIFE,
        },
    );
    assert_eq!(
        [renew, complete(&running, b"result")].map(|write| ask(&engine, &write)),
        ["applied"; 2]
    );
    assert!(ask(&engine, &claim(&claim_ref(1, 2))).ends_with(" result"));

    database.advance(LIFE);
    wait_until(PATIENCE, "room", || {
        engine.trouble().is_none().then_some(())
    });
    assert_eq!(said(&replies(&engine, &[new])[0]), "claimed 1");
}

#[test]
fn the_size_of_a_file_levels_off_under_steady_load() {
    let (database, mut sizes) = (Database::sqlite(), Vec::new());

    // A record lives for six rounds, so the file has its full size by round 8, and then grows by
    // less than a tenth.
    for round in 0..24 {
        let mut connection = database.connect();
        fill(
            &mut connection,
            round * 200..(round + 1) * 200,
            [200, 700, 6_000][round as usize % 3],
        );
        database.advance(LIFE / 6);
        while connection.sweep(database.now(), 256).unwrap() > 0 {}
        // That moves the log into the file.
        drop(connection);
        sizes.push(database.file().metadata().unwrap().len());
    }

    // A full file holds the responses of six rounds: 2 × 200 × (200 + 700 + 6,000) bytes, or 2.8
    // MB.
    let (full, last) = (sizes[8], sizes[23]);
    assert!(full > 2_000_000 && last < full * 11 / 10, "{sizes:?}");
}

/// One command of the upload of a response of `total` bytes, which is too large for one command.
///
/// The first step is `["outcome", MILLISECONDS, TOMBSTONE]`. Retries get the tombstone, a record
/// without the body, if the upload isn't finished in that time. Each later step is
/// `["part", OFFSET, BYTES]`. The reply `received N` counts the bytes so far.
fn upload(key: u64, total: usize, step: [&str; 3]) -> Words {
    let mut words = command(&complete(&claim_ref(key, 1), total.to_string().as_bytes()));
    // The second word of a command is the digest of its script.
    words[1] = SCRIPTS.upload.sha1.into();
    words.extend(step.map(Vec::from));
    words
}

#[test]
fn unfinished_uploads_take_bounded_memory_until_no_retry_waits_for_them() {
    const TOTAL: usize = 32 << 20;
    let database = Database::sqlite();
    let engine = database.engine(None);

    // Begins an upload, and says whether there is room for its parts. All uploads share 128 MiB,
    // which is room for four.
    let begin = |key| {
        assert_eq!(
            said(&replies(&engine, &[upload(key, TOTAL, ["outcome", "60000", "ran"])])[0]),
            "received 0"
        );
        submit(&engine, &upload(key, TOTAL, ["part", "0", "abc"]))
            .recv()
            .unwrap()
            != Outcome::Full
    };
    assert_eq!([1, 2, 3, 4, 5].map(begin), [true, true, true, true, false]);
    assert!(
        ask(&engine, &claim(&claim_ref(5, 2))).starts_with("in_flight"),
        "the upload without room must keep its key in flight"
    );

    // Completing key 1 ends its upload, and makes room for one more.
    assert_eq!(
        ask(&engine, &complete(&claim_ref(1, 1), b"small")),
        "applied"
    );
    assert_eq!([6, 7].map(begin), [true, false]);

    // After a lease, the unfinished uploads are dropped, and a retry gets the tombstone `ran`.
    database.advance(LEASE);
    wait_until(PATIENCE, "room for parts", || begin(8).then_some(()));
    assert!(ask(&engine, &claim(&claim_ref(2, 2))).ends_with(" ran"));
}

#[test]
fn a_new_upload_has_none_of_the_parts_of_an_earlier_one() {
    let database = Database::sqlite();
    let (mut connection, mut batches) = (database.connect(), Batches::default());

    // Takes these steps for a response of six bytes, and returns the last reply.
    let mut steps = |steps: &[[&str; 3]]| {
        let commands: Vec<_> = steps.iter().map(|step| upload(1, 6, *step)).collect();
        said(
            batch(&mut batches, &mut connection, &commands)
                .pop()
                .unwrap()
                .unwrap()
                .as_slice(),
        )
    };
    assert_eq!(
        steps(&[["outcome", "1", ""], ["part", "0", "old"]]),
        "received 3"
    );
    database.advance(LIFE);
    assert_eq!(
        steps(&[
            ["outcome", "1", ""],
            ["part", "0", "new"],
            ["part", "3", "est"]
        ]),
        "applied"
    );
    assert!(say(&mut connection, &[claim(&claim_ref(1, 2))])[0].ends_with(" newest"));
}
