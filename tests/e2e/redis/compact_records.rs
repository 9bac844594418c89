//! With `"format": "compact"`, a record is one Redis string, and its response is compressed. With
//! `protect`, the response is also sealed: encrypted, with keys from the environment.

use serde_json::json;

use testkit::*;

const ITEM: &str = r#"{"card": "4111 1111 1111 1111", "amount": 100},"#;

/// A response of the service, and the size that its record must have in Redis.
struct Case {
    path: &'static str,
    body: Vec<u8>,
    stored_bytes: std::ops::Range<usize>,
}

fn cases() -> [Case; 3] {
    [
        // The record is mostly its own fields.
        Case {
            path: "/small",
            body: ITEM.as_bytes().to_vec(),
            stored_bytes: 0..500,
        },
        // 188,000 bytes of repeated text compress to almost nothing.
        Case {
            path: "/compressible",
            body: ITEM.repeat(4000).into_bytes(),
            stored_bytes: 0..2000,
        },
        // Random bytes don't compress, so this record is too large for one Redis command.
        Case {
            path: "/large",
            body: Rng::new(1).bytes(200_000),
            stored_bytes: 200_000..201_000,
        },
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn duplicates_run_once_and_each_response_is_replayed_from_a_sealed_string() {
    let (redis, service) = (Redis::start().await, FakeService::start().await);
    let mut plugin = on_redis(default_plugin(), Pace::PATIENT);
    plugin["store"]["redis"]["format"] = json!("compact");
    plugin["protect"] = json!({"keys": [{"id": "1", "env": "SEAL_KEY"}], "seal_with": "1", "hash_key_env": "HASH_KEY"});
    let builder = Envoy::builder()
        .workers(2)
        .plugin(plugin)
        .service_addr(service.addr());
    let builder = builder
        .vm_env("SEAL_KEY", &"1".repeat(64))
        .vm_env("HASH_KEY", &"2".repeat(64));
    let envoy = linked(builder, redis.addr(), Pace::PATIENT).start().await;

    for case in cases() {
        assert_runs_once_and_is_replayed(&envoy, &service, &case).await;
        envoy.assert_sound().await;

        // Each case deletes its record, so Redis has only this one.
        let record = redis.ask(&["KEYS", "*"]).await;
        assert_compressed_and_sealed(&redis, &record, &case).await;
        redis.ask(&["DEL", &record]).await;
    }
}

async fn assert_runs_once_and_is_replayed(envoy: &Envoy, service: &FakeService, case: &Case) {
    let (path, body) = (case.path, case.body.clone());
    service.respond(
        path,
        Reply::status(201)
            .header("location", "/cards/7")
            .chunk(body.clone()),
    );

    // Of 16 duplicates that arrive at once, one runs.
    let (key, request) = new_payment(path);
    let protocols = Protocol::BOTH.into_iter().cycle().take(16);
    let answers = all_at_once(protocols.map(|protocol| ask(envoy, protocol, &request))).await;
    let first = answers
        .iter()
        .find(|answer| answer.status == 201 && !answer.is_replay())
        .unwrap();
    assert!(first.body == body, "{path}");

    for protocol in Protocol::BOTH {
        let (retry, _) = ask_until_decided(envoy, protocol, &request).await;
        assert!(retry.replays(first), "{path}: {}", retry.status);
        assert_eq!(retry.header("location"), Some("/cards/7"));
    }

    // The same key with another body is refused.
    assert_eq!(
        ask(envoy, Protocol::Http1, &request.clone().body("amount=2"))
            .await
            .status,
        422
    );
    assert_eq!(service.executions_of(&key), 1, "{path}");
}

/// The record has the expected size, and shows neither the card's number nor the `location` header.
async fn assert_compressed_and_sealed(redis: &Redis, record: &str, case: &Case) {
    let path = case.path;
    let length: usize = redis.ask(&["STRLEN", record]).await.parse().unwrap();
    assert!(case.stored_bytes.contains(&length), "{path}: {length} B");
    let value = redis.command(&format!("GET {record}")).await;
    assert!(
        !value.contains("4111 1111") && !value.contains("/cards/7"),
        "{path}"
    );
}
