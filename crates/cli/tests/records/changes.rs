//! `forget` and `resolve`: what they change, what they refuse, and what the filter then finds.

use std::os::unix::process::CommandExt as _;
use std::time::Duration;

use idempotency::record::codec::StoredResponse;
use idempotency::store::{ClaimReply, Write, WriteReply};
use serde_json::{Value, json};
use testkit::cli::{Cli, Config, Ended, run};
use testkit::exit;

use testkit::RedisServer;
use testkit::record::{LEASE, LIFE, claim_for, claim_ref, completion, failure};

/// Claims record `number` as a retry by the owner 2 would, and expects it to run as a new request.
#[track_caller]
fn assert_a_retry_runs_as_new(redis: &RedisServer, number: u64) {
    let again = redis.claim(&claim_for(&claim_ref(number, 2), LEASE));
    assert_eq!(again, Ok(ClaimReply::Claimed { attempt: 1 }));
}

fn forget(redis: &RedisServer, key: &str, more: &[&str]) -> Ended {
    let url = redis.url();
    run(&[&["forget", "--redis", &url, "--redis-key", key], more].concat())
}

#[test]
fn a_forgotten_record_leaves_no_trace() {
    for redis in RedisServer::in_each_format() {
        for (number, key) in [redis.failed(0), redis.abandoned(1), redis.completed(2, b"")]
            .iter()
            .enumerate()
        {
            let done = forget(&redis, key, &["--yes", "--json"])
                .expect(0, "")
                .json();
            assert_eq!(
                (&done["done"], &done["was"]["redis_key"]),
                (&json!("forgotten"), &json!(key))
            );

            assert_a_retry_runs_as_new(&redis, number as u64);
        }

        forget(&redis, "idem:none", &["--yes"]).expect(exit::FINDINGS, "no record");
    }
}

#[test]
fn nothing_is_changed_unless_somebody_confirms() {
    let redis = RedisServer::start();
    let key = redis.failed(1);
    let before = redis.record(&key);
    let config = Config::payments(json!({}));
    let (url, file) = (redis.url(), config.file());

    // Without a terminal, not even a "yes" on standard input confirms.
    forget(&redis, &key, &[]).expect(exit::UNCONFIRMED, "--yes");
    let resolve = [
        "resolve",
        "--redis",
        &url,
        "--config",
        &file,
        "--redis-key",
        &key,
    ];
    run(&[&resolve[..], &["--release"]].concat()).expect(exit::UNCONFIRMED, "--yes");
    Cli::new(&[&resolve[..], &["--status", "201"]].concat())
        .input(b"yes\n")
        .run()
        .expect(exit::UNCONFIRMED, "--yes");

    // On a terminal, only the whole word does.
    for answer in ["no", "y", ""] {
        let asking = Cli::new(&["forget", "--redis", &url, "--redis-key", &key]).ask();
        asking
            .answer(answer)
            .expect(exit::UNCONFIRMED, "not confirmed");
    }
    assert_eq!(redis.record(&key), before);

    Cli::new(&["forget", "--redis", &url, "--redis-key", &key])
        .ask()
        .answer("yes")
        .expect(0, "Removed");
    assert_eq!(redis.record(&key), "");
}

/// Starts the command in a new session, which has no controlling terminal to prompt on.
fn without_terminal(command: &mut std::process::Command) {
    // SAFETY: setsid is async-signal-safe.
    unsafe {
        command.pre_exec(|| {
            if libc::setsid() < 0 {
                Err(std::io::Error::last_os_error())
            } else {
                Ok(())
            }
        });
    }
}

#[test]
fn several_records_are_changed_after_one_confirmation() {
    for redis in RedisServer::in_each_format() {
        let url = redis.url();
        let made = [redis.failed(1), redis.failed(2), redis.in_flight(3)];
        let listed = run(&["list", "--json", "--redis", &url]).expect(0, "").out;

        // With "-", the records come from standard input, here as `list --json` prints them.
        let resolve = [
            "resolve",
            "--release",
            "--redis",
            &url,
            "--redis-key",
            "-",
            "--note",
            "ticket 7",
        ];

        // Nobody can be asked, so it needs `--yes`, unless it is a dry run.
        Cli::new(&resolve)
            .input(listed.as_bytes())
            .with(without_terminal)
            .run()
            .expect(exit::UNCONFIRMED, "--yes");

        let dry = [&resolve[..], &["--dry-run"]].concat();
        Cli::new(&dry)
            .input(listed.as_bytes())
            .with(without_terminal)
            .run()
            .expect(0, "nothing was changed");
        assert!(made.iter().all(|key| !redis.record(key).is_empty()));

        // The two failed records are released, and the one in flight is left.
        let done = Cli::new(&[&resolve[..], &["--yes", "--json"]].concat())
            .input(listed.as_bytes())
            .run();
        let done = done
            .expect(exit::REFUSED, "2 of 3 records changed")
            .expect(exit::REFUSED, "the request may still be running");

        let actions_and_notes: Vec<_> = done
            .lines()
            .iter()
            .map(|line| (line["done"].clone(), line["note"].clone()))
            .collect();
        assert_eq!(
            actions_and_notes,
            vec![(json!("released"), json!("ticket 7")); 2]
        );
        assert_eq!(
            made.map(|key| redis.record(&key).is_empty()),
            [true, true, false]
        );
    }
}

#[test]
fn a_record_with_a_live_lease_is_left_alone() {
    for redis in RedisServer::in_each_format() {
        let key = redis.in_flight(1);
        let before = redis.record(&key);
        let config = Config::payments(json!({}));
        let (url, file) = (redis.url(), config.file());

        forget(&redis, &key, &["--yes"]).expect(exit::REFUSED, "--force");
        let resolve = [
            "resolve",
            "--yes",
            "--redis",
            &url,
            "--config",
            &file,
            "--redis-key",
            &key,
        ];
        for how in [&["--release"][..], &["--status", "201"]] {
            run(&[&resolve[..], how].concat())
                .expect(exit::REFUSED, "the request may still be running");
        }
        assert_eq!(redis.record(&key), before);

        forget(&redis, &key, &["--yes", "--force"]).expect(0, "Removed");
        assert_eq!(redis.record(&key), "");
    }
}

#[test]
fn an_unreadable_record_is_left_alone() {
    let redis = RedisServer::start();
    let key = redis.failed(1);
    // The field `v` is the format's version, and a hash has only version 1.
    redis.command(&["HSET", &key, "v", "2"]);
    let before = redis.record(&key);
    forget(&redis, &key, &["--yes", "--force"]).expect(exit::REFUSED, "unreadable");
    let url = redis.url();
    release_at(&url, &key).expect(exit::REFUSED, "unreadable");
    assert_eq!(redis.record(&key), before);
}

fn release_at(url: &str, key: &str) -> Ended {
    run(&[
        "resolve",
        "--release",
        "--yes",
        "--redis",
        url,
        "--redis-key",
        key,
    ])
}

/// Resolves the record with a JSON body of 14 bytes, under the rule `payments` with the settings of
/// `patch`. `more` must have the status.
fn resolve(redis: &RedisServer, key: &str, patch: Value, more: &[&str]) -> Ended {
    let config = Config::payments(patch);
    let (url, file) = (redis.url(), config.file());
    let body = config.put("body", b"{\"id\":\"pay-1\"}");
    let arguments = [
        "resolve",
        "--yes",
        "--redis",
        &url,
        "--config",
        &file,
        "--redis-key",
        key,
        "--body",
        &body,
    ];
    run(&[&arguments[..], more].concat())
}

#[test]
fn the_filter_replays_a_resolved_record() {
    for redis in RedisServer::in_each_format() {
        let (failed, abandoned) = (redis.failed(0), redis.abandoned(1));
        for (number, key, former_state) in
            [(0, &failed, "failed status"), (1, &abandoned, "abandoned")]
        {
            let lines = [
                "--header",
                "Content-Type: application/json",
                "--header",
                "location: /payments/pay-1",
            ];
            let who = ["--by", "ann", "--note", "ticket 7"];
            let more = [&["--status", "201"], &lines[..], &["--json"], &who].concat();

            let done = resolve(&redis, key, json!({"record_ttl": "2h"}), &more)
                .expect(0, "")
                .json();
            assert_eq!(
                (&done["done"], &done["body_bytes"]),
                (&json!("resolved"), &json!(14))
            );

            assert_a_retry_gets_the_operators_response(&redis, number);
            assert_lives_two_hours_without_lease_or_reason(&redis, key);
            assert_inspect_shows_operator_note_and_former_state(&redis, key, former_state);

            // A record can be resolved only once.
            resolve(&redis, key, json!({}), &["--status", "201"])
                .expect(exit::REFUSED, "nothing to resolve");
        }
    }
}

/// Claims the record as a retry by the owner 2 would.
fn assert_a_retry_gets_the_operators_response(redis: &RedisServer, number: u64) {
    let claimed = redis.claim(&claim_for(&claim_ref(number, 2), LEASE));
    let Ok(ClaimReply::Completed {
        fingerprint,
        response,
    }) = claimed
    else {
        panic!("{claimed:?}")
    };
    // The record keeps the first request's fingerprint, so another request is still a mismatch.
    assert_eq!(fingerprint, claim_ref(number, 1).fingerprint);

    let response = StoredResponse::decode(&response).unwrap();
    assert_eq!(
        (response.status, response.body, response.origin),
        (201, Some(&b"{\"id\":\"pay-1\"}"[..]), None)
    );
    let lines: [(&[u8], &[u8]); 2] = [
        (b"content-type", b"application/json"),
        (b"location", b"/payments/pay-1"),
    ];
    assert_eq!(response.headers, lines);
}

fn assert_lives_two_hours_without_lease_or_reason(redis: &RedisServer, key: &str) {
    // Two hours are 7,200,000 ms. The test may have used 100 seconds of them.
    let left: u64 = redis.command(&["PTTL", key]).parse().unwrap();
    assert!((7_100_000..=7_200_000).contains(&left), "{left}");
    assert_eq!(
        ["lease_until", "reason"].map(|name| redis.field(key, name)),
        ["", ""]
    );
}

fn assert_inspect_shows_operator_note_and_former_state(
    redis: &RedisServer,
    key: &str,
    former_state: &str,
) {
    let shown = run(&["inspect", "--redis", &redis.url(), "--redis-key", key])
        .expect(0, "by ann; it was: ");
    let shown = shown.expect(0, "ticket 7");
    assert!(redis.record(key).contains("ticket 7"));
    assert!(shown.out.contains(former_state), "{shown:?}");
}

/// A suspended Envoy resumes after an operator has resolved its record.
#[test]
fn writes_by_the_old_owner_are_stale_after_resolve() {
    for redis in RedisServer::in_each_format() {
        let key = redis.abandoned(1);
        resolve(&redis, &key, json!({}), &["--status", "201"]).expect(0, "Resolved");
        let before = redis.record(&key);

        let renewal = Write::Renew {
            lock_ttl: LEASE,
            record_ttl: LIFE,
        };
        for write in [completion(b"late"), failure(), renewal, Write::Release] {
            assert_eq!(redis.write(&claim_ref(1, 1), write), Ok(WriteReply::Stale));
        }
        assert_eq!(redis.record(&key), before);
    }
}

#[test]
fn a_released_record_lets_the_retry_run() {
    for redis in RedisServer::in_each_format() {
        let url = redis.url();
        for (number, key) in [redis.failed(0), redis.abandoned(1)].iter().enumerate() {
            let done = run(&[
                "resolve",
                "--release",
                "--yes",
                "--json",
                "--redis",
                &url,
                "--redis-key",
                key,
            ]);
            assert_eq!(done.expect(0, "").json()["done"], json!("released"));
            assert_a_retry_runs_as_new(&redis, number as u64);
        }

        // A completed record can't be released.
        let key = redis.completed(2, b"");
        release_at(&url, &key).expect(exit::REFUSED, "the service's own response");
    }
}

#[test]
fn an_answer_that_the_filter_would_not_keep_is_refused() {
    let redis = RedisServer::start();
    let key = redis.failed(1);
    let before = redis.record(&key);

    assert_invalid_responses_are_refused(&redis, &key);
    assert_missing_flags_are_named(&redis, &key);
    assert_eq!(redis.record(&key), before);
}

fn assert_invalid_responses_are_refused(redis: &RedisServer, key: &str) {
    let refuse = |patch: Value, more: &[&str], code: i32, says: &str| {
        resolve(redis, key, patch, more).expect(code, says);
    };

    // The rule would not replay these statuses.
    for status in ["100", "429", "500", "503", "600"] {
        refuse(
            json!({}),
            &["--status", status],
            exit::USAGE,
            "replay_statuses",
        );
    }
    // The body of 14 bytes fits neither a 204 nor a limit of 13.
    refuse(json!({}), &["--status", "204"], exit::USAGE, "has none");
    refuse(
        json!({"max_response_body_bytes": 13}),
        &["--status", "201"],
        exit::USAGE,
        "max_response_body_bytes",
    );
    refuse(
        json!({"mode": "shadow"}),
        &["--status", "201"],
        exit::REFUSED,
        "shadow",
    );

    // Malformed header lines.
    for line in ["no colon", ": x", "a b: x", "x: a\nb"] {
        refuse(
            json!({}),
            &["--status", "201", "--header", line],
            exit::USAGE,
            "name: value",
        );
    }
}

/// A response needs the rule's configuration, and `resolve` needs a status or `--release`.
fn assert_missing_flags_are_named(redis: &RedisServer, key: &str) {
    let url = redis.url();
    run(&[
        "resolve",
        "--yes",
        "--redis",
        &url,
        "--redis-key",
        key,
        "--status",
        "201",
    ])
    .expect(exit::USAGE, "--config");
    run(&["resolve", "--yes", "--redis", &url, "--redis-key", key]).expect(exit::USAGE, "--status");
}

#[test]
fn lines_that_the_filter_does_not_keep_are_left_out_and_named() {
    let redis = RedisServer::start();
    let key = redis.failed(1);
    let lines = [
        "Date: now",
        "connection: x-hop",
        "x-hop: 1",
        "set-cookie: a=b",
        "access-control-allow-origin: *",
        "x-secret: s",
        "etag: \"1\"",
        "etag: \"2\"",
    ];
    let mut more = vec!["--status", "201", "--json"];
    for line in &lines {
        more.extend(["--header", line]);
    }

    let done = resolve(
        &redis,
        &key,
        json!({"drop_response_headers": ["x-secret"]}),
        &more,
    )
    .expect(0, "");

    let left_out = [
        "date",
        "connection",
        "x-hop",
        "set-cookie",
        "access-control-allow-origin",
        "x-secret",
    ];

    let shown = run(&[
        "inspect",
        "--json",
        "--redis",
        &redis.url(),
        "--redis-key",
        &key,
    ])
    .json();
    // The content type is added, because the body is JSON.
    assert_eq!(
        shown["response"]["headers"],
        json!([
            ["etag", "\"1\""],
            ["etag", "\"2\""],
            ["content-type", "application/json"]
        ])
    );
    assert!(
        left_out
            .iter()
            .all(|name| done.err.contains(&format!("{name}: not kept"))),
        "{done:?}"
    );
}

#[test]
fn a_body_comes_from_standard_input_too() {
    for redis in RedisServer::in_each_format() {
        let key = redis.failed(1);
        let config = Config::payments(json!({}));
        let (url, file) = (redis.url(), config.file());
        let arguments = [
            "resolve",
            "--redis",
            &url,
            "--config",
            &file,
            "--redis-key",
            &key,
            "--status",
            "200",
            "--body",
            "-",
        ];

        // Standard input has the body, so it can't also confirm.
        Cli::new(&arguments)
            .input(b"paid")
            .run()
            .expect(exit::USAGE, "--yes");
        Cli::new(&[&arguments[..], &["--yes"]].concat())
            .input(b"\x00paid\xff")
            .run()
            .expect(0, "Resolved");

        let Ok(ClaimReply::Completed { response, .. }) =
            redis.claim(&claim_for(&claim_ref(1, 2), Duration::from_secs(1)))
        else {
            panic!("not completed")
        };
        assert_eq!(
            StoredResponse::decode(&response).unwrap().body,
            Some(&b"\x00paid\xff"[..])
        );
    }
}

#[test]
fn a_resolved_record_keeps_nothing_of_a_pending_response() {
    let (redis, config) = (RedisServer::start(), Config::payments(json!({})));
    let key = redis.abandoned(1);
    // The first three fields belong to a large response that is still being written in parts.
    // The last two record that the lease was extended after an outage of Redis.
    let fields = [
        "response_until",
        "part:0",
        "part:17",
        "grace_lease",
        "grace_until",
    ];
    for field in fields {
        redis.command(&["HSET", &key, field, "1"]);
    }

    let (url, file) = (redis.url(), config.file());
    run(&[
        "resolve",
        "--redis",
        &url,
        "--config",
        &file,
        "--redis-key",
        &key,
        "--status",
        "201",
        "--yes",
    ])
    .expect(0, "Resolved");

    let left = redis.command(&["HKEYS", &key]);
    assert!(
        left.contains("resolved_at") && !fields.iter().any(|field| left.contains(field)),
        "{left}"
    );
}

/// A failed record that names this rule, and the `instance` of its 424.
fn failed_under(redis: &RedisServer, number: u64, rule: &str) -> (String, String) {
    let key = redis.failed(number);
    redis.set_fields(&key, &[("rule", rule)]);
    let instance = format!(
        "urn:envoy-idempotency:records/{}",
        &key["idem:".len()..][..16]
    );
    (key, instance)
}

#[test]
fn the_instance_of_a_refusal_selects_its_record() {
    for redis in RedisServer::in_each_format() {
        let url = redis.url();
        let (key, instance) = failed_under(&redis, 1, "payments");
        // This is how it looks when it is copied out of the refusal's JSON.
        let quoted = format!("\"{instance}\",");

        for how in [
            &["inspect", &instance][..],
            &["inspect", "--redis-key", &quoted],
            &["list", &instance],
        ] {
            assert_eq!(
                run(&[how, &["--json", "--redis", &url]].concat())
                    .expect(0, "")
                    .json()["redis_key"],
                key
            );
        }

        Cli::new(&["forget", "-", "--yes", "--redis", &url])
            .input(instance.as_bytes())
            .run()
            .expect(0, "1 of 1");
        assert_eq!(redis.record(&key), "");
        run(&["inspect", &instance, "--redis", &url])
            .expect(exit::FINDINGS, "no record's key begins with");
    }
}

/// Makes a failed record whose store key begins with these digits.
fn failed_at(redis: &RedisServer, record_id: &str) -> String {
    let key = format!("idem:{record_id:0<64}");
    redis.command(&["RENAME", &redis.failed(1), &key]);
    key
}

#[test]
fn a_number_in_a_table_on_standard_input_selects_no_record() {
    let redis = RedisServer::start();
    let key = failed_at(&redis, "12345678");
    // The first column is a count or an order number that happens to begin the record's key.
    let lines = b"1234  3 h  failed\n12345678  3 h  failed\n1234567\n";
    Cli::new(&["forget", "-", "--yes", "--redis", &redis.url()])
        .input(lines)
        .run()
        .expect(exit::REFUSED, "none of these");
    assert_ne!(redis.record(&key), "");
}

#[test]
fn a_batch_takes_one_scan_and_skips_only_its_ambiguous_lines() {
    for redis in RedisServer::in_each_format() {
        let made = ["aaaaaaaa1", "aaaaaaaa2", "bbbbbbbb", "cccccccc"]
            .map(|record_id| failed_at(&redis, record_id));
        let forget = ["forget", "-", "--yes", "--redis", &redis.url()];
        // `aaaaaaaa` matches two records, the next two lines match one each, and `dddddddd` matches
        // none.
        let lines = b"aaaaaaaa\nbbbbbbbb\nurn:envoy-idempotency:records/cccccccc0\ndddddddd\n";

        Cli::new(&forget)
            .input(lines)
            .run()
            .expect(exit::REFUSED, "aaaaaaaa: several records")
            .expect(exit::REFUSED, "2 of 4 records changed");

        let statistics = format!("{:?}", redis.command(&["INFO", "commandstats"]));
        assert!(statistics.contains("cmdstat_scan:calls=1,"), "{statistics}");

        Cli::new(&forget)
            .input(b"aaaaaaaa")
            .run()
            .expect(exit::REFUSED, "none of these");
        assert_eq!(
            made.map(|key| redis.record(&key).is_empty()),
            [false, false, true, true]
        );
    }
}

#[test]
fn standard_input_cannot_have_both_the_records_and_the_body() {
    let redis = RedisServer::start();
    let (key, _) = failed_under(&redis, 1, "payments");
    let before = redis.record(&key);
    let rules = ["payments", "orders"].map(|name| json!({"name": name, "scope": "shared"}));
    let config = Config::from_rules(json!(rules));

    let resolve = [
        "resolve",
        "-",
        "--yes",
        "--status",
        "201",
        "--redis",
        &redis.url(),
        "--config",
        &config.file(),
    ];

    for body in ["-", "/dev/stdin"] {
        Cli::new(&[&resolve[..], &["--body", body]].concat())
            .input(key.as_bytes())
            .run()
            .expect(exit::USAGE, "used for the records");
    }
    assert_eq!(redis.record(&key), before);
}

#[test]
fn a_record_is_resolved_by_the_rule_that_it_names() {
    for redis in RedisServer::in_each_format() {
        let rule = |name: &str, record_ttl: &str| json!({"name": name, "scope": "shared", "record_ttl": record_ttl});
        let config = Config::from_rules(json!([rule("orders", "1h"), rule("payments", "2d")]));
        let (url, file) = (redis.url(), config.file());

        let resolve = |record: &str, more: &[&str], input: &str| {
            let place = [
                "resolve", record, "--yes", "--redis", &url, "--config", &file, "--status", "201",
            ];
            Cli::new(&[&place[..], more].concat())
                .input(input.as_bytes())
                .run()
        };

        // The second record names a rule that the configuration doesn't have.
        let (key, instance) = failed_under(&redis, 1, "payments");
        let (renamed, _) = failed_under(&redis, 2, "renamed");
        let before = [&key, &renamed].map(|key| redis.record(key));

        resolve(&instance, &["--rule", "orders"], "")
            .expect(exit::REFUSED, "belongs to the rule payments");
        resolve(&renamed, &[], "").expect(exit::USAGE, "--rule is needed");
        resolve("-", &[], &format!("{key}\n{renamed}\n")).expect(exit::USAGE, "several rules");
        assert_eq!([&key, &renamed].map(|key| redis.record(key)), before);

        resolve(&instance, &["--data", "{\"id\":7}"], "").expect(0, "Resolved");
        resolve(&renamed, &["--rule", "orders", "--data", "paid"], "").expect(0, "Resolved");
        // It has the two days of "payments", and not the hour of "orders".
        assert!(redis.command(&["TTL", &key]).parse::<u64>().unwrap() > 86_400);

        // Only a body that is JSON gets a content type.
        for (key, body, headers) in [
            (
                &key,
                "{\"id\":7}",
                json!([["content-type", "application/json"]]),
            ),
            (&renamed, "paid", json!([])),
        ] {
            let shown = run(&["inspect", key, "--json", "--show-body", "--redis", &url]).json();
            assert_eq!(
                (&shown["response"]["body"], &shown["response"]["headers"]),
                (&json!(body), &headers)
            );
        }
    }
}
