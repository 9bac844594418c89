//! The console's page of one record. `envoy.rs` compares what it says of the next retry with a real
//! retry.

use std::time::Duration;

use idempotency::clock::Timestamp;
use idempotency::config;
use idempotency::record::codec::ResponseEncoder;
use idempotency::record::compression::compress;
use idempotency::record::encryption::Encryption;
use idempotency::store::Write;
use serde_json::json;
use testkit::RedisServer;
use testkit::cli::on_call::{OnCall, RELEASE, RESOLVE, console};
use testkit::cli::{Config, seal};
use testkit::record::{LIFE, claim_ref, name, response};

const MARKUP: &str = "</textarea>\"'><script>alert(1)</script>";

/// Writes a completed record with these bytes as its stored response, and returns its key.
fn complete(redis: &RedisServer, number: u64, response: Vec<u8>) -> String {
    let key = redis.in_flight(number);
    redis
        .write(
            &claim_ref(number, 1),
            Write::Complete {
                response: response.into(),
                record_ttl: LIFE,
            },
        )
        .unwrap();
    key
}

/// The steps share one Redis and one console, and each sees what the earlier ones have left.
#[tokio::test]
async fn each_state_has_its_time_line_and_only_the_changes_that_it_allows() {
    for redis in RedisServer::in_each_format() {
        let (config, url) = (Config::payments(json!({"in_flight": "wait"})), redis.url());
        let arguments = [
            "--config",
            &config.file(),
            "--trace-url",
            "http://127.0.0.1/trace",
        ];
        let operator = OnCall::start(&url, &arguments).await;

        let running = assert_the_page_of_each_state(&redis, &operator).await;
        assert_keys_without_a_record_get_404(&operator).await;
        assert_the_page_uses_the_records_rule_and_trace(&redis, &operator, &running).await;
        assert_a_changed_configuration_shows_at_once(&operator, &config, &running).await;
        assert_a_broken_configuration_allows_only_release(&redis, &operator, &config).await;
    }
}

/// Checks the four states, another program's value, a response that is cut off, and one too long to
/// show. Returns the key of the record that is in flight.
async fn assert_the_page_of_each_state(redis: &RedisServer, operator: &OnCall) -> String {
    let foreign = name(&claim_ref(9, 1));
    redis.command(&["SET", &foreign, "theirs"]);
    let running = redis.in_flight(1);
    // One byte is too short to be a stored response.
    let cut = complete(redis, 6, vec![9]);
    let long = complete(redis, 5, compress(response("ü".repeat(70_000).as_bytes())));

    let (unknown, forget) = (&["resolve", "release"][..], &["forget"][..]);
    // Each record, a text of its page, what the next retry gets, and the page's buttons.
    #[rustfmt::skip]
    let rows = [
        (&running, "The lease ends", "409 in-flight", &[][..]),
        (&redis.abandoned(2), "ended without an outcome", "With retain, the default, it", unknown),
        (&redis.failed(3), "responded with an error", "424 failed", unknown),
        (&redis.completed(4, b"paid"), "location: /payments/pay-1 paid", "status 201", forget),
        (&long, "The body is longer", "status 200", forget),
        (&cut, "can't be read", "503 store-unavailable", forget),
        (&foreign, "nor a compact record", "503 store-unavailable", &[]),
    ];

    for (key, says, next_retry, actions) in rows {
        let page = operator
            .record(key)
            .await
            .expect(200, says)
            .expect(200, key);
        let outlook = page.part("next-retry");
        assert!(
            outlook.contains(next_retry) && outlook.contains("assumes the default"),
            "{outlook}"
        );
        assert_eq!(page.actions(), actions, "{says}");
    }
    running
}

/// A key of 64 hexadecimal digits gets an explanation, and a malformed key gets none.
async fn assert_keys_without_a_record_get_404(operator: &OnCall) {
    operator
        .record(&name(&claim_ref(10, 1)))
        .await
        .expect(404, "The next request with its key runs");
    for record_id in ["00", &"g".repeat(64), &"0".repeat(65), &"%2A".repeat(64)] {
        operator
            .get(&format!("/records/{record_id}"))
            .await
            .expect(404, "no such page");
    }
}

/// The rule "payments" has `in_flight: wait`. The trace ID is escaped in its link.
async fn assert_the_page_uses_the_records_rule_and_trace(
    redis: &RedisServer,
    operator: &OnCall,
    running: &str,
) {
    redis.set_fields(
        running,
        &[
            ("rule", "payments"),
            ("trace", "4bf9/../?"),
            ("request", "req-7"),
        ],
    );

    let page = operator
        .record(running)
        .await
        .expect(200, "waits for the response for up to 10s");

    assert!(
        page.html
            .contains("href=\"http://127.0.0.1/trace/4bf9%2F%2E%2E%2F%3F\""),
        "{}",
        page.html
    );
    assert!(
        !page
            .expect(200, "req-7")
            .text()
            .contains("assumes the default")
    );
}

async fn assert_a_changed_configuration_shows_at_once(
    operator: &OnCall,
    config: &Config,
    running: &str,
) {
    std::fs::copy(
        Config::payments(json!({"mode": "shadow"})).file(),
        config.file(),
    )
    .unwrap();
    operator.record(running).await.expect(200, "not enforced");
}

async fn assert_a_broken_configuration_allows_only_release(
    redis: &RedisServer,
    operator: &OnCall,
    config: &Config,
) {
    config.put("filter.json", b"{");
    let page = operator
        .record(&redis.failed(11))
        .await
        .expect(200, "The configuration can't be read");
    assert_eq!(page.actions(), ["release"]);
}

#[tokio::test]
async fn markup_in_a_record_or_a_form_is_shown_as_text() {
    for redis in RedisServer::in_each_format() {
        let config = Config::payments(json!({}));
        let operator = OnCall::start(&redis.url(), &["--config", &config.file()]).await;

        // The markup is in a stored response, in a record's fields, and in each field of a form.
        let bytes = MARKUP.as_bytes();
        let mut encoder = ResponseEncoder::begin(200, [(bytes, bytes)], None).unwrap();
        encoder.push(bytes);
        let completed = complete(
            &redis,
            1,
            encoder.finish_with_trailers([(bytes, bytes)]).unwrap(),
        );

        let failed = redis.failed(2);
        redis.set_fields(
            &failed,
            &["rule", "request", "trace"].map(|name| (name, MARKUP)),
        );

        let header = format!("x-note: {MARKUP}");
        let fields = [
            ("by", MARKUP),
            ("note", MARKUP),
            ("body", MARKUP),
            ("headers", &header),
        ];
        let form = operator.form(&failed, &RESOLVE).await.with(&fields);
        let preview = operator.submit(&form).await;
        let confirmed = preview.form();

        for page in [
            operator.record(&completed).await,
            operator.overview().await,
            operator.search("0000").await,
            operator.record(&failed).await,
            preview,
            operator.submit(&confirmed.clone().to("edit")).await,
            operator.submit(&confirmed).await,
        ] {
            assert!(!page.expect(200, MARKUP).html.contains("<script>"));
        }
        assert_eq!(redis.field(&failed, "resolved_note"), MARKUP);
    }
}

#[tokio::test]
async fn a_sealed_response_is_shown_and_written_only_with_its_key() {
    const CARD: &str = "card 4111";
    for redis in RedisServer::in_each_format() {
        // This configuration encrypts with the key 2026-12, which is in the variable `KEY_a`.
        let config = seal::protected();
        let loaded = config::load(&std::fs::read(config.file()).unwrap()).unwrap();
        let protection = Encryption::load(&loaded.protect.unwrap(), seal::key).unwrap();
        let stored = compress(response(CARD.repeat(300).as_bytes()));
        let sealed = complete(
            &redis,
            1,
            protection.seal(&claim_ref(1, 1), stored, Timestamp::default()),
        );

        // In `("KEY_a", "a")` the variable gets its right key, and in `("KEY_a", "c")` a wrong one.
        let with_keys = async |keys: &[(&str, &str)]| {
            let mut command = console(&redis.url(), &["--config", &config.file()]);
            command.env_clear().envs(
                keys.iter()
                    .map(|(name, like)| (name, seal::key(like).unwrap())),
            );
            OnCall::from_command(command).await
        };
        let (keyless, with_wrong_key) = (
            with_keys(&[]).await,
            with_keys(&[("KEY_a", "c"), ("KEY_b", "b")]).await,
        );

        // Without a configuration, without keys, or with a wrong key, the body stays hidden.
        for operator in [
            &OnCall::start(&redis.url(), &[]).await,
            &keyless,
            &with_wrong_key,
        ] {
            let page = operator
                .record(&sealed)
                .await
                .expect(200, "encrypted with the key 2026-12");
            assert!(!page.html.contains(CARD));
        }

        let failed = assert_no_key_allows_release_but_not_resolve(&redis, &keyless).await;
        // With the right keys, it shows the body, and encrypts the operator's response.
        let operator = with_keys(&[("KEY_a", "a"), ("KEY_b", "b")]).await;
        operator.record(&sealed).await.expect(200, CARD);

        assert!(
            operator
                .change(&failed, &RESOLVE)
                .await
                .part("response")
                .contains("{\"id\":\"pay-7\"}")
        );
        assert!(!redis.record(&failed).contains("pay-7"));

        keyless
            .record(&failed)
            .await
            .expect(200, "Status 201, encrypted with the key 2026-12");

        // The failed record expired after `LIFE`, an hour. Resolving gave it the longer
        // `record_ttl`.
        let life = Duration::from_millis(redis.command(&["PTTL", &failed]).parse().unwrap());
        assert!(life > LIFE, "it has the rule's record_ttl: {life:?}");
    }
}

/// Returns the key of the record that could not be resolved, and so is still failed.
async fn assert_no_key_allows_release_but_not_resolve(
    redis: &RedisServer,
    keyless: &OnCall,
) -> String {
    let failed = redis.failed(2);
    let form = keyless.form(&failed, &RESOLVE).await;
    keyless
        .submit(&form.to("change"))
        .await
        .expect(409, "KEY_a has no key");
    keyless
        .change(&redis.failed(3), &RELEASE)
        .await
        .expect(200, "Released");
    failed
}
