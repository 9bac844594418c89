//! With `"format": "compact"`, a record is one Redis string, and its response is compressed. With
//! `protect`, the response is also sealed: encrypted, with keys from the environment.

use serde_json::json;

use testkit::*;

const ITEM: &str = r#"{"card": "4111 1111 1111 1111", "amount": 100},"#;

#[tokio::test(flavor = "multi_thread")]
async fn duplicates_run_once_and_each_response_is_replayed_from_a_sealed_string() {
    let (redis, origin) = (Redis::start().await, Origin::start().await);
    let mut plugin = on_redis(default_plugin(), Pace::PATIENT);
    plugin["store"]["redis"]["format"] = json!("compact");
    plugin["protect"] = json!({"keys": [{"id": "1", "env": "SEAL_KEY"}], "seal_with": "1", "hash_key_env": "HASH_KEY"});
    let builder = Envoy::builder()
        .workers(2)
        .plugin(plugin)
        .origin_addr(origin.addr());
    let builder = builder
        .vm_env("SEAL_KEY", &"1".repeat(64))
        .vm_env("HASH_KEY", &"2".repeat(64));
    let envoy = linked(builder, redis.addr(), Pace::PATIENT).start().await;

    // The last body stays too large for one command.
    // Each row has the range of the record's size: a small body with the record's own fields,
    // 188,000 bytes that compress to almost nothing, and random bytes that don't compress.
    for (path, body, stored_bytes) in [
        ("/small", ITEM.as_bytes().to_vec(), 0..500),
        ("/compressible", ITEM.repeat(4000).into_bytes(), 0..2000),
        ("/large", Rng::new(1).bytes(200_000), 200_000..201_000),
    ] {
        origin.respond(
            path,
            Reply::status(201)
                .header("location", "/cards/7")
                .chunk(body.clone()),
        );

        // Of 16 duplicates that arrive at once, one runs.
        let (key, request) = new_payment(path);
        let protocols = Protocol::BOTH.into_iter().cycle().take(16);
        let answers = all_at_once(protocols.map(|protocol| ask(&envoy, protocol, &request))).await;
        let first = answers
            .iter()
            .find(|answer| answer.status == 201 && !answer.is_replay())
            .unwrap();
        assert!(first.body == body, "{path}");
        for protocol in Protocol::BOTH {
            let (retry, _) = ask_until_decided(&envoy, protocol, &request).await;
            assert!(retry.replays(first), "{path}: {}", retry.status);
            assert_eq!(retry.header("location"), Some("/cards/7"));
        }
        assert_eq!(
            ask(&envoy, Protocol::Http1, &request.clone().body("amount=2"))
                .await
                .status,
            422
        );
        assert_eq!(origin.executions_of(&key), 1, "{path}");

        // Redis has only this record, which shows neither the card nor the location.
        envoy.assert_sound().await;
        let record = redis.ask(&["KEYS", "*"]).await;
        let length: usize = redis.ask(&["STRLEN", &record]).await.parse().unwrap();
        assert!(stored_bytes.contains(&length), "{path}: {length} B");
        let value = redis.command(&format!("GET {record}")).await;
        assert!(
            !value.contains("4111 1111") && !value.contains("/cards/7"),
            "{path}"
        );
        // The next row must find its record alone too.
        redis.ask(&["DEL", &record]).await;
    }
}
