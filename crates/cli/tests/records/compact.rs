//! What is particular to compact records: compressed responses, reading only heads, rights, and
//! foreign strings.
//!
//! A compact record is one Redis string instead of a hash. Its head is the part before the
//! response.

use idempotency::config::RecordFormat;
use idempotency::record::compression::compress;
use idempotency::store::Write;
use idempotency::store::redis::compact::{HEAD_BYTES, MAX_NOTE_BYTES};
use serde_json::json;
use testkit::RedisServer;
use testkit::cli::{Cli, Config, Ended, run};
use testkit::exit;
use testkit::record::{LIFE, claim_ref, name, response};

fn redis() -> RedisServer {
    RedisServer::start().writing(RecordFormat::Compact)
}

/// Runs the command on this Redis.
fn on(redis: &RedisServer, arguments: &[&str]) -> Ended {
    run(&[arguments, &["--redis", &redis.url()]].concat())
}

/// Completes record `number` with exactly these bytes as its stored response, and returns its key.
fn complete_with(redis: &RedisServer, number: u64, stored: &[u8]) -> String {
    let key = redis.in_flight(number);
    let write = Write::Complete {
        response: stored.into(),
        record_ttl: LIFE,
    };
    redis.write(&claim_ref(number, 1), write).unwrap();
    key
}

#[test]
fn a_compressed_response_is_shown_inflated() {
    let (redis, body) = (redis(), "paid ".repeat(600));
    let compressed = compress(response(body.as_bytes()));
    assert!(compressed.len() < body.len());

    let whole = complete_with(&redis, 1, &compressed);
    let cut = complete_with(&redis, 2, &compressed[..compressed.len() - 4]);

    assert_shown_inflated(&redis, &whole, &body);

    // A response whose last bytes are missing is shown as an error.
    let shown = on(&redis, &["inspect", &cut, "--json"])
        .expect(0, "")
        .json();
    assert!(shown["response"]["error"].is_string(), "{shown}");
}

/// `body` has 600 times the 5 bytes of "paid ".
fn assert_shown_inflated(redis: &RedisServer, whole: &str, body: &str) {
    let shown = on(redis, &["inspect", whole, "--json", "--show-body"])
        .expect(0, "")
        .json();
    let expected = json!({"format": 1, "status": 200, "headers": [], "tombstone": false, "body_bytes": 3000,
        "kept_for_an_origin": false, "body": body});
    assert_eq!(shown["response"], expected);
    on(redis, &["inspect", whole, "--show-body"])
        .expect(0, "a body of 3000 bytes")
        .expect(0, body);
}

#[test]
fn a_listing_reads_only_heads_in_one_more_round_trip() {
    let mut redis = redis();
    for number in 0..10 {
        redis.completed(number, &[b'x'; 200_000]);
    }
    redis.format = RecordFormat::Hash;
    redis.failed(10);

    redis.command(&["CONFIG", "RESETSTAT"]);
    on(&redis, &["list", "--state", "completed"]).expect(0, "10 of 11 records");

    // Redis has sent the ten heads and a little more, but none of the 2 MB of responses.
    let stats = redis.command(&["INFO", "stats", "commandstats"]);
    let sent = stats
        .lines()
        .find_map(|line| line.strip_prefix("total_net_output_bytes:"))
        .unwrap();
    assert!(
        sent.parse::<usize>().unwrap() < 10 * HEAD_BYTES + 10_000,
        "{sent}"
    );

    // Each round trip sends TIME twice. There are three: one finds the keys, one reads hashes, and
    // one reads compact records.
    assert!(
        stats.contains("cmdstat_time:calls=6,") && !stats.contains("cmdstat_eval"),
        "{stats}"
    );
}

#[test]
fn a_listing_has_all_that_an_operator_wrote() {
    let (redis, config) = (redis(), Config::payments(json!({})));
    let (key, file) = (redis.failed(1), config.file());
    let resolve = [
        "resolve", &key, "--yes", "--config", &file, "--status", "201", "--data", "paid",
    ];
    // The name and the note share the limit, so "ann" just fits, and "anne" doesn't.
    let note = "n".repeat(MAX_NOTE_BYTES - "ann".len());

    on(
        &redis,
        &[&resolve[..], &["--by", "anne", "--note", &note]].concat(),
    )
    .expect(exit::USAGE, "--by and --note");

    on(
        &redis,
        &[&resolve[..], &["--by", "ann", "--note", &note]].concat(),
    )
    .expect(0, "Resolved");
    assert_eq!(redis.command(&["TYPE", &key]), "string");

    // The listing reads only the head, and still has the whole note.
    let resolved = on(&redis, &["list", "--json"]).json()["resolved"].take();
    assert_eq!(
        [&resolved["from"], &resolved["by"], &resolved["note"]],
        ["failed status", "ann", &note]
    );
    assert_eq!(
        on(&redis, &["inspect", &key, "--json"]).json()["resolved"],
        resolved
    );
}

#[test]
fn a_missing_right_is_named_and_hashes_need_none_of_the_new_ones() {
    let (mut redis, config) = (redis(), Config::payments(json!({})));
    let compact = redis.failed(1);
    redis.format = RecordFormat::Hash;
    let hash = redis.failed(2);

    let grant = |rights: &str| {
        redis.command(
            &["ACL", "SETUSER", "operator"]
                .into_iter()
                .chain(rights.split(' '))
                .collect::<Vec<_>>(),
        )
    };
    let (url, file) = (redis.url(), config.file());
    let operate = |arguments: &[&str]| {
        Cli::new(&[arguments, &["--redis", &url, "--redis-user", "operator"]].concat())
            .env("REDIS_PASSWORD", "pass")
            .run()
    };
    let resolve = |key: &str| {
        operate(&[
            "resolve", key, "--yes", "--config", &file, "--status", "201",
        ])
    };

    // These rights are enough for hashes.
    grant(
        "on >pass ~idem:* +hmget +hexists +pttl +time +scan +dbsize +eval +hset +hdel +del +exists +pexpire",
    );
    let before = redis.record(&compact);

    assert_eq!(
        operate(&["list", "--json", "--state", "failed"])
            .expect(0, "+getrange")
            .json()["redis_key"],
        hash
    );
    operate(&["inspect", &compact])
        .expect(0, "unreadable")
        .expect(0, "+getrange");
    operate(&["forget", &compact, "--yes"]).expect(exit::REFUSED, "+getrange");
    resolve(&hash).expect(0, "Resolved");

    // A compact record needs three more, and each error names the next.
    grant("+getrange");
    operate(&["inspect", &compact]).expect(0, "failed (status 500)");
    resolve(&compact).expect(exit::UNREACHABLE, "+strlen");
    grant("+strlen");
    resolve(&compact).expect(exit::UNREACHABLE, "+set");
    assert_eq!(redis.record(&compact), before);

    grant("+set");
    resolve(&compact).expect(0, "Resolved");
    operate(&["forget", &compact, "--yes"]).expect(0, "Removed");
}

#[test]
fn a_foreign_value_is_unreadable_and_stays() {
    let redis = redis();
    let keys = [1, 2, 3].map(|number| name(&claim_ref(number, 1)));

    let [text, empty_text, list] = &keys;
    for (command, key, value) in [
        ("SET", text, "theirs"),
        ("SET", empty_text, ""),
        ("RPUSH", list, "theirs"),
    ] {
        redis.command(&[command, key, value]);
        assert_eq!(
            on(&redis, &["inspect", key, "--json"]).json()["state"],
            "unreadable"
        );
        on(&redis, &["forget", key, "--yes", "--force"]).expect(exit::REFUSED, "unreadable");
    }
    on(&redis, &["list", "--state", "unreadable"]).expect(0, "3 of 3 records");
}
