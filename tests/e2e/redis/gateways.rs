//! HTTP gateways in front of Redis, through the compiled filter: how often the upstream ran, and
//! what a failing gateway does.
//!
//! A gateway takes Redis commands over HTTP. Its dialect is that of Webdis, or one of Upstash's
//! two.

use std::net::SocketAddr;

use serde_json::{Value, json};

use testkit::*;

fn plugin(dialect: &str, format: &str) -> Value {
    let mut plugin = plugin_with(json!({}));
    plugin["store"] = json!({"redis": {
        "cluster": "redis-gateway", "timeout": "8s", "format": format,
        "gateway": {"dialect": dialect, "authority": "redis.example.com"},
    }});
    plugin
}

/// Starts a Redis gateway, which runs until the second value is dropped.
async fn gateway(dialect: &str, redis: &Redis) -> (SocketAddr, Box<dyn Send>) {
    if dialect == "webdis" {
        let webdis = Webdis::start(redis.addr()).await;
        return (webdis.addr(), Box::new(webdis));
    }
    let upstash = Upstash::start(redis.addr()).await;
    (upstash.addr(), Box::new(upstash))
}

async fn envoy(gateway: SocketAddr, service: &FakeService, plugin: Value, token: &str) -> Envoy {
    let builder = Envoy::builder()
        .plugin(plugin)
        .vm_env("UPSTASH_REDIS_REST_TOKEN", token)
        .service_addr(service.addr());
    with_gateway(builder, gateway).start().await
}

const KEYS: usize = 12;
/// How many requests with each key are sent at once.
const DUPLICATES: usize = 8;
/// A header value that is not UTF-8.
const LATIN_1: &[u8; 2] = b"\xe9b";

/// Races duplicates over two Envoys on one gateway. One stores its records as Redis hashes, and
/// the other in the compact format, as Redis strings. The checks share these processes.
async fn runs_each_key_once(dialect: &str) {
    let (redis, service) = (Redis::start().await, FakeService::start().await);
    let (gateway, _running) = gateway(dialect, &redis).await;
    // The body has every byte value, and a header is not UTF-8. Both must survive the gateway.
    let body: Vec<u8> = (0..=255).cycle().take(5_000).collect();
    let reply = Reply::status(201)
        .header("x-part", LATIN_1)
        .chunk(body.clone());
    service.respond("/pay", reply);
    let writing = |format| envoy(gateway, &service, plugin(dialect, format), TOKEN);
    let (one, two) = tokio::join!(writing("hash"), writing("compact"));
    let keys: Vec<String> = (0..KEYS).map(|_| unique_key()).collect();

    assert_each_writes_its_format(&one, &two, &redis, &keys).await;
    race_duplicates(&one, &two, &keys).await;
    for key in &keys {
        for envoy in [&one, &two] {
            assert_replays_and_refuses_another_body(envoy, key, &body).await;
        }
        assert_eq!(service.executions_of(key), 1, "{key}");
    }

    // Redis has one record for each key, and nothing else.
    assert!(
        redis
            .command("DBSIZE")
            .await
            .starts_with(&format!(":{KEYS}\r"))
    );
    // A failure also reaches the ring, which is Redis's list of records that need a decision.
    super::ring::assert_first_failure_is_noted(&one, &service, &redis).await;
    tokio::join!(one.assert_sound(), two.assert_sound());
}

/// Either Envoy might win every race, so before the races each writes one record alone.
async fn assert_each_writes_its_format(one: &Envoy, two: &Envoy, redis: &Redis, keys: &[String]) {
    for (envoy, key, kind) in [(one, &keys[0], "hash"), (two, &keys[1], "string")] {
        assert_eq!(
            ask(envoy, Protocol::Http1, &Request::payment(key))
                .await
                .status,
            201,
            "{kind}"
        );
        let records = redis
            .command(&format!("SCAN 0 COUNT 100 TYPE {kind}"))
            .await;
        assert_eq!(records.matches("idem:").count(), 1, "{kind}: {records}");
    }
}

/// Sends the duplicates of all keys at once, spread over both Envoys and both protocols.
async fn race_duplicates(one: &Envoy, two: &Envoy, keys: &[String]) {
    let racers = keys
        .iter()
        .flat_map(|key| (0..DUPLICATES).map(move |nth| (key, nth)));
    let racers = racers.map(async |(key, nth)| {
        ask(
            [one, two][nth % 2],
            Protocol::BOTH[nth / 2 % 2],
            &Request::payment(key),
        )
        .await
    });
    for answer in all_at_once(racers).await {
        let is_refused = answer.kind() == refusal(409, "in-flight");
        assert!(
            is_refused || answer.status == 201,
            "{answer:?}\n{}",
            one.log_text()
        );
    }
}

/// `envoy` replays the key's response byte for byte, whichever Envoy has stored it.
async fn assert_replays_and_refuses_another_body(envoy: &Envoy, key: &str, body: &[u8]) {
    let (replay, _) = ask_until_decided(envoy, Protocol::Http1, &Request::payment(key)).await;
    assert_eq!(
        (replay.status, replay.is_replay()),
        (201, true),
        "{replay:?}"
    );
    assert!(
        replay.body == body && replay.header_lines("x-part") == [LATIN_1],
        "{replay:?}"
    );
    let other = Request::post("/pay").key(key).body("amount=2");
    assert_eq!(
        ask(envoy, Protocol::Http2, &other).await.kind(),
        refusal(422, "mismatch")
    );
}

/// `HOST=native` skips these tests. With the native module:
///
/// - HTTP gateways to Redis are not supported.
mod wasm_only {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn each_key_runs_once_over_webdis() {
        runs_each_key_once("webdis").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn each_key_runs_once_over_the_rest_dialect_of_upstash() {
        for dialect in ["upstash_resp2", "upstash_base64"] {
            runs_each_key_once(dialect).await;
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_gateway_that_fails_or_refuses_forwards_nothing() {
        // Each row has a dialect, Envoy's token, and what the log must say. Redis is down in all of
        // them.
        #[rustfmt::skip]
        let cases = [
            ("webdis", TOKEN, "the gateway sent no valid reply in time"),
            ("upstash_resp2", "stolen", "the gateway rejects the commands"),
            ("upstash_base64", TOKEN, "the gateway sent no valid reply in time"),
        ];
        for (dialect, token, says) in cases {
            let (mut redis, service) = (Redis::start().await, FakeService::start().await);
            let (gateway, _running) = gateway(dialect, &redis).await;
            let envoy = envoy(gateway, &service, plugin(dialect, "compact"), token).await;

            redis.kill();
            let key = unique_key();
            let refused = ask(&envoy, Protocol::Http1, &Request::payment(&key)).await;
            assert_eq!(
                refused.kind(),
                refusal(503, "store-unavailable"),
                "{dialect}: {refused:?}"
            );
            assert_eq!(service.executions_of(&key), 0);
            envoy.wait_log(says, PATIENCE).await;
            assert!(!envoy.log_contains(token));

            // With the right token, the refused key runs once Redis is back.
            redis.restart().await;
            if token == TOKEN {
                eventually("the store is back", async || {
                    ask(&envoy, Protocol::Http2, &Request::payment(&key))
                        .await
                        .status
                        == 200
                })
                .await;
                assert_eq!(service.executions_of(&key), 1, "{dialect}");
            }
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn an_envoy_without_the_token_does_not_start() {
        let refused = Envoy::builder()
            .plugin(plugin("upstash_resp2", "hash"))
            .try_start()
            .await;
        let log = refused.err().expect("it does not start");
        assert!(
            log.contains(
                "the VM has no token in its environment variable UPSTASH_REDIS_REST_TOKEN. \
                 Set UPSTASH_REDIS_REST_TOKEN to the token"
            ),
            "{log}"
        );
    }
}
