//! Labels in the console's pages, the search by what people know, and the list's filter.

use idempotency::config;
use idempotency::record::Reason;
use idempotency::record::encryption::{Encryption, LabelPart};
use idempotency::store::Write;
use idempotency_records::locate::store_keys;
use serde_json::{Value, json};
use testkit::RedisServer;
use testkit::cli::on_call::{OnCall, RELEASE, RESOLVE, console};
use testkit::cli::{Config, seal};
use testkit::record::{LIFE, PREFIX, claim_ref};

/// What a search says if it finds nothing, but could not look everywhere.
const MAY_EXIST: &str = "so the record may exist";

/// The idempotency key of the first test's main record.
const UUID: &str = "550e8400-e29b-41d4-a716-446655440000";

/// How a page shows the labels, the error and the request ID of that record.
fn facts() -> String {
    format!(
        "method POST path /pay key {UUID} caller ACME Corp order 1234 error card declined request id req-7"
    )
}

/// Has markup and a character that reverses the direction of text, and is too long for a list.
fn hostile_label() -> String {
    format!("<b>\u{202e}{}", "x".repeat(400))
}

/// Stores a failed record with these labels, and returns its key.
pub fn labelled(redis: &RedisServer, number: u64, labels: &Value) -> String {
    let key = redis.failed(number);
    redis.set_fields(&key, &[("labels", &labels.to_string())]);
    key
}

fn sorted(mut keys: Vec<String>) -> Vec<String> {
    keys.sort();
    keys
}

/// The steps share one Redis and one console, and each sees what the earlier ones have left.
#[tokio::test]
async fn one_search_finds_a_record_by_any_label_and_the_pages_show_them_as_text() {
    for redis in RedisServer::in_each_format() {
        let config = Config::payments(json!({}));
        let operator = OnCall::start(&redis.url(), &["--config", &config.file()]).await;

        let hostile = hostile_label();
        let keys = [
            json!({"method": "POST", "path": "/pay", "key": UUID, "caller": "ACME Corp", "order": "1234"}),
            json!({"key": "a2V5Lw==", "caller": ["eu", "acme"], "order": "A-17"}),
            json!({"key": "{7}", "caller": "acme", "order": hostile}),
            json!({"key": "12345", "caller": "bob"}),
        ];
        let keys: Vec<_> = (1..)
            .zip(keys)
            .map(|(number, labels)| labelled(&redis, number, &labels))
            .collect();
        redis.set_fields(
            &keys[0],
            &[("request", "req-7"), ("error", "\"card declined\"")],
        );

        // This record has no labels. The shift puts 1234 first among the 16 digits of its key.
        let alike = redis.completed(0x1234 << 48, b"paid");

        assert_each_label_finds_its_records(&operator, &keys).await;
        assert_eq!(operator.search("1234").await.records("alike"), [alike]);

        let without_label = redis.completed(0xabcd << 48, b"paid");
        let page = operator.search("abcd").await;
        assert_eq!(page.records("alike"), [without_label]);
        assert!(
            !page.text().contains("Nothing was found"),
            "{}",
            page.text()
        );

        assert_the_overview_escapes_and_cuts_labels(&operator).await;
        assert_pages_and_previews_show_whole_labels(&operator, &keys).await;
        assert_a_resolved_record_stays_in_search_and_decisions(&operator, &keys[0]).await;
        assert_no_label_is_logged(&operator);
    }
}

async fn assert_each_label_finds_its_records(operator: &OnCall, keys: &[String]) {
    let hostile = hostile_label();

    // Each search text, and the indices in `keys` of the records that it finds.
    for (text, matches) in [
        ("1234", &[0][..]),
        ("order=1234", &[0]),
        (UUID, &[0]),
        (&format!("key=\"{UUID}\""), &[0]),
        (&format!("order=1234 key={UUID}"), &[0]),
        ("ACME Corp", &[0]),
        ("caller=ACME Corp", &[0]),
        ("request_id=req-7", &[0]),
        (r#"{"status":504,"request_id":"req-7"}"#, &[0]),
        ("a2V5Lw==", &[1]),
        (" \"A-17\", ", &[1]),
        ("acme", &[1, 2]),
        ("acme A-17", &[1]),
        ("order=A-17 acme", &[1]),
        ("acme, A-17", &[1]),
        ("acme,A-17", &[1]),
        ("order=A-17, acme", &[1]),
        ("acme key=a2V5Lw==", &[1]),
        ("key=12345", &[3]),
        ("bob key=12345", &[3]),
        ("{7}", &[2]),
        (&hostile, &[2]),
    ] {
        let expected: Vec<String> = matches.iter().map(|at| keys[*at].clone()).collect();
        let page = operator.search(text).await.expect(200, "Not searched");

        assert!(
            page.html.contains("id=\"listed\""),
            "{text}: {}",
            page.text()
        );
        assert_eq!(sorted(page.records("listed")), expected, "{text}");
        assert!(
            !page.html.contains("<b>") && !page.text().contains('\u{202e}'),
            "{text}"
        );
    }
}

async fn assert_the_overview_escapes_and_cuts_labels(operator: &OnCall) {
    let facts = facts();
    let overview = operator
        .overview()
        .await
        .expect(200, &facts)
        .expect(200, "failed status 500");
    assert!(
        overview
            .expect(200, "order <b>\\u{202e}xxx")
            .text()
            .contains("x…")
    );
}

async fn assert_pages_and_previews_show_whole_labels(operator: &OnCall, keys: &[String]) {
    let (facts, hostile) = (facts(), hostile_label());
    operator
        .record(&keys[0])
        .await
        .expect(200, &format!("status 500 {facts}"));
    operator
        .record(&keys[2])
        .await
        .expect(200, &hostile.replace('\u{202e}', "\\u{202e}"));
    operator
        .submit(&operator.form(&keys[0], &RELEASE).await)
        .await
        .expect(200, &facts);
}

/// Resolving removes the labels from the record. The earlier search for its order, 1234, and the
/// list of decisions still show it.
async fn assert_a_resolved_record_stays_in_search_and_decisions(operator: &OnCall, key: &str) {
    let resolved = operator.change(key, &RESOLVE).await.expect(200, "Resolved");
    assert!(!resolved.html.contains(UUID));

    operator
        .filled_in("/search?q=1234&poll")
        .await
        .expect(200, "completed");
    operator
        .get("/decisions")
        .await
        .expect(200, "resolved with status 201 by ann")
        .expect(200, &facts());
}

fn assert_no_label_is_logged(operator: &OnCall) {
    let output = operator.console.output();
    assert!(
        [UUID, "ACME", "declined", "/pay"]
            .iter()
            .all(|label| !output.contains(label)),
        "{output}"
    );
}

#[tokio::test]
async fn a_search_says_where_it_could_not_look() {
    for redis in RedisServer::in_each_format() {
        // This configuration encrypts with the key 2026-12, which is in the variable `KEY_a`.
        let config = seal::protected();
        let loaded = config::load(&std::fs::read(config.file()).unwrap()).unwrap();
        let protection = Encryption::load(&loaded.protect.unwrap(), seal::key).unwrap();

        // Three failed records: with an encrypted order, with a key but no order, and without
        // labels.
        let (sealed, claim) = (redis.failed(1), claim_ref(1, 1));
        let labels = json!({"order": "A-17"}).to_string();
        let labels = protection.seal_label(&claim.key, &claim.owner, LabelPart::Request, labels);
        redis.set_fields(&sealed, &[("labels", &labels)]);
        labelled(&redis, 2, &json!({"key": "k-2"}));
        let bare = redis.failed(3);

        // Starts a console that has only these variables with encryption keys.
        let with_keys = async |names: &[&str]| {
            let mut command = console(&redis.url(), &["--config", &config.file()]);
            command
                .env_clear()
                .envs(names.iter().map(|name| (name, seal::key(name).unwrap())));
            OnCall::from_command(command).await
        };

        let keyless = with_keys(&[]).await;
        assert_the_gaps_are_named(&keyless, &sealed, &bare).await;
        // With the key, the encrypted order is found and shown.
        let operator = with_keys(&["KEY_a"]).await;
        assert_eq!(operator.find("A-17").await, sealed);
        operator.overview().await.expect(200, "order A-17");
        assert!(
            !operator
                .record(&sealed)
                .await
                .expect(200, "order A-17")
                .text()
                .contains("labels are encrypted")
        );

        // A search that fails doesn't say that there is no such record.
        drop(redis);
        operator
            .search("A-17")
            .await
            .expect(503, "The search has failed, so the record may exist");
    }
}

/// Without the encryption key, a search names what it could not read: two records have no order,
/// one is encrypted, and completed records have no labels.
async fn assert_the_gaps_are_named(keyless: &OnCall, sealed: &str, bare: &str) {
    let page = keyless.search("order=A-17").await.expect(200, MAY_EXIST);
    let gaps = page.part("gaps");
    for gap in [
        "the order of 2 unresolved records",
        "1 unresolved record, encrypted with the key 2026-12",
        "completed",
    ] {
        assert!(gaps.contains(gap), "{gaps}");
    }
    assert!(!page.text().contains("No record"));

    keyless.overview().await.expect(200, "labels encrypted");
    keyless
        .record(sealed)
        .await
        .expect(200, "Its labels are encrypted with the key 2026-12");
    keyless
        .record(bare)
        .await
        .expect(200, "status 500 It has no labels");
}

#[tokio::test]
async fn a_key_with_its_caller_needs_no_scan_and_no_labels() {
    let (redis, config) = (RedisServer::start(), Config::payments(json!({})));

    // The completed record lies where the filter would store the key "cafe" of the caller "acme".
    let rules = config::load(&std::fs::read(config.file()).unwrap())
        .unwrap()
        .rules;
    let key = store_keys(&rules[0], PREFIX, "cafe", &["acme"])
        .pop_first()
        .unwrap();
    redis.command(&["RENAME", &redis.completed(1, b"paid"), &key]);
    let operator = OnCall::start(&redis.url(), &["--config", &config.file()]).await;

    let has_scanned = || {
        redis
            .command(&["INFO", "commandstats"])
            .contains("cmdstat_scan")
    };

    for text in [
        "key=cafe caller=acme",
        "caller=acme key=cafe",
        "key=cafe, caller=acme",
        "caller=acme,key=cafe",
    ] {
        assert_eq!(operator.find(text).await, key);
    }

    // The same key of another caller has no record, and the page only offers a scan.
    let page = operator
        .search("key=cafe caller=other")
        .await
        .expect(200, MAY_EXIST);
    assert!(!has_scanned() && page.part("gaps").contains("Search all records"));

    // With `all`, a scan finds a record that has these labels under another store key.
    let older = labelled(&redis, 2, &json!({"key": "cafe", "caller": "other"}));
    let all = operator
        .filled_in("/search?q=key%3Dcafe+caller%3Dother&all")
        .await;
    assert_eq!(all.records("matches"), [older]);
    assert!(has_scanned());

    // The key and the caller also find the completed record without their labels' names.
    assert_eq!(operator.find("cafe acme").await, key);

    // Once the record is gone, they find the decision.
    operator.change(&key, &[("action", "forget")]).await;
    let page = operator.search("key=cafe caller=acme").await;
    assert!(page.part("decided").contains("forgotten by ann"));

    // The decision answers the search, and also one for the short ID.
    let short_id = &key[PREFIX.len()..][..8];
    for page in [page, operator.search(short_id).await] {
        let text = page.text();
        assert!(text.contains("forgotten by ann"), "{text}");
        for doubt in ["Nothing was found", "No record matches", "Not searched"] {
            assert!(!text.contains(doubt), "{text}");
        }
    }
}

#[tokio::test]
async fn a_filter_reaches_beyond_the_overview_and_narrows_a_search() {
    let redis = RedisServer::start();
    // Five records, with the indices 0 to 4: timed out, abandoned, failed, in flight, completed.
    let timeout = redis.in_flight(1);
    let failure = Write::Fail {
        reason: Reason::Timeout,
        failed_ttl: LIFE,
        error: None,
    };
    redis.write(&claim_ref(1, 1), failure).unwrap();
    let keys = [
        timeout,
        redis.abandoned(2),
        redis.failed(3),
        redis.in_flight(4),
        redis.completed(5, b"paid"),
    ];
    for key in &keys {
        redis.set_fields(
            key,
            &[("rule", "refunds"), ("request", "req-7"), ("created", "1")],
        );
    }

    // These records have the oldest possible `created`, and the overview lists only the newest.
    // So a hundred more failures push them out of it.
    (10..110).for_each(|number| drop(redis.failed(number)));
    let operator = OnCall::start(&redis.url(), &[]).await;

    assert!(
        !operator
            .overview()
            .await
            .records("unknown")
            .contains(&keys[0])
    );

    assert_each_filter_finds_its_records(&operator, &keys).await;

    // No record has the reason `reset`, and there is no state `lost`.
    operator
        .filled_in("/search?reason=reset&poll")
        .await
        .expect(200, "No record matches this filter");
    operator
        .get("/search?state=lost")
        .await
        .expect(422, "Choose a state");
    // A record that timed out has no status to show.
    operator
        .record(&keys[0])
        .await
        .expect(200, "status Not known. The service did not respond in time");
}

/// `keys` has these records: 0 timed out, 1 abandoned, 2 failed with a status, 3 in flight, 4
/// completed. The state "unknown" means failed or abandoned.
async fn assert_each_filter_finds_its_records(operator: &OnCall, keys: &[String]) {
    for (filter, matches) in [
        ("reason=timeout", &[0][..]),
        ("state=abandoned", &[1]),
        ("state=unknown&rule=refunds", &[0, 1, 2]),
        ("state=&reason=status&rule=refunds", &[2]),
        ("state=in_flight&q=req-7", &[3]),
        ("state=completed", &[4]),
        ("rule=refunds", &[0, 1, 2, 3, 4]),
    ] {
        let expected: Vec<String> = matches.iter().map(|at| keys[*at].clone()).collect();
        let page = operator.filled_in(&format!("/search?{filter}&poll")).await;
        assert_eq!(sorted(page.records("matches")), expected, "{filter}");
    }
}
