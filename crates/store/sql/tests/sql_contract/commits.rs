//! What a batch answers when its commit is slow, fails, or loses to a rival.
//!
//! A batch is the operations that share one read and one commit. Each case runs on SQLite and
//! PostgreSQL.

use std::sync::mpsc;

use idempotency::store::redis::Operation;
use idempotency::store::{ClaimRef, Write};
use idempotency_sql_store::{Error, ErrorKind};
use testkit::PATIENCE;
use testkit::redis_store::fixture::{LEASE, claim, claim_ref, complete};

use crate::database::{Connection, Database, Swapped, engine_on};
use crate::filter::{command, reply, said, say, submit};

crate::in_each_form![
    a_commit_that_fails_frees_no_claim_and_grants_none,
    no_reply_precedes_its_commit,
    a_lost_swap_is_decided_again,
];

const OWN: u8 = 1;
const RIVAL: u8 = 2;

fn failure(kind: ErrorKind) -> Swapped {
    Err(Error {
        kind,
        message: String::new(),
        is_refused_login: false,
    })
}

fn release(key: u64, owner: u8) -> Operation {
    Operation::Write(claim_ref(key, owner), Write::Release)
}

fn first_words(replies: &[String]) -> Vec<&str> {
    replies
        .iter()
        .map(|reply| reply.split(' ').next().unwrap())
        .collect()
}

fn own(key: u64) -> ClaimRef {
    claim_ref(key, OWN)
}

/// A claim of this key by another owner.
fn rival(key: u64) -> Operation {
    claim(&claim_ref(key, RIVAL))
}

fn a_commit_that_fails_frees_no_claim_and_grants_none(database: &Database) {
    let mut sound = database.connect();

    // Key 1 is abandoned, 2 is completed, 3 and 4 are in flight, and 5 is new.
    say(&mut sound, &[claim(&own(1)), complete(&own(2), b"kept")]);
    database.advance(LEASE);
    say(&mut sound, &[claim(&own(3)), claim(&own(4))]);

    for kind in [ErrorKind::Unavailable, ErrorKind::Full, ErrorKind::Conflict] {
        let error = &*format!("{kind:?}");

        // A rival for a key with a record must get its state and no error. After an error,
        // `on_store_error: allow` would run the request again.
        let (operations, expected): (Vec<_>, Vec<_>) = [
            (rival(1), "in_flight"),
            (rival(2), "completed"),
            // A probe changes nothing, so a replay behind it needs no write.
            (Operation::Probe(own(2).key, own(2).owner), error),
            (rival(2), "completed"),
            (release(3, OWN), error),
            (rival(3), "in_flight"),
            (complete(&own(4), b"lost"), error),
            (rival(4), "in_flight"),
            (claim(&own(4)), error),
            (claim(&own(5)), error),
            (rival(5), error),
        ]
        .into_iter()
        .unzip();
        let mut failing = database.connect_with(move |_| failure(kind));
        assert_eq!(first_words(&say(&mut failing, &operations)), expected);
    }

    // The failed release and the failed result have changed nothing.
    assert_eq!(
        first_words(&say(&mut sound, &[rival(3), rival(4)])),
        ["in_flight"; 2]
    );

    assert_an_unconfirmed_commit_grants_no_claim(database, &mut sound);
}

/// Claims the new key 5 on a connection whose commits succeed, but report a failure.
fn assert_an_unconfirmed_commit_grants_no_claim(database: &Database, sound: &mut Connection) {
    let mut unconfirmed =
        database.connect_with(|commit| commit().and(failure(ErrorKind::Unavailable)));

    // The second claim finds the row of the first, and must still not be granted.
    for _ in 0..2 {
        assert_eq!(say(&mut unconfirmed, &[claim(&own(5))]), ["Unavailable"]);
    }
    assert_eq!(
        first_words(&say(sound, &[rival(5), claim(&own(5))])),
        ["in_flight", "claimed"]
    );
}

fn no_reply_precedes_its_commit(database: &Database) {
    // After each commit, the hook says that it has arrived, and waits at the gate.
    let ((arrive, arrived), (open, gate)) = (mpsc::channel(), mpsc::channel());
    let held = database.connect_with(move |commit| {
        let won = commit();
        arrive.send(()).unwrap();
        gate.recv_timeout(PATIENCE).unwrap();
        won
    });
    let engine = engine_on(held, None);

    // An engine begins with a commit that only probes the database. While the gate holds that one,
    // these operations gather into one batch.
    arrived.recv_timeout(PATIENCE).unwrap();
    let operations = [
        claim(&own(1)),
        rival(1),
        complete(&own(1), b"kept"),
        rival(1),
        release(2, OWN),
    ];
    let outcomes = operations.map(|operation| submit(&engine, &command(&operation)));

    // The gate lets the probe pass, and holds the batch's commit. Nothing is answered meanwhile.
    open.send(()).unwrap();
    arrived.recv_timeout(PATIENCE).unwrap();
    assert!(outcomes.iter().all(|outcome| outcome.try_recv().is_err()));

    open.send(()).unwrap();
    let replies = outcomes.map(|outcome| said(&reply(&outcome)));
    assert_eq!(
        first_words(&replies),
        ["claimed", "in_flight", "applied", "completed", "applied"]
    );
}

/// A swap writes a row only if nobody has changed it since it was read.
fn a_lost_swap_is_decided_again(database: &Database) {
    say(&mut database.connect(), &[claim(&own(2)), claim(&own(3))]);
    database.advance(LEASE);

    // Before the first commit, a rival claims key 1, takes over key 2, and key 3 is completed.
    let mut other = Some(database.connect());
    let mut overtaken = database.connect_with(move |commit| {
        if let Some(mut other) = other.take() {
            let first = [rival(1), rival(2), complete(&own(3), b"kept")];
            assert_eq!(
                say(&mut other, &first),
                ["claimed 1", "claimed 2", "applied"]
            );
        }
        commit()
    });

    let operations = [claim(&own(1)), release(2, OWN), rival(3), claim(&own(4))];
    assert_eq!(
        first_words(&say(&mut overtaken, &operations)),
        ["in_flight", "stale", "completed", "claimed"]
    );
}
