//! The script that adds entries to the ring of open records.
//!
//! The ring is one Redis hash that lists the records which need a decision, so that the record
//! commands need no scan. To note a record is to add its name. Entry `i` is in the field `i` modulo
//! `CAPACITY`, and `COUNT_FIELD` counts all entries so far.

use std::time::Duration;

use idempotency::store::redis::resp::encode_command;
use idempotency::store::redis::ring::{CAPACITY, COUNT_FIELD, MAX_NOTE_KEYS, RingAppend};
use testkit::RedisServer;
use testkit::redis_store::fixture::{LIFE, PREFIX, claim_ref};

const RING: &str = "idem:open";

/// Notes the records with these numbers, and asks that the ring lives for `life`. Returns the
/// script's result, `noted` or `not_noted`. The script runs as a user with only the rights that
/// version 0.1.0 documented, so it must not need more.
fn note(redis: &RedisServer, numbers: impl IntoIterator<Item = u64>, life: Duration) -> String {
    let user = "ACL SETUSER filter on nopass ~idem:* +eval +evalsha +time +hmget +hget +exists +hset +hdel +del +pexpire";
    redis.command(&user.split(' ').collect::<Vec<_>>());

    let keys = numbers.into_iter().map(|number| claim_ref(number, 1).key);
    let note = RingAppend {
        keys: keys.collect(),
        life,
    };
    let mut message = Vec::new();
    encode_command(&mut message, &["AUTH", "filter", "any"]);
    // The reply repeats this number, which no test here checks.
    let nonce = 7;
    encode_command(&mut message, &note.argv(PREFIX, nonce));

    let replies = String::from_utf8(redis.call(&message)).unwrap();
    replies.lines().last().unwrap().to_owned()
}

/// Returns what the ring has in this field.
fn entry(redis: &RedisServer, field: u64) -> String {
    redis.command(&["HGET", RING, &field.to_string()])
}

/// The hexadecimal name of the record with this number.
fn record_id(number: u64) -> String {
    claim_ref(number, 1).key.hex()
}

#[test]
fn entries_are_numbered_from_zero_and_wrap_around() {
    let redis = RedisServer::start();
    assert_eq!(note(&redis, [1, 2], LIFE), "noted");
    assert_eq!(redis.command(&["HGET", RING, COUNT_FIELD]), "2");
    assert_eq!(
        [0, 1].map(|field| entry(&redis, field)),
        [1, 2].map(record_id)
    );

    // The count is set to one less than a multiple of `CAPACITY`, so the next entry goes into the
    // last field. It is so large that Lua's default format would print it with an exponent.
    let count = (CAPACITY << 32) - 1;
    redis.command(&["HSET", RING, COUNT_FIELD, &count.to_string()]);
    let batch = MAX_NOTE_KEYS as u64;
    assert_eq!(note(&redis, 100..100 + batch, LIFE), "noted");
    assert_eq!(
        redis.command(&["HGET", RING, COUNT_FIELD]),
        (count + batch).to_string()
    );
    // The batch's first record is in the last field, and the others follow from field 0 on.
    assert_eq!(
        [CAPACITY - 1, 0, batch - 2].map(|field| entry(&redis, field)),
        [100, 101, 99 + batch].map(record_id)
    );
}

#[test]
fn the_life_of_the_ring_is_extended_and_never_shortened() {
    let redis = RedisServer::start();
    // Three notes follow each other. Each row has the life asked for, and the ring's life
    // afterwards.
    for (life, expected) in [(LIFE, LIFE), (LIFE / 10, LIFE), (LIFE * 2, LIFE * 2)] {
        assert_eq!(note(&redis, [1], life), "noted");
        let left = Duration::from_millis(redis.command(&["PTTL", RING]).parse().unwrap());
        // The tolerance of 1 % covers the real time that passes.
        assert!(expected.abs_diff(left) < LIFE / 100, "{life:?}: {left:?}");
    }
}

#[test]
fn another_type_and_a_full_redis_cause_no_error_and_no_change() {
    let redis = RedisServer::start();
    // The ring's name holds a string, which keeps its value and gets no expiry (-1).
    redis.command(&["SET", RING, "text"]);
    assert_eq!(note(&redis, [1], LIFE), "not_noted");
    assert_eq!(redis.command(&["GET", RING]), "text");
    assert_eq!(redis.command(&["PTTL", RING]), "-1");

    // Redis has no memory for a new ring.
    redis.command(&["DEL", RING]);
    redis.command(&["CONFIG", "SET", "maxmemory", "1"]);
    assert_eq!(note(&redis, [1], LIFE), "not_noted");
    assert_eq!(redis.command(&["DBSIZE"]), "0");
}
