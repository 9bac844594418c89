//! Tests the embedded store with geometry changes, other plugins in its VM, and races across
//! workers.
//!
//! The geometry is the table's number of buckets and their size, which follow from `max_records`. A
//! namespace names one table in Envoy's shared data, and that table outlives a configuration. The
//! metric `conflicts` counts the duplicates that got 409.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use testkit::*;

/// The default configuration, with these settings for the embedded store.
fn with_store(store: Value) -> Value {
    let mut plugin = default_plugin();
    plugin["store"]["shared_data"] = store;
    plugin
}

/// Sends each of `keys` new keys `times` times at once, over as many connections. The service holds
/// the winners until all others were refused.
async fn race(envoy: &Envoy, service: &FakeService, proto: Protocol, keys: usize, times: usize) {
    let path = format!("/race/{proto:?}");
    let barrier = service.hold(&path);
    let keys: Vec<String> = (0..keys).map(|_| unique_key()).collect();
    let mut clients = Vec::new();
    let executed = envoy.metric("executed").await;
    let conflicts = envoy.metric("conflicts").await;

    // Over HTTP/2, all keys share `times` connections. Over HTTP/1.1, each request has its own.
    let connections = if proto == Protocol::Http2 { times } else { 0 };
    let shared =
        all_at_once((0..connections).map(async |_| H2::connect(envoy.addr()).await.unwrap())).await;
    for key in &keys {
        for nth in 0..times {
            let client = match shared.get(nth) {
                Some(connection) => Client::Http2(connection.clone()),
                None => Client::connect(envoy.addr(), proto).await,
            };
            clients.push((
                key.clone(),
                Request::post(&path).key(key).body("amount=1"),
                client,
            ));
        }
    }

    let racing = clients.into_iter().map(|(key, request, mut client)| {
        tokio::spawn(async move { (key, client.send(&request).await.unwrap()) })
    });
    let racing: Vec<_> = racing.collect();
    let losers = (keys.len() * (times - 1)) as u64;
    barrier.wait_arrived(keys.len(), PATIENCE).await;
    envoy
        .wait_metric("conflicts", conflicts + losers, PATIENCE)
        .await;
    assert_eq!(
        envoy.metric("in_flight").await,
        keys.len() as u64,
        "{proto:?}"
    );

    barrier.open();
    let mut won = BTreeMap::new();
    let mut refused = 0;
    for answer in racing {
        let (key, answer) = answer.await.unwrap();
        if answer.status == 200 && answer.header("idempotent-replayed").is_none() {
            assert!(
                won.insert(key, answer.body).is_none(),
                "{proto:?}: two winners"
            );
        } else {
            assert_eq!(
                answer.kind(),
                refusal(409, "in-flight"),
                "{proto:?}: {answer:?}"
            );
            refused += 1;
        }
    }

    assert_eq!((won.len(), refused), (keys.len(), losers), "{proto:?}");
    for key in &keys {
        assert_eq!(service.executions_of(key), 1, "{proto:?}");
    }

    // Every tenth key is retried, and gets its winner's response.
    for key in keys.iter().step_by(10) {
        let replay = ask(
            envoy,
            proto,
            &Request::post(&path).key(key).body("amount=1"),
        )
        .await;
        assert!(replay.is_replay());
        assert_eq!(&replay.body, &won[key]);
    }

    assert_eq!(envoy.metric("executed").await, executed + keys.len() as u64);
    envoy.settled().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn racing_duplicates_run_once_per_key_on_four_workers() {
    let (envoy, service) = Envoy::builder().workers(4).with_service().await;
    race(&envoy, &service, Protocol::Http2, 200, 20).await;
    // Each HTTP/1.1 request needs a connection of its own, so these are fewer.
    race(&envoy, &service, Protocol::Http1, 25, 20).await;
    assert!(envoy.workers_that_served().await >= 2);
    envoy.assert_sound().await;
}

/// `HOST=native` skips these tests. With the native module:
///
/// - The embedded store is a table of its own, which takes new limits at once.
mod wasm_only {
    use super::*;

    /// If a new geometry silently got an empty table, the keys in the old one would run again.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_changed_geometry_is_refused_without_a_new_namespace() {
        const RUNS: bool = false;
        const REPLAYED: bool = true;

        let (mut envoy, service) = Envoy::builder()
            .plugin(with_store(json!({"max_records": 1000})))
            .with_service()
            .await;

        let payments = Protocol::BOTH.map(|proto| (proto, new_payment("/pay")));
        // Sends both payments. Asserts whether they are replayed, and how often each has run by
        // then.
        let pay = async |envoy: &Envoy, is_replay: bool, runs: usize| {
            for (proto, (key, request)) in &payments {
                let answer = ask(envoy, *proto, request).await;
                assert_eq!(
                    (
                        answer.status,
                        answer.is_replay(),
                        service.executions_of(key)
                    ),
                    (200, is_replay, runs)
                );
            }
        };
        pay(&envoy, RUNS, 1).await;

        // Another `max_records` is refused, and the old configuration goes on.
        let why = envoy
            .reload_listener(with_store(json!({"max_records": 5000})))
            .await
            .unwrap_err();
        for part in ["1000", "5000", "namespace", "restart Envoy"] {
            assert!(why.contains(part), "{part:?} is not in {why}");
        }
        assert_eq!(envoy.stat("listener_manager.lds.update_rejected").await, 1);
        pay(&envoy, REPLAYED, 1).await;

        // These settings do not affect the geometry.
        let other_bounds =
            json!({"max_records": 1000, "max_bytes": 67_108_864, "when_full": "evict_completed"});
        envoy
            .reload_listener(with_store(other_bounds))
            .await
            .unwrap();
        pay(&envoy, REPLAYED, 1).await;

        // A new namespace is a new, empty table, so both payments run again.
        envoy
            .reload_listener(with_store(
                json!({"max_records": 5000, "namespace": "larger"}),
            ))
            .await
            .unwrap();
        pay(&envoy, RUNS, 2).await;
        pay(&envoy, REPLAYED, 2).await;

        // The original table still exists.
        envoy
            .reload_listener(with_store(json!({"max_records": 1000})))
            .await
            .unwrap();
        pay(&envoy, REPLAYED, 2).await;
    }

    /// Four more listeners run in the main one's VM. One has another plugin name, and one another
    /// root ID: each gets a table of its own. The last two name the same namespace.
    #[tokio::test(flavor = "multi_thread")]
    async fn plugins_of_one_vm_share_records_only_where_they_name_one_namespace() {
        let service = FakeService::start().await;
        let builder = || Envoy::builder().workers(4).service_addr(service.addr());
        let active = "wasm.envoy.wasm.runtime.v8.active";
        // An Envoy with the main listener alone shows how many VMs one plugin has.
        let alone = builder().start().await.stat(active).await;

        let mut builder = builder();
        // Each row has a listener, its plugin's name and root ID, and its store.
        #[rustfmt::skip]
        let cases = [
            ("by_name", "other", "idempotency", json!({})),
            ("by_root", "idempotency", "other", json!({})),
            ("joined", "third", "idempotency", json!({"namespace": "joined"})),
            ("joined_too", "fourth", "idempotency", json!({"namespace": "joined"})),
        ];
        for (listener, name, root_id, store) in cases {
            let mut filter = FilterSpec::new("idempotency", with_store(store));
            (filter.plugin_name, filter.root_id) = (Some(name.to_owned()), root_id.to_owned());
            builder = builder.listener(ListenerSpec::new(listener, Some(filter)));
        }
        let envoy = builder.start().await;

        assert!(alone > 0);
        assert_eq!(
            envoy.stat(active).await,
            alone,
            "the listeners share their VMs"
        );

        for proto in Protocol::BOTH {
            assert_only_one_namespace_shares_a_response(&envoy, &service, proto).await;
            assert_a_key_in_flight_is_free_in_other_namespaces(&envoy, &service, proto).await;
        }

        envoy.settled().await;
    }

    /// One key goes to each listener in turn. Only `joined_too` finds a record, that of `joined`.
    async fn assert_only_one_namespace_shares_a_response(
        envoy: &Envoy,
        service: &FakeService,
        proto: Protocol,
    ) {
        let (key, request) = new_payment("/pay");
        let mut runs = 0;

        for (name, is_replayed) in [
            ("main", false),
            ("by_name", false),
            ("by_root", false),
            ("joined", false),
            ("joined_too", true),
        ] {
            let first = send_once(envoy.addr_of(name), proto, &request)
                .await
                .unwrap();
            assert_eq!(
                (first.status, first.is_replay()),
                (200, is_replayed),
                "{proto:?} {name}: {first:?}"
            );
            let retry = send_once(envoy.addr_of(name), proto, &request)
                .await
                .unwrap();
            assert!(retry.replays(&first), "{proto:?} {name}");
            runs += usize::from(!is_replayed);
            assert_eq!(service.executions_of(&key), runs, "{proto:?} {name}");
        }
    }

    /// One key runs in all four tables at once. Meanwhile, each of the five listeners refuses it.
    async fn assert_a_key_in_flight_is_free_in_other_namespaces(
        envoy: &Envoy,
        service: &FakeService,
        proto: Protocol,
    ) {
        let barrier = service.hold("/held");
        let (key, request) = new_payment("/held");
        let names = ["main", "by_name", "by_root", "joined"];
        let start = async |name| {
            Client::connect(envoy.addr_of(name), proto)
                .await
                .start(&request)
                .await
        };
        let running = all_at_once(names.map(start)).await;
        barrier.wait_arrived(names.len(), PATIENCE).await;

        for name in names.into_iter().chain(["joined_too"]) {
            let refused = send_once(envoy.addr_of(name), proto, &request)
                .await
                .unwrap();
            assert_eq!(
                refused.problem_type().as_deref(),
                Some("in-flight"),
                "{proto:?} {name}"
            );
        }

        barrier.open();
        for answer in running {
            assert_eq!(answer.unwrap().finish().await.unwrap().status, 200);
        }
        assert_eq!(service.executions_of(&key), names.len());
    }
}
