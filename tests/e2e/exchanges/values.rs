//! A retry whose JSON is written in another way is the same request, if the rule compares values.
//!
//! A rule's `fingerprint` hashes a body's bytes by default, and its JSON value with `as: value`.
//! `previous` lists other fingerprint specs, whose records the rule also understands.

use serde_json::{Value, json};

use crate::execution::detached::detached_plugin;
use testkit::*;

/// One payment in three spellings, each with its own `sent_at`.
const WRITTEN: [&str; 3] = [
    r#"{"amount": 100, "to": {"iban": "DE1", "name": "\u00e4"}, "sent_at": 1}"#,
    r#"{"to":{"name":"ä","iban":"DE1"},"amount":1e2,"sent_at":2}"#,
    "{\"sent_at\":3,\n \"amount\":100.0,\n \"to\":{\"iban\":\"DE1\",\"name\":\"ä\"}}",
];
/// Another payment: the amount differs.
const OTHER: &str = r#"{"amount": 101, "to": {"iban": "DE1", "name": "ä"}, "sent_at": 1}"#;

/// The fingerprint spec's part for the body: its value, without `sent_at`.
fn body() -> Value {
    json!({"as": "value", "exclude": ["/sent_at"]})
}

fn pay(key: &str, body: &str) -> Request {
    Request::post("/pay")
        .key(key)
        .header("content-type", "application/json")
        .body(body)
}

const CLIENTS: usize = 4;
const PAYMENTS_OF_A_CLIENT: usize = 24;

/// Two Envoys that run at the same time during a rollout.
struct Pair<'a> {
    /// It gets the first request, and so creates the record.
    first: &'a Envoy,
    other: &'a Envoy,
    /// The retries' body.
    retried: &'static str,
}

/// A payment runs once, both Envoys replay it, and another payment with its key is a mismatch.
async fn assert_both_replay(pair: &Pair<'_>, service: &FakeService, proto: Protocol) {
    let key = unique_key();
    for (envoy, body, is_replay) in [
        (pair.first, WRITTEN[0], false),
        (pair.other, pair.retried, true),
        (pair.first, pair.retried, true),
    ] {
        let answer = send_once(envoy.addr(), proto, &pay(&key, body))
            .await
            .unwrap();
        assert_eq!(
            (answer.status, answer.is_replay()),
            (200, is_replay),
            "{answer:?}"
        );
    }

    let refused = send_once(pair.other.addr(), proto, &pay(&key, OTHER))
        .await
        .unwrap();
    assert_eq!(refused.kind(), refusal(422, "mismatch"));
    assert_eq!(service.executions_of(&key), 1, "{key}");
}

/// A rollout changes the spec in three steps. Envoys of two adjacent steps run at the same time,
/// and share a Redis.
#[tokio::test(flavor = "multi_thread")]
async fn the_fingerprint_spec_changes_under_load_and_only_different_requests_get_422() {
    let (redis, service) = (Redis::start().await, FakeService::start().await);
    let start = async |fingerprint: Value| {
        let mut plugin = on_redis(default_plugin(), Pace::PATIENT);
        plugin["rules"][0]["fingerprint"] = fingerprint;
        let builder = Envoy::builder()
            .workers(2)
            .plugin(plugin)
            .service_addr(service.addr());
        linked(builder, redis.addr(), Pace::PATIENT).start().await
    };

    // `old` knows only bytes. `changing` hashes bytes, and also understands records of values.
    // `new` hashes values, and also understands records of bytes.
    let (old, changing, new) = tokio::join!(
        start(json!({})),
        start(json!({"previous": [{"body": body()}]})),
        start(json!({"body": body(), "previous": [{}]}))
    );

    // Only a record that `new` has created matches a retry in another spelling.
    #[rustfmt::skip]
    let stages = [
        [
            Pair { first: &old, other: &changing, retried: WRITTEN[0] },
            Pair { first: &changing, other: &old, retried: WRITTEN[0] },
        ],
        [
            Pair { first: &changing, other: &new, retried: WRITTEN[0] },
            Pair { first: &new, other: &changing, retried: WRITTEN[1] },
        ],
    ];
    for pairs in &stages {
        // The clients run at once, half of them on each protocol. Each alternates between the
        // pairs.
        let clients = (0..CLIENTS).map(async |client| {
            let proto = Protocol::BOTH[client % 2];
            for number in 0..PAYMENTS_OF_A_CLIENT {
                assert_both_replay(&pairs[number % 2], &service, proto).await;
            }
        });
        all_at_once(clients).await;
    }

    // No Envoy has met a record whose fingerprint spec it doesn't know.
    for envoy in [&old, &changing, &new] {
        assert_eq!(envoy.metric("mismatches.recipe").await, 0);
    }
}

/// `make test-repeats` also runs these tests with the native module.
mod also_native {
    use super::*;

    async fn assert_each_spelling_is_replayed(setup: &Deployment, proto: Protocol) {
        let key = unique_key();
        let send = async |request: &Request| {
            send_once(setup.first().addr(), proto, request)
                .await
                .unwrap()
        };

        let first = send(&pay(&key, WRITTEN[0])).await;
        assert_eq!((first.status, first.is_replay()), (200, false), "{first:?}");
        // The service gets the bytes as the client has written them.
        assert_eq!(
            setup.service.requests().pop().unwrap().body,
            WRITTEN[0].as_bytes()
        );

        // Each spelling is a retry: whole, in chunks of arbitrary sizes, and with a trailer.
        for written in WRITTEN {
            for request in [
                pay(&key, written),
                pay(&key, written).chunked(&[1, 30, 7]),
                pay(&key, written).chunked(&[40]).trailer("x-sum", "1"),
            ] {
                assert!(send(&request).await.is_replay(), "{request:?}");
            }
        }

        assert_eq!(
            send(&pay(&key, OTHER)).await.kind(),
            refusal(422, "mismatch")
        );
        assert_eq!(setup.service.executions_of(&key), 1);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_retry_with_equivalent_json_is_replayed_on_both_stores_inline_and_detached() {
        for store in [Store::SharedData, Store::Redis] {
            let rule = json!({"fingerprint": {"body": body()}});
            for plugin in [plugin_with(rule.clone()), detached_plugin(rule)] {
                let setup = Deployment::start(store, plugin, |builder| {
                    with_execution(builder, &default_routes())
                })
                .await;
                for proto in Protocol::BOTH {
                    assert_each_spelling_is_replayed(&setup, proto).await;
                }
            }
        }
    }
}
