//! `inspect` finds a record by its key in Redis or by a request's values, and shows it.
//!
//! The fixtures have a lease of a minute and expire after an hour. Each byte of their owner and
//! fingerprint is 1.

use std::time::Duration;

use idempotency::config::RecordFormat;
use idempotency::store::ClaimReply;
use idempotency::store::redis::Fault;
use serde_json::{Value, json};
use testkit::cli::{Config, run};
use testkit::exit;

use testkit::record::{LEASE, claim_for, claim_ref, name};
use testkit::{PATIENCE, RedisServer, wait_until};

fn inspect(redis: &RedisServer, key: &str) -> Value {
    run(&[
        "inspect",
        "--json",
        "--redis",
        &redis.url(),
        "--redis-key",
        key,
    ])
    .expect(0, key)
    .json()
}

#[test]
fn each_state_is_shown_as_it_is() {
    for redis in RedisServer::in_each_format() {
        assert_in_flight_is_shown(&redis);
        assert_abandoned_is_shown(&redis);
        assert_failed_is_shown(&redis);
        assert_completed_is_shown(&redis);
        assert_absent_is_shown(&redis);
    }
}

fn assert_in_flight_is_shown(redis: &RedisServer) {
    let in_flight = inspect(redis, &redis.in_flight(1));
    assert_eq!(
        (&in_flight["state"], &in_flight["attempt"]),
        (&json!("in_flight"), &json!(1))
    );
    // A hash is shown as format 1, and a compact record as format 2.
    let format = if redis.format == RecordFormat::Hash {
        "1"
    } else {
        "2"
    };
    assert_eq!(
        (&in_flight["format"], &in_flight["fingerprint_version"]),
        (&json!(format), &json!("1"))
    );
    assert_eq!(
        (&in_flight["owner"], &in_flight["fingerprint"]),
        (&json!("01".repeat(16)), &json!("01".repeat(32)))
    );

    // The lease has up to a minute left, and the record nearly its hour.
    let lease_ms = in_flight["lease_remaining_ms"].as_i64().unwrap();
    assert!((1..=60_000).contains(&lease_ms), "{lease_ms}");
    let life_ms = in_flight["expires_in_ms"].as_i64().unwrap();
    assert!((3_500_000..=3_600_000).contains(&life_ms), "{life_ms}");
}

fn assert_abandoned_is_shown(redis: &RedisServer) {
    let abandoned = inspect(redis, &redis.abandoned(2));
    assert_eq!(abandoned["state"], json!("abandoned"));
    assert!(
        abandoned["lease_remaining_ms"].as_i64().unwrap() < 0,
        "{abandoned}"
    );
}

fn assert_failed_is_shown(redis: &RedisServer) {
    let failed = inspect(redis, &redis.failed(3));
    assert_eq!(
        (&failed["state"], &failed["reason"]),
        (&json!("failed"), &json!("status"))
    );
    assert_eq!(failed["lease_remaining_ms"], Value::Null);
}

/// `redis.completed` stores a 201 with these two headers.
fn assert_completed_is_shown(redis: &RedisServer) {
    let completed = inspect(redis, &redis.completed(4, b"paid"));
    assert_eq!(completed["state"], json!("completed"));
    let lines = json!([
        ["content-type", "application/json"],
        ["location", "/payments/pay-1"]
    ]);
    let response = json!({"format": 1, "status": 201, "headers": lines, "tombstone": false, "body_bytes": 4,
        "kept_for_an_origin": false});
    assert_eq!(completed["response"], response);
}

fn assert_absent_is_shown(redis: &RedisServer) {
    let absent = run(&[
        "inspect",
        "--json",
        "--redis",
        &redis.url(),
        "--redis-key",
        "idem:none",
    ]);
    assert_eq!(
        absent.expect(exit::FINDINGS, "").json(),
        json!({"redis_key": "idem:none", "state": "absent"})
    );
}

#[test]
fn a_body_is_shown_only_where_it_is_asked_for() {
    for redis in RedisServer::in_each_format() {
        let text = redis.completed(1, b"card 4111");
        let bytes = redis.completed(2, b"\xff\x00");

        let show = |key: &str, more: &[&str]| {
            let url = redis.url();
            let arguments = [&["inspect", "--redis", &url, "--redis-key", key], more].concat();
            run(&arguments).expect(0, "")
        };

        for more in [&[][..], &["--json"]] {
            assert!(!show(&text, more).out.contains("4111"));
        }

        show(&text, &["--show-body"]).expect(0, "card 4111");
        assert_eq!(
            show(&text, &["--show-body", "--json"]).json()["response"]["body"],
            json!("card 4111")
        );
        assert_eq!(
            show(&bytes, &["--show-body", "--json"]).json()["response"]["body_hex"],
            json!("ff00")
        );
        // Untrusted control characters never reach the terminal.
        assert!(!show(&bytes, &["--show-body"]).out.contains('\0'));
    }
}

#[test]
fn inspect_and_a_claim_agree_on_which_records_are_unreadable() {
    let redis = RedisServer::start();

    // Each command damages a failed record, whose key takes the place of KEY.
    let damages: [&[&str]; 12] = [
        &["HSET", "KEY", "v", "2"],
        &["HDEL", "KEY", "v"],
        &["HDEL", "KEY", "owner"],
        &["HDEL", "KEY", "attempt"],
        &["HDEL", "KEY", "created"],
        &["HDEL", "KEY", "reason"],
        &["HDEL", "KEY", "fingerprint"],
        &["HSET", "KEY", "fingerprint_version", "9"],
        &["HSET", "KEY", "fingerprint", "EF"],
        &["HSET", "KEY", "state", "resolved"],
        &["HSET", "KEY", "state", "completed"],
        &["HSET", "KEY", "reason", "haunted"],
    ];

    for (number, argv) in damages.into_iter().enumerate() {
        let number = number as u64;
        let key = redis.failed(number);
        let argv: Vec<&str> = argv
            .iter()
            .map(|word| if *word == "KEY" { key.as_str() } else { *word })
            .collect();
        redis.command(&argv);

        assert_eq!(
            redis.claim(&claim_for(&claim_ref(number, 2), LEASE)),
            Err(Fault::Unreadable),
            "{argv:?}"
        );
        assert_eq!(
            inspect(&redis, &key)["state"],
            json!("unreadable"),
            "{argv:?}"
        );
    }

    assert_a_foreign_string_is_unreadable(&redis);
    assert_an_undamaged_record_is_readable(&redis);
}

/// The record's number, 99, only has to differ from those of the damaged records.
fn assert_a_foreign_string_is_unreadable(redis: &RedisServer) {
    let text = name(&claim_ref(99, 1));
    redis.command(&["SET", &text, "1"]);
    assert_eq!(
        redis.claim(&claim_for(&claim_ref(99, 2), LEASE)),
        Err(Fault::Unreadable)
    );
    assert_eq!(inspect(redis, &text)["state"], json!("unreadable"));
}

/// This shows that only the damage makes the other records unreadable.
fn assert_an_undamaged_record_is_readable(redis: &RedisServer) {
    let sound = redis.failed(98);
    assert!(matches!(
        redis.claim(&claim_for(&claim_ref(98, 2), LEASE)),
        Ok(ClaimReply::Failed { .. })
    ));
    assert_eq!(inspect(redis, &sound)["state"], json!("failed"));
}

/// The key in Redis under which the command looks for a request's record. No record is there.
fn place(redis: &RedisServer, config: &Config, more: &[&str]) -> String {
    let (url, file) = (redis.url(), config.file());
    let arguments = [
        &["inspect", "--json", "--redis", &url, "--config", &file],
        more,
    ]
    .concat();
    run(&arguments).expect(exit::FINDINGS, "absent").json()["redis_key"]
        .as_str()
        .unwrap()
        .to_owned()
}

/// Each spelling of a request leads to the same key in Redis, and each other request to another.
#[test]
fn rule_scope_and_key_determine_the_redis_key() {
    let redis = RedisServer::start();
    let plain = Config::payments(json!({}));
    let alice = place(
        &redis,
        &plain,
        &["--scope", "x-account-id=alice", "--key", "order-1"],
    );
    assert!(
        alice.starts_with("idem:") && alice.len() == "idem:".len() + 64,
        "{alice}"
    );

    #[rustfmt::skip]
    let same = [
        // Quoted and bare keys are equal, and header names are case-insensitive.
        &["--rule", "payments", "--scope", "X-Account-Id=alice", "--key", "\"order-1\""][..],
        &["--scope-file", &format!("x-account-id={}", plain.put("alice", b"alice\n")), "--key", "order-1"],
    ];
    for arguments in same {
        assert_eq!(place(&redis, &plain, arguments), alice);
    }

    // Another caller, key, namespace or mode gives another place.
    let mut places = vec![alice];
    let mut add_place =
        |config: &Config, arguments: &[&str]| places.push(place(&redis, config, arguments));
    add_place(&plain, &["--scope", "x-account-id=bob", "--key", "order-1"]);
    add_place(
        &plain,
        &["--scope", "x-account-id=alice", "--key", "order-2"],
    );
    let account = ["--scope", "x-account-id=alice", "--key", "order-1"];
    add_place(&Config::payments(json!({"namespace": "orders"})), &account);
    add_place(&Config::payments(json!({"mode": "shadow"})), &account);

    // This scope has a part of each kind. Each JSON type of the JWT claim `sub` gives another
    // place.
    let several = Config::payments(json!({"scope": [
        {"jwt_claim": "sub", "metadata_key": "payload"}, {"peer_certificate": "uri_san"},
        {"property": ["request", "host"]}, {"constant": "tenant"}, {"authorization": true}]}));
    let rest = [
        "--scope",
        "uri_san=spiffe://a",
        "--scope",
        "request.host=b",
        "--scope",
        "authorization=Bearer c",
    ];
    for sub in ["sub=7", "sub:number=7", "sub:integer=7", "sub:boolean=true"] {
        add_place(
            &several,
            &[&["--key", "order-1", "--scope", sub], &rest[..]].concat(),
        );
    }

    // A shared scope gives another place too.
    add_place(
        &Config::payments(json!({"scope": "shared"})),
        &["--key", "order-1"],
    );

    // No two of these places are the same.
    let count = places.len();
    places.sort();
    places.dedup();
    assert_eq!(places.len(), count);
}

#[test]
fn a_mistake_is_named_without_what_was_typed() {
    let redis = RedisServer::start();
    let config = Config::payments(json!({"key": {"max_length": 20}}));
    // No message may repeat "s3cret", which stands for a key or a credential.
    let refuse = |more: &[&str], says: &str| {
        let (url, file) = (redis.url(), config.file());
        let ended = run(&[&["inspect", "--redis", &url, "--config", &file], more].concat())
            .expect(exit::USAGE, says);
        assert!(!ended.err.contains("s3cret"), "{ended:?}");
    };

    refuse(&["--key", "a"], "x-account-id=VALUE (header x-account-id)");
    refuse(
        &["--key", "a", "--scope", "account=s3cret"],
        "x-account-id=VALUE (header x-account-id)",
    );
    refuse(
        &["--key", "a", "--scope", "x-account-id=s3cret s3cret"],
        "a space at byte 6",
    );
    refuse(
        &["--key", "s3cret,s3cret", "--scope", "x-account-id=alice"],
        "a list of keys",
    );
    refuse(
        &[
            "--key",
            "s3cret-s3cret-s3cret-s3cret",
            "--scope",
            "x-account-id=alice",
        ],
        "longer than 20",
    );
    refuse(
        &[
            "--key",
            "a",
            "--scope",
            "x-account-id=a",
            "--rule",
            "orders",
        ],
        "no rule of this name; its rules are payments",
    );
    refuse(&["--redis-key", "other:1"], "key_prefix \"idem:\"");

    assert_the_embedded_store_is_refused(&redis);
    assert_an_unknown_field_is_named(&redis);
}

fn assert_the_embedded_store_is_refused(redis: &RedisServer) {
    let embedded = testkit::files::project("envoy/embedded.yaml")
        .display()
        .to_string();
    run(&[
        "inspect",
        "--redis",
        &redis.url(),
        "--config",
        &embedded,
        "--key",
        "a",
    ])
    .expect(exit::USAGE, "in the memory of the Envoy process");
}

fn assert_an_unknown_field_is_named(redis: &RedisServer) {
    let wrong =
        Config::whole(json!({"store": {"redis": {"cluster": "c"}}, "rules": [], "rulez": []}));
    run(&[
        "inspect",
        "--redis",
        &redis.url(),
        "--config",
        &wrong.file(),
        "--key",
        "a",
    ])
    .expect(exit::USAGE, "rulez");
}

#[test]
fn a_record_that_never_expires_says_so() {
    for redis in RedisServer::in_each_format() {
        let key = redis.completed(1, b"");
        redis.command(&["PERSIST", &key]);

        assert_eq!(inspect(&redis, &key)["expires_in_ms"], Value::Null);
        let ended =
            run(&["inspect", "--redis", &redis.url(), "--redis-key", &key]).expect(0, "never");
        assert!(ended.out.contains("201, a body of 0 bytes"), "{ended:?}");

        // Control: with an expiry, the record disappears.
        let shortly = Duration::from_millis(1);
        redis.command(&["PEXPIRE", &key, &shortly.as_millis().to_string()]);
        wait_until(PATIENCE, "it is gone", || {
            (redis.command(&["EXISTS", &key]) == "0").then_some(())
        });
        run(&["inspect", "--redis", &redis.url(), "--redis-key", &key])
            .expect(exit::FINDINGS, "no record");
    }
}

/// A large response is written in parts after its record is completed, until `response_until`.
#[test]
fn a_response_that_is_on_its_way_is_named_and_its_parts_are_not_shown() {
    let redis = RedisServer::start();
    let (key, url) = (redis.completed(1, b""), redis.url());
    let show = || {
        run(&[
            "inspect",
            "--show-body",
            "--redis",
            &url,
            "--redis-key",
            &key,
        ])
        .expect(0, "")
        .out
    };

    // The response is expected for ten minutes, and its first part has arrived.
    let until = inspect(&redis, &key)["created_ms"].as_u64().unwrap() + 600_000;
    redis.command(&[
        "HSET",
        &key,
        "response_until",
        &until.to_string(),
        "part:0",
        "card 4111",
    ]);

    let (pending, text) = (inspect(&redis, &key), show());
    assert_eq!(pending["state"], "completed");
    assert!(
        (1..=600_000).contains(&pending["response_pending_ms"].as_u64().unwrap()),
        "{pending}"
    );
    assert!(text.contains("201, still on its way"), "{text}");
    assert!(
        !format!("{pending}{text}").contains("card 4111"),
        "{pending}{text}"
    );

    // Once that time has passed, the response is no longer expected.
    redis.command(&["HSET", &key, "response_until", "1"]);
    assert_eq!(inspect(&redis, &key)["response_pending_ms"], Value::Null);
    assert!(!show().contains("on its way"));
}
