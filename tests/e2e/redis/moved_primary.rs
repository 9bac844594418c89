//! Envoy follows a failover by health check (Sentinel), by DNS (managed endpoints), or by a new
//! connection to the same address.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};

use idempotency::request::key::hex;
use serde_json::json;

use testkit::*;

/// Pays with a new key.
async fn pay(envoy: &Envoy) -> (String, Response) {
    let key = unique_key();
    let answer = ask(
        envoy,
        Protocol::Http1,
        &Request::post("/pay").key(&key).body("amount=1"),
    )
    .await;
    (key, answer)
}

/// Starts a DNS server that answers every A query with 127.0.0.`last`. Returns its port.
async fn dns(last: Arc<AtomicU8>) -> u16 {
    let socket = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let port = socket.local_addr().unwrap().port();
    tokio::spawn(async move {
        let mut query = [0; 512];
        while let Ok((length, from)) = socket.recv_from(&mut query).await {
            let _ = socket
                .send_to(
                    &answer(&query[..length], last.load(Ordering::Relaxed)),
                    from,
                )
                .await;
        }
    });
    port
}

/// RFC 1035 section 4: the question again, and one A record for it.
fn answer(query: &[u8], last: u8) -> Vec<u8> {
    const HEADER_BYTES: usize = 12;
    /// The type A and the class IN, which follow the name.
    const A_IN: [u8; 4] = [0, 1, 0, 1];

    let name_bytes = query[HEADER_BYTES..]
        .iter()
        .position(|byte| *byte == 0)
        .unwrap()
        + 1;
    let question = &query[HEADER_BYTES..HEADER_BYTES + name_bytes + A_IN.len()];
    let is_ipv4 = question.ends_with(&A_IN);

    // The header has the query's ID, the flags of an answer, and the counts of its sections.
    let mut answer = [
        &query[..2],
        &[0x81, 0x80, 0, 1, 0, u8::from(is_ipv4), 0, 0, 0, 0],
        question,
    ]
    .concat();
    if is_ipv4 {
        // A pointer to the question's name, A, IN, a life of 1 s, and the 4 bytes of the address.
        answer.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 1, 0, 4, 127, 0, 0, last]);
    }
    answer
}

/// How Envoy reaches Redis.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Wiring {
    ThroughRedisProxy,
    Direct,
}

/// Why the former primary refuses writes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OldPrimary {
    /// It has become a replica.
    Demoted,
    /// It needs a replica to write, and has none left.
    WithoutReplica,
}

/// The former primary keeps its connections, and answers each write on them with an error.
#[tokio::test(flavor = "multi_thread")]
async fn an_address_that_follows_the_primary_gets_a_new_connection() {
    check_failover(Wiring::ThroughRedisProxy, OldPrimary::Demoted).await;
    check_failover(Wiring::ThroughRedisProxy, OldPrimary::WithoutReplica).await;
    check_failover(Wiring::Direct, OldPrimary::Demoted).await;
}

/// Envoy knows only the address of a relay, which is pointed at the new primary in the failover.
async fn check_failover(wiring: Wiring, old_primary: OldPrimary) {
    let old = Redis::start_with(&["--repl-diskless-sync-delay", "0"]).await;
    let (new, address) = (
        Redis::replica_of(old.addr()).await,
        Relay::to(old.addr()).await,
    );
    let service = FakeService::start().await;
    let builder = Envoy::builder()
        .workers(1)
        .plugin(on_redis(default_plugin(), Pace::STEADY));
    let builder = builder.service_addr(service.addr());
    let envoy = if wiring == Wiring::Direct {
        with_direct_link(builder.native(false), "redis-link", address.addr())
            .start()
            .await
    } else {
        linked(builder, address.addr(), Pace::STEADY).start().await
    };
    first_payment(&envoy).await;

    // One payment runs during the failover. Its result must reach the new primary.
    let (barrier, (key, request)) = (service.hold("/held"), new_payment("/held"));
    let running = begin(&envoy, Protocol::Http1, &request).await;
    barrier.wait_arrived(1, PATIENCE).await;

    if old_primary == OldPrimary::Demoted {
        old.fail_over_to(&new).await;
    } else {
        // This waits until the replica has all writes.
        old.wait_reply("PUBLISH mark 1\r\nWAIT 1 100", ":1\r\n+OK")
            .await;
        old.ask(&["CONFIG", "SET", "min-replicas-to-write", "1"])
            .await;
        new.ask(&["REPLICAOF", "NO", "ONE"]).await;
        old.wait_reply("INFO replication", "connected_slaves:0")
            .await;
    }
    // Only new connections go to the new primary.
    address.follow(new.addr());
    barrier.open();
    let first = running.finish().await.unwrap();

    first_payment(&envoy).await;
    envoy.settled().await;
    assert_replayed(&envoy, &service, Protocol::Http2, &request, &first).await;
    assert_eq!(service.executions_of(&key), 1);
}

/// `HOST=native` skips these tests. With the native module:
///
/// - Redis Cluster, Sentinel and TLS are set by `url`, `urls` and `sentinel`, not by clusters.
mod wasm_only {
    use super::*;

    /// All servers are in Envoy's cluster, and the health check lets only the primary in.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_sentinel_failover_is_followed() {
        let arguments = [
            "--min-replicas-to-write",
            "1",
            "--min-replicas-max-lag",
            "2",
            "--repl-diskless-sync-delay",
            "0",
        ];
        let mut old = Redis::start_with(&arguments).await;
        let of = format!("127.0.0.1 {}", old.addr().port());
        let replica =
            async || Redis::start_with(&[&arguments[..], &["--replicaof", &of]].concat()).await;
        let (one, two) = tokio::join!(replica(), replica());
        old.wait_reply("INFO replication", "min_slaves_good_slaves:2")
            .await;
        let _sentinel = redis::Sentinel::watching(&old).await;

        let service = FakeService::start().await;
        let plugin = on_redis(
            plugin_with(json!({"lock_ttl": "5s", "on_abandoned": "takeover"})),
            Pace::STEADY,
        );
        let builder = Envoy::builder()
            .workers(1)
            .plugin(plugin)
            .service_addr(service.addr());
        let patch = json!({
            "settings": {"op_timeout": Pace::STEADY.op_timeout},
            "redis_cluster": {
                // If no server is healthy, Envoy must use none. By default it would use all.
                "common_lb_config": {"healthy_panic_threshold": {"value": 0}},
                "load_assignment": {"endpoints": envoy::config::endpoints(&[old.addr(), one.addr(), two.addr()])},
                "health_checks": [{
                    "timeout": "1s", "interval": "0.25s", "no_traffic_interval": "0.25s",
                    "unhealthy_threshold": 1, "healthy_threshold": 1,
                    "tcp_health_check": {"send": {"text": hex(b"ROLE\r\n")}, "receive": [{"text": hex(b"$6\r\nmaster")}]},
                }],
            },
        });
        let envoy = with_link(builder, old.addr(), &patch).start().await;

        // Sixteen payments are completed and replicated before the primary dies.
        let mut firsts = vec![first_payment(&envoy).await];
        for _ in 0..15 {
            firsts.push(pay(&envoy).await);
        }
        eventually("the replicas have it", async || {
            let sizes = [
                one.command("DBSIZE").await,
                two.command("DBSIZE").await,
                old.command("DBSIZE").await,
            ];
            sizes[0] == sizes[2] && sizes[1] == sizes[2]
        })
        .await;

        old.kill();
        let killed = Instant::now();
        first_payment(&envoy).await;
        println!(
            "the store works again {:?} after its primary was killed",
            killed.elapsed()
        );
        assert!(
            killed.elapsed() < Duration::from_secs(15),
            "{:?}",
            killed.elapsed()
        );

        // A replica would refuse a new key, so twelve more payments check that none goes there.
        for _ in 0..12 {
            firsts.push(pay(&envoy).await);
        }
        for (key, first) in &firsts {
            assert_eq!(first.status, 200, "{first:?}");
            let replay = poll_until(PATIENCE, "the store works for each key", async || {
                let answer = ask(&envoy, Protocol::Http2, &Request::payment(key)).await;
                (answer.status == 200).then_some(answer)
            })
            .await;
            assert_eq!(
                (replay.is_replay(), &replay.body, service.executions_of(key)),
                (true, &first.body, 1)
            );
        }

        assert_no_key_ran_twice(&service);
    }

    /// This also covers the keys with which `first_payment` was refused.
    fn assert_no_key_ran_twice(service: &FakeService) {
        let runs = service
            .requests()
            .into_iter()
            .filter(|seen| seen.complete)
            .count();
        let keys: std::collections::BTreeSet<_> = service
            .requests()
            .into_iter()
            .map(|seen| seen.key().map(<[u8]>::to_vec))
            .collect();
        assert_eq!(runs, keys.len(), "a key ran twice");
    }

    /// A managed Redis moves the primary's DNS name when the primary dies or is demoted.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_name_that_moves_to_the_new_primary_is_followed() {
        for dies in [false, true] {
            let mut old = Redis::start_with(&["--repl-diskless-sync-delay", "0"]).await;
            let new = Redis::replica_of(old.addr()).await;
            // The same port at another address leads to the replica.
            let _relay = Relay::at(([127, 0, 0, 2], old.addr().port()).into(), new.addr()).await;
            // The name resolves to 127.0.0.1, the old primary, until this becomes 2.
            let last = Arc::new(AtomicU8::new(1));
            let (dns, service) = (dns(Arc::clone(&last)).await, FakeService::start().await);

            let plugin = on_redis(
                plugin_with(json!({"lock_ttl": "5s", "on_abandoned": "takeover"})),
                Pace::STEADY,
            );
            let builder = Envoy::builder()
                .workers(1)
                .plugin(plugin)
                .service_addr(service.addr());
            let patch = json!({
                "settings": {"op_timeout": Pace::STEADY.op_timeout},
                "redis_cluster": {
                    "type": "STRICT_DNS", "dns_lookup_family": "V4_ONLY", "dns_refresh_rate": "0.5s",
                    "load_assignment": {"endpoints": [{"lb_endpoints": [{"endpoint": {"address": {"socket_address": {
                        "address": "redis.test", "port_value": old.addr().port()}}}}]}]},
                    "typed_dns_resolver_config": {"name": "envoy.network.dns_resolver.cares", "typed_config": {
                        "@type": "type.googleapis.com/envoy.extensions.network.dns_resolver.cares.v3.CaresDnsResolverConfig",
                        "resolvers": [{"socket_address": {"address": "127.0.0.1", "port_value": dns}}],
                    }},
                },
            });
            let envoy = with_link(builder, old.addr(), &patch).start().await;

            let (key, first) = first_payment(&envoy).await;
            eventually("the replica has it", async || {
                new.command("DBSIZE").await == old.command("DBSIZE").await
            })
            .await;

            // The replica is promoted. While the name still leads to the old primary, payments are
            // refused.
            assert!(new.command("REPLICAOF NO ONE").await.starts_with("+OK"));
            if dies {
                old.kill();
            } else {
                let of = format!("REPLICAOF 127.0.0.1 {}", new.addr().port());
                assert!(old.command(&of).await.starts_with("+OK"));
            }
            let moved = Instant::now();
            let (refused, answer) = pay(&envoy).await;
            assert_eq!(
                answer.kind(),
                refusal(503, "store-unavailable"),
                "{dies}: {answer:?}"
            );
            assert_eq!(service.executions_of(&refused), 0);

            last.store(2, Ordering::Relaxed);
            first_payment(&envoy).await;
            println!(
                "dies: {dies}: the store works again after {:?}",
                moved.elapsed()
            );
            assert_replayed(
                &envoy,
                &service,
                Protocol::Http2,
                &Request::payment(key),
                &first,
            )
            .await;
        }
    }
}
