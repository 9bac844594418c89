//! Damaged commands and damaged rows cause no panic, and harm no other call of their batch.
//!
//! A command consists of `EVALSHA`, a script's digest, the number of keys, the key, and the
//! arguments. Each test runs on SQLite and on PostgreSQL.

use std::cell::RefCell;

use idempotency::clock::Timestamp;
use idempotency::record::Reason;
use idempotency::record::row::Head;
use idempotency::store::Write;
use idempotency::store::redis::{Operation, SCRIPTS};
use idempotency_sql_store::{Backend, Batches, Key, Swap};
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::TestRunner;
use testkit::PATIENCE;
use testkit::redis_store::fixture::{LEASE, LIFE, claim, claim_ref, complete, name};

use crate::database::Database;
use crate::filter::{Words, batch, call, command, say};

crate::on_both![
    a_damaged_command_is_refused_or_answered,
    a_row_that_cannot_be_read_is_never_absent_and_stays,
];

fn runner(cases: u32) -> TestRunner {
    TestRunner::new(ProptestConfig {
        failure_persistence: None,
        ..ProptestConfig::with_cases(cases)
    })
}

/// One operation of each kind, all on the same key.
fn operations() -> [Operation; 6] {
    let holder = claim_ref(1, 1);
    [
        claim(&holder),
        complete(&holder, b"6"),
        Operation::Write(
            holder,
            Write::Renew {
                lock_ttl: LEASE,
                record_ttl: LIFE,
            },
        ),
        Operation::Write(
            holder,
            Write::Fail {
                reason: Reason::Status(500),
                failed_ttl: LIFE,
                error: None,
            },
        ),
        Operation::Write(holder, Write::Release),
        Operation::Probe(holder.key, holder.owner),
    ]
}

/// Valid commands: each operation, and the steps by which a response is stored or read in parts.
fn commands() -> Vec<Words> {
    let whole = operations().map(|operation| command(&operation));
    // Makes a step from the words of an operation, another script and further arguments.
    let continued = |begun: &[Vec<u8>], digest: &str, rest: [&str; 3]| {
        let mut words = [begun, &rest.map(Vec::from)].concat();
        words[1] = digest.into();
        words
    };
    let [claiming, completing, _, _, releasing, _] = &whole;
    let steps = [
        continued(claiming, SCRIPTS.claim.sha1, ["2", "3000", "1"]),
        [&claiming[..], &["2", "3000", "1", "-", "{}"].map(Vec::from)].concat(),
        continued(completing, SCRIPTS.upload.sha1, ["outcome", "5000", "ran"]),
        continued(completing, SCRIPTS.upload.sha1, ["part", "0", "abc"]),
        continued(completing, SCRIPTS.upload.sha1, ["part", "3", "def"]),
        continued(releasing, SCRIPTS.download.sha1, ["6", "2", "3"]),
    ];
    [&whole[..], &steps].concat()
}

/// A valid command in which up to two words are replaced or removed.
fn any_command() -> impl Strategy<Value = Words> {
    let numbers = [
        0,
        1,
        255,
        1 << 25,
        u32::MAX.into(),
        1 << 62,
        i64::MAX.cast_unsigned(),
        u64::MAX,
    ];
    let mut long_key = vec![0; 4_000];
    fastrand::Rng::with_seed(1).fill(&mut long_key);
    long_key.extend(name(&claim_ref(1, 1)).bytes());

    // `None` removes the word.
    let word = prop_oneof![
        4 => select(numbers.to_vec()).prop_map(|number| Some(number.to_string().into_bytes())),
        2 => prop::collection::vec(any::<u8>(), 0..70).prop_map(Some),
        1 => select(vec![None, Some(b"-1".to_vec()), Some(vec![b'a'; 70_000]), Some(long_key)]),
    ];

    (
        select(commands()),
        prop::collection::vec((any::<Index>(), word), 0..3),
    )
        .prop_map(|(mut words, damage)| {
            for (place, word) in damage {
                // The first three words stay, since they only name the script.
                let at = 3 + place.index(words.len() - 3);
                words.splice(at..=at, word);
            }
            words
        })
}

fn a_damaged_command_is_refused_or_answered(database: &Database) {
    assert!(commands().iter().all(|words| call(words).is_some()));

    let state = RefCell::new((Batches::default(), database.connect()));
    let outcome = runner(300).run(
        &prop::collection::vec(any_command(), 1..30),
        |mut commands| {
            let (batches, connection) = &mut *state.borrow_mut();
            // A command is either refused by the decoder, or must get a reply without an error.
            commands.retain(|words| call(words).is_some());
            for reply in batch(batches, connection, &commands) {
                prop_assert_eq!(reply.err(), None);
            }
            // Each case leaves the table empty for the next.
            connection
                .sweep(Timestamp::from_millis(u64::MAX), 100)
                .unwrap();
            Ok(())
        },
    );
    outcome.unwrap_or_else(|error| panic!("{:.600}", error.to_string()));
}

fn a_row_that_cannot_be_read_is_never_absent_and_stays(database: &Database) {
    let mut connection = database.connect();
    let key = Key::parse(name(&claim_ref(1, 1)).as_bytes()).unwrap();
    say(&mut connection, &[claim(&claim_ref(1, 1))]);
    let row = database.rows().remove(0);

    // No head that is cut short can be decoded.
    assert!(
        (0..row.head.len()).all(|length| Head::decode(&row.head[..length], row.expires).is_none())
    );

    // The head with one byte replaced, or appended.
    let with = |at: usize, byte| {
        [
            &row.head[..at],
            &[byte],
            row.head.get(at + 1..).unwrap_or_default(),
        ]
        .concat()
    };

    // An empty head, another format (byte 0), an unknown state (byte 70), and a byte too many.
    for head in [
        Vec::new(),
        with(0, 2),
        with(70, b'x'),
        with(row.head.len(), 0),
    ] {
        // The damaged head replaces the row's.
        let wanted = [idempotency_sql_store::Wanted {
            key: &key,
            bytes: 0..0,
        }];
        let expected = connection
            .read(&wanted)
            .unwrap()
            .0
            .remove(0)
            .map(|row| row.version);
        let (expires, version) = (row.expires, fastrand::i64(..));
        let swap = Swap {
            key: &key,
            expected,
            version,
            expires,
            open_since: None,
            head,
            response: None,
        };
        assert_eq!(connection.swap(&[swap], PATIENCE), Ok(vec![true]));

        // All six operations fail, and none changes the row.
        assert_eq!(say(&mut connection, &operations()), ["unreadable"; 6]);
        assert_eq!(
            connection.read(&wanted).unwrap().0[0]
                .as_ref()
                .unwrap()
                .version,
            version
        );
    }
}
