//! Floods of distinct keys against the embedded store: its memory stays bounded, and claims in
//! flight survive.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use testkit::*;

const CONNECTIONS: usize = 24;
/// How many requests a connection writes before it reads their responses.
const PIPELINED: usize = 50;
/// The response to every request of a flood.
const BODY: &str =
    "paid-paid-paid-paid-paid-paid-paid-paid-paid-paid-paid-paid-paid-paid-paid-paid-";

/// Sends `count` distinct keys that begin with `salt`. Returns how many got the upstream's
/// response, and the duration.
async fn flood(addr: SocketAddr, salt: &str, count: u64) -> (u64, Duration) {
    let (started, keys) = (Instant::now(), Vec::from_iter(0..count));
    // The keys are spread over 16 callers, so that none exceeds its share of the table.
    let request = |key: &u64| {
        Request::post("/flood")
            .account(format!("a{}", key % 16))
            .key(format!("{salt}{key}"))
    };

    let connections = keys
        .chunks(keys.len().div_ceil(CONNECTIONS))
        .map(async |keys| {
            let (mut client, mut served) = (H1::connect(addr).await.unwrap(), 0);
            for keys in keys.chunks(PIPELINED) {
                let requests: Vec<_> = keys
                    .iter()
                    .map(|key| client::h1::encode(&request(key)))
                    .collect();
                client.write_raw(&requests.concat()).await.unwrap();
                for _ in keys {
                    let answer = tokio::time::timeout(PATIENCE, client.read_response())
                        .await
                        .unwrap()
                        .unwrap();
                    served += u64::from(answer.status == 200 && answer.body == BODY.as_bytes());
                }
            }
            served
        });

    (
        all_at_once(connections).await.into_iter().sum(),
        started.elapsed(),
    )
}

/// Starts an Envoy that routes `/flood` to `answering`, a cheap server that records nothing, and
/// the rest to the recording `service`.
async fn flooded(plugin: Value, answering: &Server) -> (Envoy, FakeService) {
    let flood =
        |prefix: &str| json!({"match": {"prefix": prefix}, "route": {"cluster": "answering"}});
    let rest = json!({"match": {"prefix": "/"}, "route": {"cluster": "origin", "timeout": "900s"}});
    Envoy::builder()
        .plugin(plugin)
        .component_log_level("wasm:warning")
        .hcm_patch(json!({"access_log": null, "generate_request_id": false, "stream_idle_timeout": "900s"}))
        .routes(vec![flood("/flood"), rest])
        .extra_cluster(envoy::config::cluster("answering", answering.addr, true))
        .with_service()
        .await
}

/// `make test-rest` leaves these tests to `make test-repeats`, because they take longest.
mod longest {
    use super::*;

    /// The flood uses HTTP/1.1 pipelining for speed. The claims that must survive it use both
    /// protocols. See envoyproxy/envoy#28339, envoyproxy/envoy#17217 and gofiber/fiber#3262.
    #[tokio::test(flavor = "multi_thread")]
    async fn floods_of_distinct_keys_leave_memory_bounded_and_live_claims_alone() {
        const MAX_RECORDS: u64 = 10_000;
        // The first flood fills the table, which takes some 15,000 keys. During the other two,
        // memory must not grow. Each row has a name, the prefix of its keys, and their number.
        const FLOODS: [(&str, &str, u64); 3] = [
            ("the first flood", "a", 30_000),
            ("the second flood", "b", 90_000),
            ("the third flood", "c", 20_000),
        ];
        // The lease is short, so the held claims depend on their renewals during the floods.
        let mut plugin = plugin_with(json!({"lock_ttl": "4s", "on_abandoned": "takeover"}));
        plugin["store"]["shared_data"] =
            json!({"max_records": MAX_RECORDS, "when_full": "evict_completed"});
        let answering = frames::start(|stream| frames::ok(stream, BODY.as_bytes()));
        let (envoy, service) = flooded(plugin, &answering).await;

        // Two payments stay in flight at the service throughout.
        let barrier = service.hold("/held");
        let mut live = Vec::new();
        for proto in Protocol::BOTH {
            let (key, request) = new_payment("/held");
            let pending = begin(&envoy, proto, &request).await;
            live.push((proto, key, request, pending));
        }
        barrier.wait_arrived(live.len(), PATIENCE).await;

        let mut sent = 0;
        let mut memory = Vec::new();
        for (name, prefix, count) in FLOODS {
            let (served, took) = flood(envoy.addr(), prefix, count).await;
            assert_eq!(
                served, count,
                "{name}: every request is answered by the upstream"
            );
            sent += count;

            let rss = envoy.rss_bytes();
            println!(
                "{name}: {count} keys in {took:.1?}, {:.0}/s; evictions {}, RSS {:.1} MiB",
                count as f64 / took.as_secs_f64(),
                envoy.metric("evictions").await,
                rss as f64 / f64::from(1 << 20)
            );
            memory.push(rss);

            for (proto, key, request, _) in &live {
                let duplicate = ask(&envoy, *proto, request).await;
                assert_eq!(
                    duplicate.kind(),
                    refusal(409, "in-flight"),
                    "{name}, {proto:?}: {duplicate:?}"
                );
                assert_eq!(service.executions_of(key), 1);
            }
        }

        // The two further executions are the held payments.
        assert_eq!(envoy.metric("executed").await, sent + 2);
        assert_eq!(envoy.metric("store_full").await, 0);
        assert_eq!(envoy.metric("stale_writes").await, 0);
        // All but the records that the table holds were evicted, and it holds less than twice
        // `MAX_RECORDS`.
        let evictions = envoy.metric("evictions").await;
        assert!(
            (sent - 2 * MAX_RECORDS..sent).contains(&evictions),
            "{evictions} evictions of {sent}"
        );

        // After the first flood, memory grows by at most 4 %.
        for later in &memory[1..] {
            assert!(
                *later <= memory[0] + memory[0] / 25,
                "memory grows: {memory:?}"
            );
        }

        // The held payments end, and their responses are stored.
        barrier.open();
        for (proto, _, request, pending) in live {
            let answer = pending.finish().await.unwrap();
            assert_eq!(
                (answer.status, answer.header("idempotent-replayed")),
                (200, None),
                "{proto:?}"
            );
            assert_replayed(&envoy, &service, proto, &request, &answer).await;
        }
    }
}
