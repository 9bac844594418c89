//! The console's overview and its search.
//!
//! `redis.failed(n)` and its siblings store a record whose store key begins with `n` as 16
//! hexadecimal digits, and return its key in Redis. `part(id)` is the text of a part of a page, and
//! `records(id)` has the keys in it. The list "unknown" has the failed and the abandoned records.

use idempotency::record::Reason;
use idempotency::store::Write;
use serde_json::json;
use testkit::RedisServer;
use testkit::cli::Config;
use testkit::cli::on_call::{OnCall, RELEASE};
use testkit::operator::path_of;
use testkit::record::{LIFE, claim_ref};

const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";

fn make_older(redis: &RedisServer, key: &str, minutes: u64) {
    let created: u64 = redis.field(key, "created").parse().unwrap();
    redis.set_fields(
        key,
        &[("created", &(created - minutes * 60_000).to_string())],
    );
}

#[tokio::test]
async fn the_overview_counts_each_state_and_lists_the_newest_failure_first() {
    for redis in RedisServer::of_each_format() {
        let operator = OnCall::start(&redis.url(), &[]).await;
        assert!(
            operator
                .overview()
                .await
                .expect(200, "0 records")
                .records("unknown")
                .is_empty()
        );

        let reset = redis.in_flight(4);
        redis
            .write(
                &claim_ref(4, 1),
                Write::Fail {
                    reason: Reason::Reset,
                    failed_ttl: LIFE,
                    error: None,
                },
            )
            .unwrap();
        let unknown = [redis.failed(2), redis.abandoned(3), reset, redis.failed(1)];
        let running = [redis.in_flight(6), redis.in_flight(5)];
        let completed = [7, 8, 9, 10].map(|number| redis.completed(number, b"paid"));

        // `unknown` gets the newest first, and `running` the oldest first, as the page must list
        // them.
        for (key, minutes) in unknown
            .iter()
            .chain(&running)
            .zip([10, 20, 30, 40, 180, 120])
        {
            make_older(&redis, key, minutes);
        }

        // All records but one belong to the rule "payments".
        for key in unknown.iter().chain(&running).chain(&completed) {
            redis.set_fields(
                key,
                &[(
                    "rule",
                    if *key == completed[0] {
                        "refunds"
                    } else {
                        "payments"
                    },
                )],
            );
        }

        // Of these keys of others, only the first has the form of a record's, and counts as
        // unreadable.
        let digits = "f".repeat(64);
        for key in [
            format!("idem:{digits}"),
            format!("idem:eu:{digits}"),
            "idem:lock".into(),
            digits.clone(),
        ] {
            redis.command(&["SET", &key, "theirs"]);
        }

        // These are the ten records and the unreadable key.
        let page = operator.overview().await.expect(200, "11 records");
        let totals = page.part("survey");
        assert!(
            totals.contains("3 failed 1 abandoned 2 running 4 completed 1 unreadable"),
            "{totals}"
        );

        // Each group has a state, a reason if it has failed, a rule and a count.
        let groups = "failed reset payments 1 failed status payments 2 abandoned payments 1 running payments 2 \
            completed payments 3 completed refunds 1 unreadable 1";
        assert!(
            page.part("groups").ends_with(groups),
            "{}",
            page.part("groups")
        );

        assert_eq!(
            (page.records("unknown"), page.records("running")),
            (unknown.to_vec(), running.to_vec())
        );
        assert!(
            page.part("running").contains("running payments 3h"),
            "{}",
            page.part("running")
        );
        // This console knows no proxy, so it shows no traffic.
        assert!(!page.html.contains("id=\"traffic\""));

        // A released record leaves the list without a new count.
        operator
            .change(&unknown[0], &RELEASE)
            .await
            .expect(200, "Released");
        assert_eq!(
            operator.filled_in("/?poll").await.records("unknown"),
            unknown[1..]
        );

        // Under another prefix, from the flag or the file, only the foreign key with that prefix
        // counts.
        let store = json!({"redis": {"cluster": "redis-link", "key_prefix": "idem:eu:"}});
        let config =
            Config::whole(json!({"store": store, "rules": [{"name": "all", "scope": "shared"}]}));
        for arguments in [["--key-prefix", "idem:eu:"], ["--config", &config.file()]] {
            let operator = OnCall::start(&redis.url(), &arguments).await;
            operator.overview().await.expect(
                200,
                "0 failed 0 abandoned 0 running 0 completed 1 unreadable",
            );
            operator
                .record(&digits)
                .await
                .expect(200, &format!("idem:eu:{digits}"));
        }
    }
}

#[tokio::test]
async fn each_kind_of_search_lists_all_its_matches() {
    for redis in RedisServer::of_each_format() {
        let operator = OnCall::start(&redis.url(), &[]).await;

        let keys = [
            redis.failed(0xeb19_260d_0000_0002),
            redis.completed(0xeb19_260d_0000_0001, b"paid"),
            redis.in_flight(0xeb19_0000_0000_0000),
            redis.abandoned(0xaaaa_0000_0000_0000),
        ];
        // The request ID and the trace ID of each. The last request ID looks like a short ID.
        let ids = [
            ("req-7", TRACE),
            ("req-8", ""),
            ("req-7", ""),
            ("eb19260d", TRACE),
        ];
        for (at, (key, (request, trace))) in keys.iter().zip(ids).enumerate() {
            redis.set_fields(key, &[("request", request), ("trace", trace)]);
            make_older(&redis, key, 10 * at as u64);
        }

        let instance = "urn:envoy-idempotency:records/eb19260d";
        // Each text, and the indices in `keys` of its matches, in order.
        #[rustfmt::skip]
        let rows = [
            // A refusal's `instance`, the whole refusal and log lines have the short ID.
            (instance, &[0, 1][..]),
            (&json!({"status": 424, "instance": instance}).to_string(), &[0, 1]),
            ("424 idempotency_failed failed rule=payments attempt=0 key=eb19260d /pay", &[0, 1]),
            ("POST /pay 424 failed 17ms rule=payments record=eb19260d request_id=req-9", &[0, 1]),
            ("record=eb19260d", &[0, 1]),
            ("key=eb19260d", &[0, 1]),
            // Bare digits are the beginning of a store key, or a request ID.
            (" EB19 ", &[0, 1, 2]),
            ("eb19260d", &[3, 0, 1]),
            // These are all digits of the key, without "idem:".
            (&keys[1][5..], &[1]),
            // A request ID, a trace ID and a `traceparent` header.
            ("req-7", &[0, 2]),
            (TRACE, &[0, 3]),
            (&format!("00-{TRACE}-00f067aa0ba902b7-01"), &[0, 3]),
        ];
        for (text, matches) in rows {
            let expected: Vec<String> = matches.iter().map(|at| keys[*at].clone()).collect();
            assert_eq!(
                operator
                    .search(text)
                    .await
                    .expect(200, "")
                    .records("matches"),
                expected,
                "{text}"
            );
        }

        // A whole key leads straight to its record's page.
        let whole = operator.search(&keys[1]).await.expect(303, "");
        assert_eq!(whole.response.header("location"), Some(&*path_of(&keys[1])));

        // Neither a part of a request ID nor a pattern matches, and the page repeats the text
        // safely.
        for text in ["req", "*", "eb1?", "ffff", "key=ffff", "a<script>b"] {
            let page = operator
                .search(text)
                .await
                .expect(200, "Nothing was found")
                .expect(200, text);
            assert!(!page.html.contains("<script>"));
        }

        operator
            .search("record=ffff")
            .await
            .expect(200, "No record matches");
        // A log line with "key=-" names no record.
        for text in ["", "refused.missing-key rule=payments attempt=0 key=-"] {
            operator
                .search(text)
                .await
                .expect(422, "Nothing to search for");
        }
    }
}
