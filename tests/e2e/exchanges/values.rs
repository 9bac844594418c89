//! A retry whose JSON is written in another way is the same request, if the rule compares values.
//!
//! A *recipe* is a rule's setting `fingerprint`. By default it hashes a body's bytes, and with `as:
//! value` its JSON value. `previous` lists other recipes, whose records the rule also understands.
//!
//! `origin` is the service, and counts how often each key has reached it.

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

/// The recipe's part for the body: its value, without `sent_at`.
fn body() -> Value {
    json!({"as": "value", "exclude": ["/sent_at"]})
}

fn pay(key: &str, body: &str) -> Request {
    Request::post("/pay")
        .key(key)
        .header("content-type", "application/json")
        .body(body)
}

/// Old and new Envoys share a Redis while clients retry, so adjacent rollout steps overlap.
#[tokio::test(flavor = "multi_thread")]
async fn a_recipe_changes_under_load_and_only_other_requests_get_422() {
    const KEYS: usize = 24;
    let (redis, origin) = (Redis::start().await, Origin::start().await);
    let envoy = async |fingerprint: Value| {
        let mut plugin = on_redis(default_plugin(), Pace::PATIENT);
        plugin["rules"][0]["fingerprint"] = fingerprint;
        let builder = Envoy::builder()
            .workers(2)
            .plugin(plugin)
            .origin_addr(origin.addr());
        linked(builder, redis.addr(), Pace::PATIENT).start().await
    };

    // The three steps of a rollout: bytes only, bytes while knowing values, and values while
    // knowing bytes.
    let (old, changing, new) = tokio::join!(
        envoy(json!({})),
        envoy(json!({"previous": [{"body": body()}]})),
        envoy(json!({"body": body(), "previous": [{}]}))
    );

    for pair in [[&old, &changing], [&changing, &new]] {
        // Four clients run at once, two on each protocol.
        let lanes = (0..4).map(async |lane| {
            let (addrs, new) = (pair.map(Envoy::addr), new.addr());
            for number in 0..KEYS {
                let key = unique_key();
                // Both Envoys make records, and both replay each of them.
                let [first, other] = [addrs[number % 2], addrs[(number + 1) % 2]];
                let send = async |addr, body| {
                    send_once(addr, Protocol::BOTH[lane % 2], &pay(&key, body))
                        .await
                        .unwrap()
                };

                // Only records of the new recipe match a re-encoded body.
                let retried = WRITTEN[usize::from(first == new)];
                for (addr, body, is_replay) in [
                    (first, WRITTEN[0], false),
                    (other, retried, true),
                    (first, retried, true),
                ] {
                    let answer = send(addr, body).await;
                    assert_eq!(
                        (answer.status, answer.is_replay()),
                        (200, is_replay),
                        "{answer:?}"
                    );
                }

                assert_eq!(send(other, OTHER).await.kind(), refusal(422, "mismatch"));
                assert_eq!(origin.executions_of(&key), 1, "{key}");
            }
        });
        all_at_once(lanes).await;
    }

    // No Envoy has met a record whose recipe it doesn't know.
    for envoy in [&old, &changing, &new] {
        assert_eq!(envoy.metric("mismatches.recipe").await, 0);
    }
}

/// `make test-repeats` also runs these tests with the native module.
mod also_native {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_retry_in_other_words_is_replayed_on_both_stores_inline_and_detached() {
        for store in [Store::SharedData, Store::Redis] {
            let rule = json!({"fingerprint": {"body": body()}});
            for plugin in [plugin_with(rule.clone()), detached_plugin(rule)] {
                let setup = Deployment::start(store, plugin, |builder| {
                    with_execution(builder, &default_routes())
                })
                .await;
                for proto in Protocol::BOTH {
                    let key = unique_key();
                    let send = async |request: &Request| {
                        send_once(setup.first().addr(), proto, request)
                            .await
                            .unwrap()
                    };

                    let first = send(&pay(&key, WRITTEN[0])).await;
                    assert_eq!((first.status, first.is_replay()), (200, false), "{first:?}");
                    assert_eq!(
                        setup.origin.requests().pop().unwrap().body,
                        WRITTEN[0].as_bytes()
                    );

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
                    assert_eq!(setup.origin.executions_of(&key), 1);
                }
            }
        }
    }
}
