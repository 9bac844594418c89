//! The console's overview and its search.
//!
//! The list "unknown" has the failed and the abandoned records.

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

/// The steps share one Redis, and each sees what the earlier ones have left.
#[tokio::test]
async fn the_overview_counts_each_state_and_lists_the_newest_failure_first() {
    for redis in RedisServer::in_each_format() {
        let operator = OnCall::start(&redis.url(), &[]).await;
        assert!(
            operator
                .overview()
                .await
                .expect(200, "0 records")
                .records("unknown")
                .is_empty()
        );

        let reset = failed_by_reset(&redis, 4);
        let unknown = [redis.failed(2), redis.abandoned(3), reset, redis.failed(1)];
        let running = [redis.in_flight(6), redis.in_flight(5)];
        let completed = [7, 8, 9, 10].map(|number| redis.completed(number, b"paid"));

        // The page must list `unknown` with the newest first, and `running` with the oldest first.
        for (key, minutes) in unknown.iter().zip([10, 20, 30, 40]) {
            make_older(&redis, key, minutes);
        }
        for (key, minutes) in running.iter().zip([180, 120]) {
            make_older(&redis, key, minutes);
        }

        // All records but one belong to the rule "payments".
        for key in unknown.iter().chain(&running).chain(&completed) {
            let rule = if *key == completed[0] {
                "refunds"
            } else {
                "payments"
            };
            redis.set_fields(key, &[("rule", rule)]);
        }

        // Other programs use this Redis too. Only the first of their keys has the form of a
        // record's key, so it alone counts, as unreadable.
        let record_id = "f".repeat(64);
        for key in [
            format!("idem:{record_id}"),
            format!("idem:eu:{record_id}"),
            "idem:lock".into(),
            record_id.clone(),
        ] {
            redis.command(&["SET", &key, "theirs"]);
        }

        assert_counts_and_lists(&operator, &unknown, &running).await;
        assert_a_released_record_leaves_the_list(&operator, &unknown).await;
        assert_another_prefix_counts_only_its_keys(&redis, &record_id).await;
    }
}

/// Stores a record that failed with the reason `reset`, and returns its key.
fn failed_by_reset(redis: &RedisServer, number: u64) -> String {
    let reset = redis.in_flight(number);
    redis
        .write(
            &claim_ref(number, 1),
            Write::Fail {
                reason: Reason::Reset,
                failed_ttl: LIFE,
                error: None,
            },
        )
        .unwrap();
    reset
}

/// The store has ten records and one unreadable key. The oldest running record is 3 hours old.
async fn assert_counts_and_lists(operator: &OnCall, unknown: &[String], running: &[String]) {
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
}

async fn assert_a_released_record_leaves_the_list(operator: &OnCall, unknown: &[String]) {
    operator
        .change(&unknown[0], &RELEASE)
        .await
        .expect(200, "Released");
    assert_eq!(
        operator.filled_in("/?poll").await.records("unknown"),
        unknown[1..]
    );
}

/// The prefix `idem:eu:` comes from the flag or from the file. One unreadable key has it.
async fn assert_another_prefix_counts_only_its_keys(redis: &RedisServer, record_id: &str) {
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
            .record(record_id)
            .await
            .expect(200, &format!("idem:eu:{record_id}"));
    }
}

/// The steps share one Redis and one console.
#[tokio::test]
async fn each_kind_of_search_lists_all_its_matches() {
    for redis in RedisServer::in_each_format() {
        let operator = OnCall::start(&redis.url(), &[]).await;

        let keys = [
            redis.failed(0xeb19_260d_0000_0002),
            redis.completed(0xeb19_260d_0000_0001, b"paid"),
            redis.in_flight(0xeb19_0000_0000_0000),
            redis.abandoned(0xaaaa_0000_0000_0000),
        ];
        // The request ID and the trace ID of each. The last request ID looks like a short ID,
        // which is the first eight digits of a store key. Each record is older than the one before.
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

        assert_each_text_lists_its_matches(&operator, &keys).await;
        assert_a_whole_key_redirects_to_its_record(&operator, &keys[1]).await;
        assert_parts_and_patterns_find_nothing(&operator).await;
        assert_a_text_that_names_no_record_is_refused(&operator).await;
    }
}

async fn assert_each_text_lists_its_matches(operator: &OnCall, keys: &[String]) {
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
            (&keys[1]["idem:".len()..], &[1]),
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
}

async fn assert_a_whole_key_redirects_to_its_record(operator: &OnCall, key: &str) {
    let whole = operator.search(key).await.expect(303, "");
    assert_eq!(whole.response.header("location"), Some(&*path_of(key)));
}

/// Neither a part of a request ID, a pattern nor unknown digits match. The page repeats the search
/// text, with its markup escaped.
async fn assert_parts_and_patterns_find_nothing(operator: &OnCall) {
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
}

/// A log line has `key=-` if its request had no key.
async fn assert_a_text_that_names_no_record_is_refused(operator: &OnCall) {
    for text in ["", "refused.missing-key rule=payments attempt=0 key=-"] {
        operator
            .search(text)
            .await
            .expect(422, "Nothing to search for");
    }
}
