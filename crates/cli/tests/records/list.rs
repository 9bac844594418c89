//! `list`, which finds records by scanning Redis.
//!
//! The key of record `n` is `idem:`, then `n` as 16 hexadecimal digits, padded with zeros to 64.

use serde_json::json;
use testkit::cli::{Cli, Config, Ended, run};
use testkit::exit;

use testkit::RedisServer;
use testkit::record::{FORMATS, claim_ref, name};

/// Runs `list --json`, which must succeed.
fn list(redis: &RedisServer, more: &[&str]) -> Ended {
    let url = redis.url();
    run(&[&["list", "--redis", &url, "--json"], more].concat()).expect(0, "")
}

/// The keys of the listed records, in their order.
fn keys(ended: &Ended) -> Vec<String> {
    let records = ended.lines();
    records
        .iter()
        .map(|record| record["redis_key"].as_str().unwrap().to_owned())
        .collect()
}

#[test]
fn each_state_is_found_and_nothing_else() {
    for redis in RedisServer::in_each_format() {
        let by_state = [
            ("in-flight", redis.in_flight(1)),
            ("abandoned", redis.abandoned(2)),
            ("failed", redis.failed(3)),
            ("completed", redis.completed(4, b"paid")),
            ("unreadable", name(&claim_ref(5, 1))),
        ];
        let [_, (_, abandoned), (_, failed), _, (_, unreadable)] = &by_state;
        // No version knows the format 9.
        redis.command(&["HSET", unreadable, "v", "9"]);

        // These keys don't have the form of a record's, so they aren't even counted.
        for foreign in [
            "idem:",
            "idem:short",
            "other:1",
            &format!("idem:{}", "G".repeat(64)),
        ] {
            redis.command(&["SET", foreign, "1"]);
        }

        for (state, key) in &by_state {
            assert_eq!(
                keys(&list(&redis, &["--state", state])),
                [key.as_str()],
                "{state}"
            );
        }

        let two = list(&redis, &["--state", "failed,abandoned"]);
        assert_eq!(
            keys(&two),
            [abandoned.as_str(), failed.as_str()],
            "oldest first"
        );

        // The list has no response's body.
        let all = list(&redis, &[])
            .expect(0, "5 of 5 records")
            .expect(0, "1 unreadable");
        assert_eq!(keys(&all).len(), 5);
        assert!(!all.out.contains("paid"));

        let text = run(&["list", "--redis", &redis.url(), "--state", "failed"])
            .expect(0, "failed (status 500)");
        assert!(
            text.err.contains("1 of 5 records") && text.err.contains("1 unreadable"),
            "{text:?}"
        );
        assert!(!text.out.contains('\x1b'), "no colour in a pipe: {text:?}");
    }
}

#[test]
fn age_limit_and_prefix_narrow_the_list() {
    let redis = RedisServer::start();
    let old = redis.failed(1);
    // It was claimed in 1970.
    redis.command(&["HSET", &old, "created", "1000"]);
    let young = redis.failed(2);

    assert_eq!(keys(&list(&redis, &["--older-than", "1h"])), [old.as_str()]);
    // A prefix may end within the digits. The first 16 of them are the number of the record.
    assert_eq!(
        keys(&list(
            &redis,
            &["--key-prefix", &young[.."idem:".len() + 16]]
        )),
        [young.as_str()]
    );
    assert_eq!(
        keys(&list(&redis, &["--newer-than", "1h"])),
        [young.as_str()]
    );

    let limited = list(&redis, &["--limit", "1"]).expect(0, "1 more left out by --limit");
    assert_eq!(keys(&limited), [old.as_str()], "the oldest");
    assert_eq!(
        keys(&list(&redis, &["--limit", "1", "--newest"])),
        [young.as_str()]
    );

    assert_a_prefix_is_no_pattern(&redis, &old, &young);

    // An age must be a duration.
    run(&["list", "--redis", &redis.url(), "--older-than", "soon"])
        .expect(exit::USAGE, "such as 60s");
}

/// Renames both records. As a pattern of Redis, the prefix `a*[b]?:` would match `aXbY:` too.
fn assert_a_prefix_is_no_pattern(redis: &RedisServer, old: &str, young: &str) {
    let hash = "ab".repeat(32);
    redis.command(&["RENAME", old, &format!("a*[b]?:{hash}")]);
    redis.command(&["RENAME", young, &format!("aXbY:{hash}")]);
    let config = json!({"store": {"redis": {"cluster": "c", "key_prefix": "a*[b]?:"}}, "rules": [{"name": "r",
        "match": {"methods": ["POST"], "path": {"prefix": "/"}}, "scope": "shared"}]});
    let config = Config::whole(config);
    assert_eq!(
        keys(&list(redis, &["--config", &config.file()])),
        [format!("a*[b]?:{hash}")]
    );
}

#[test]
fn a_user_of_an_acl_needs_the_rights_that_are_documented_and_no_more() {
    let redis = RedisServer::start();
    let key = redis.failed(1);
    let rights = "+scan +dbsize +hmget +hexists +pttl +time";
    let argv: Vec<&str> = [
        "ACL",
        "SETUSER",
        "reader",
        "on",
        ">pass",
        "resetkeys",
        "~idem:*",
        "-@all",
    ]
    .into_iter()
    .chain(rights.split(' '))
    .collect();
    redis.command(&argv);

    let url = redis.url();
    let as_reader = |arguments: &[&str]| {
        let arguments = [arguments, &["--redis", &url, "--redis-user", "reader"]].concat();
        Cli::new(&arguments).env("REDIS_PASSWORD", "pass").run()
    };

    let found = as_reader(&["list", "--json"]).expect(0, "");
    assert_eq!(keys(&found), [key.as_str()]);
    as_reader(&["inspect", "--redis-key", &key]).expect(0, "failed");

    let before = redis.record(&key);
    as_reader(&["forget", "--yes", "--redis-key", &key])
        .expect(exit::UNREACHABLE, "may not do this");
    assert_eq!(redis.record(&key), before);

    // These extra permissions let the user change records.
    let rights = ["+eval", "+hset", "+hdel", "+del", "+exists", "+pexpire"];
    redis.command(&[&["ACL", "SETUSER", "reader"], &rights[..]].concat());
    let config = Config::payments(json!({}));
    let file = config.file();
    let place = ["--yes", "--config", &file, "--redis-key", &key];
    as_reader(&[&["resolve", "--status", "201"], &place[..]].concat()).expect(0, "Resolved");
    as_reader(&[&["forget"], &place[..]].concat()).expect(0, "Removed");
}

const MANY: usize = 100_000;
/// The template of the many records, and every thousandth copy of it.
const FAILED_OF_MANY: usize = MANY / 1000 + 1;

/// The record ID comes from the access log, a refusal or a Redis key.
#[test]
fn the_first_digits_of_a_key_find_its_record() {
    for redis in RedisServer::in_each_format() {
        // The factor moves the number into the first eight digits: 00000001, 00000002 and 00000003.
        let keys_made: Vec<String> = (1..=3)
            .map(|number| redis.failed(number * 0x1_0000_0000))
            .collect();
        let record_id = &keys_made[0]["idem:".len()..][..8];
        assert_eq!(record_id, "00000001");

        assert_eq!(keys(&list(&redis, &[record_id])), [keys_made[0].as_str()]);
        assert_eq!(keys(&list(&redis, &["0000000"])).len(), 3);
        let url = redis.url();
        run(&["list", "--redis", &url, "00000009"])
            .expect(exit::FINDINGS, "no record's key begins with");
        run(&["list", "--redis", &url, "order-1"]).expect(exit::USAGE, "hexadecimal");

        // `inspect` takes the first digits too, if only one record has them.
        let shown = run(&[
            "inspect",
            "--json",
            "--redis",
            &url,
            "--redis-key",
            record_id,
        ])
        .expect(0, "")
        .json();
        assert_eq!(shown["redis_key"], keys_made[0].as_str());
        run(&["inspect", "--redis", &url, "--redis-key", "0000000"]).expect(exit::USAGE, "several");
        run(&["inspect", "--redis", &url, "--redis-key", "00000009"])
            .expect(exit::FINDINGS, "no record's key");
    }
}

/// The checks share one Redis with three failed records, which alternate between the two formats.
#[test]
fn records_are_chosen_and_counted_by_rule_and_reason() {
    let mut redis = RedisServer::start();
    let made = [
        (1, "payments", "timeout"),
        (2, "payments", "status"),
        (3, "orders", "timeout"),
    ];
    for (number, rule, reason) in made {
        redis.format = FORMATS[number as usize % 2];
        redis.set_fields(
            &redis.failed(number),
            &[("rule", rule), ("reason", reason), ("trace", "4bf9")],
        );
    }

    assert_filters_choose_by_reason_and_rule(&redis);
    assert_the_summary_counts_each_reason(&redis);
    assert_rule_and_trace_are_shown(&redis);
    assert_a_variable_can_name_redis(&redis);
}

/// The rule `payments` has one record for each of two reasons.
fn assert_the_summary_counts_each_reason(redis: &RedisServer) {
    let counted = list(redis, &["--summary", "--rule", "payments"]).lines();
    let counted: Vec<_> = counted
        .iter()
        .map(|group| (&group["state"], &group["rule"], &group["count"]))
        .collect();
    let (payments, one) = (json!("payments"), json!(1));
    let [status, timeout] = ["failed status", "failed timeout"].map(|state| json!(state));
    assert_eq!(
        counted,
        [(&status, &payments, &one), (&timeout, &payments, &one)]
    );
}

/// The table shows the rule. `inspect` shows the rule and the trace of record 3.
fn assert_rule_and_trace_are_shown(redis: &RedisServer) {
    let url = redis.url();
    let table = run(&["list", "--redis", &url]).expect(0, "payments").out;
    assert!(table.lines().next().unwrap().contains("EXPIRES"), "{table}");
    run(&[
        "inspect",
        "--redis",
        &url,
        "--redis-key",
        &name(&claim_ref(3, 1)),
    ])
    .expect(0, "orders")
    .expect(0, "4bf9");
}

fn assert_a_variable_can_name_redis(redis: &RedisServer) {
    let url = redis.url();
    Cli::new(&["list"])
        .env("IDEMPOTENCY_REDIS_URL", &url)
        .run()
        .expect(0, "3 of 3 records");
}

/// Only record 1 has both the reason `timeout` and the rule `payments`.
fn assert_filters_choose_by_reason_and_rule(redis: &RedisServer) {
    assert_eq!(
        keys(&list(redis, &["--reason", "timeout", "--rule", "payments"])),
        [name(&claim_ref(1, 1))]
    );
    assert_eq!(keys(&list(redis, &["--reason", "timeout,status"])).len(), 3);
    run(&["list", "--redis", &redis.url(), "--reason", "tired"]).expect(exit::USAGE, "client_gone");
}

#[test]
fn an_empty_store_is_an_empty_list() {
    let redis = RedisServer::start();
    assert_eq!(list(&redis, &[]).out, "");
    let text = run(&["list", "--redis", &redis.url()]).expect(0, "0 of 0 records");
    assert_eq!(text.out, "");
}

#[test]
fn an_empty_list_names_the_prefix_that_nobody_has_chosen() {
    let redis = RedisServer::start();

    let by_default = run(&["list", "--redis", &redis.url()]);
    by_default.expect(0, "only records with the prefix idem: were searched");

    let chosen = run(&["list", "--redis", &redis.url(), "--key-prefix", "shop:"]);
    assert!(!chosen.err.contains("were searched"), "{}", chosen.err);
}

/// `make test-rest` leaves these tests to `make test-repeats`, because they take longest.
mod longest {
    use super::*;

    #[test]
    fn a_hundred_thousand_records_are_scanned_in_small_steps() {
        let redis = RedisServer::start();
        let template = redis.failed(0);
        // The script copies the failed record, and marks all but every thousandth copy as
        // completed.
        let fill = "for i = 1, tonumber(ARGV[1]) do
        local key = string.format('idem:%064x', i)
        redis.call('HSET', key, unpack(redis.call('HGETALL', KEYS[1])))
        if i % 1000 ~= 0 then redis.call('HSET', key, 'state', 'completed', 'response', 'r') end
    end";
        redis.command(&["EVAL", fill, "1", &template, &MANY.to_string()]);
        redis.command(&["CONFIG", "RESETSTAT"]);

        let found = list(&redis, &["--state", "failed"]);
        let found = found.expect(0, &format!("of {} records", MANY + 1));
        assert_eq!(keys(&found).len(), FAILED_OF_MANY);

        let stats = redis.command(&["INFO", "commandstats"]);
        let used: Vec<&str> = stats
            .lines()
            .filter_map(|line| line.strip_prefix("cmdstat_"))
            .collect();
        assert_scans_are_many_and_short(&used);
        assert_only_reads(&used);

        // Progress goes to the terminal, not into the pipe.
        let watched = Cli::new(&["list", "--redis", &redis.url(), "--state", "failed"])
            .run_watched()
            .expect(0, "of about 100001 keys");
        // The table has a heading.
        assert_eq!(watched.out.lines().count(), 1 + FAILED_OF_MANY);
        assert!(!found.err.contains('\r'), "{}", found.err);
    }

    /// `used` has a line of `INFO commandstats` for each command that Redis has run.
    fn assert_scans_are_many_and_short(used: &[&str]) {
        let scan = used
            .iter()
            .find(|line| line.starts_with("scan:"))
            .expect("SCAN");
        // Reads a number of the line "scan:calls=…,usec_per_call=…".
        let number = |name: &str| -> f64 {
            scan.split([':', ','])
                .find_map(|part| part.strip_prefix(name))
                .unwrap()
                .parse()
                .unwrap()
        };
        // At 200 calls or more, a call covers at most about 500 of the 100,000 keys. It takes less
        // than 5 ms on average, so other clients barely wait.
        assert!(
            number("calls=") >= 200.0 && number("usec_per_call=") < 5_000.0,
            "{scan}"
        );
    }

    fn assert_only_reads(used: &[&str]) {
        // This also has the commands of the test itself.
        let read_only = [
            "scan",
            "dbsize",
            "hmget",
            "hexists",
            "pttl",
            "time",
            "info",
            "quit",
            "config|resetstat",
            "ping",
        ];
        for line in used {
            let name = line.split(':').next().unwrap();
            assert!(read_only.contains(&name), "{name}");
        }
    }
}

#[test]
fn a_summary_leads_to_the_page_on_restarts_only_after_a_lost_connection() {
    const PAGE: &str = "docs/operate/restart.md";
    let redis = RedisServer::start();
    let summary = || run(&["list", "--redis", &redis.url(), "--summary"]);

    redis.set_fields(&redis.failed(1), &[("reason", "timeout")]);
    assert!(!summary().expect(0, "timeout").err.contains(PAGE));

    // Both reasons mean that the connection to the service was lost.
    redis.set_fields(&redis.failed(2), &[("reason", "reset")]);
    redis.set_fields(&redis.failed(3), &[("reason", "intermediary")]);
    summary().expect(0, "2 failed by a reset").expect(0, PAGE);
}
