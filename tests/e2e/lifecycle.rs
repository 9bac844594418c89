//! What the embedded store bears: another geometry, other plugins in its VM, and races on all workers.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use testkit::*;

fn with_store(store: Value) -> Value {
    let mut plugin = default_plugin();
    plugin["store"]["shared_data"] = store;
    plugin
}

/// Starting empty would run live keys again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_changed_geometry_is_refused_until_it_gets_a_namespace_of_its_own() {
    let origin = Origin::start().await;
    let mut envoy = Envoy::builder()
        .plugin(with_store(json!({"max_records": 1000})))
        .origin_addr(origin.addr())
        .start()
        .await;
    let keys = [unique_key(), unique_key()];
    let request = |key: &str| Request::post("/pay").key(key).body("amount=1");
    for (proto, key) in Protocol::BOTH.into_iter().zip(&keys) {
        assert_eq!(ask(&envoy, proto, &request(key)).await.status, 200);
    }
    let why = envoy.reload_listener(with_store(json!({"max_records": 5000}))).await.unwrap_err();
    for part in ["1000", "5000", "namespace", "restart Envoy"] {
        assert!(why.contains(part), "{part:?} is not in {why}");
    }
    assert_eq!(envoy.stat("listener_manager.lds.update_rejected").await, 1);
    for (proto, key) in Protocol::BOTH.into_iter().zip(&keys) {
        assert!(ask(&envoy, proto, &request(key)).await.is_replay());
    }
    // Neither of these is the table's shape.
    let other_bounds = json!({"max_records": 1000, "max_bytes": 67_108_864, "when_full": "evict_completed"});
    envoy.reload_listener(with_store(other_bounds)).await.unwrap();
    for (proto, key) in Protocol::BOTH.into_iter().zip(&keys) {
        assert!(ask(&envoy, proto, &request(key)).await.is_replay());
        assert_eq!(origin.executions_of(key), 1);
    }
    envoy.reload_listener(with_store(json!({"max_records": 5000, "namespace": "larger"}))).await.unwrap();
    for (proto, key) in Protocol::BOTH.into_iter().zip(&keys) {
        let run = ask(&envoy, proto, &request(key)).await;
        assert_eq!((run.status, run.is_replay()), (200, false));
        assert!(ask(&envoy, proto, &request(key)).await.is_replay());
        assert_eq!(origin.executions_of(key), 2);
    }
    // Back to the first: it is still there.
    envoy.reload_listener(with_store(json!({"max_records": 1000}))).await.unwrap();
    for (proto, key) in Protocol::BOTH.into_iter().zip(&keys) {
        assert!(ask(&envoy, proto, &request(key)).await.is_replay());
        assert_eq!(origin.executions_of(key), 2);
    }
}

/// Three more listeners beside the main one, all in the main one's VM: another plugin name, another root id, and
/// another plugin name with the main one's namespace.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plugins_of_one_vm_share_records_only_where_they_name_one_namespace() {
    let origin = Origin::start().await;
    let ours = |store: Value, change: fn(&mut FilterSpec)| {
        let mut filter = FilterSpec::new("idempotency", with_store(store));
        filter.vm_id = Some("one-vm".to_owned());
        change(&mut filter);
        Some(filter)
    };
    let listener = |name: &str, filter| ListenerSpec::new(name, filter);
    let start = async |with_others: bool| {
        let mut builder = Envoy::builder()
            .workers(4)
            .main(|main| main.filter = ours(json!({}), |_| {}))
            .origin_addr(origin.addr());
        if with_others {
            builder = builder
                .listener(listener(
                    "by_name",
                    ours(json!({}), |it| it.plugin_name = Some("other".to_owned())),
                ))
                .listener(listener("by_root", ours(json!({}), |it| it.root_id = "other".to_owned())))
                .listener(listener(
                    "joined",
                    ours(json!({"namespace": "joined"}), |it| it.plugin_name = Some("third".to_owned())),
                ))
                .listener(listener(
                    "joined_too",
                    ours(json!({"namespace": "joined"}), |it| it.plugin_name = Some("fourth".to_owned())),
                ));
        }
        builder.start().await
    };
    let active = "wasm.envoy.wasm.runtime.v8.active";
    let alone = {
        let envoy = start(false).await;
        envoy.stat(active).await
    };
    let envoy = start(true).await;
    assert!(alone > 0);
    assert_eq!(envoy.stat(active).await, alone, "the listeners share their VMs");
    for proto in Protocol::BOTH {
        let key = unique_key();
        let request = Request::post("/pay").key(&key).body("amount=1");
        let mut runs = 0;
        for (name, shared) in
            [("main", false), ("by_name", false), ("by_root", false), ("joined", false), ("joined_too", true)]
        {
            let first = send_once(envoy.addr_of(name), proto, &request).await.unwrap();
            assert_eq!((first.status, first.is_replay()), (200, shared), "{proto:?} {name}: {first:?}");
            let retry = send_once(envoy.addr_of(name), proto, &request).await.unwrap();
            assert!(retry.is_replay(), "{proto:?} {name}");
            assert_eq!(retry.body, first.body, "{proto:?} {name}");
            runs += usize::from(!shared);
            assert_eq!(origin.executions_of(&key), runs, "{proto:?} {name}");
        }
        // In flight in one, free in another.
        let barrier = Barrier::new();
        origin.on("/held", Behaviour::BarrierEcho(barrier.clone()));
        let key = unique_key();
        let request = Request::post("/held").key(&key).body("amount=1");
        let names = ["main", "by_name", "by_root", "joined"];
        let running: Vec<_> = names
            .map(|name| (envoy.addr_of(name), request.clone()))
            .into_iter()
            .map(|(addr, request)| tokio::spawn(async move { send_once(addr, proto, &request).await }))
            .collect();
        barrier.wait_arrived(names.len(), PATIENCE).await;
        for name in names.into_iter().chain(["joined_too"]) {
            let refused = send_once(envoy.addr_of(name), proto, &request).await.unwrap();
            assert_eq!(refused.problem_type().as_deref(), Some("in-flight"), "{proto:?} {name}");
        }
        barrier.open();
        for answer in running {
            assert_eq!(answer.await.unwrap().unwrap().status, 200);
        }
        assert_eq!(origin.executions_of(&key), names.len());
    }
    envoy.settled().await;
}

/// Sends each request `times` times at once over as many connections, and holds the winners at the barrier until all
/// others were refused.
async fn race(envoy: &Envoy, origin: &Origin, proto: Protocol, keys: usize, times: usize) {
    let barrier = Barrier::new();
    let path = format!("/race/{proto:?}");
    origin.on(&path, Behaviour::BarrierEcho(barrier.clone()));
    let keys: Vec<String> = (0..keys).map(|_| unique_key()).collect();
    let mut requests = Vec::new();
    let executed = envoy.metric("executed").await;
    let conflicts = envoy.metric("conflicts").await;
    match proto {
        Protocol::Http1 => {
            for key in &keys {
                for _ in 0..times {
                    let request = Request::post(&path).key(key).body("amount=1");
                    let client = Client::connect(envoy.addr(), proto).await;
                    requests.push((key.clone(), request, Some(client), None));
                }
            }
        }
        Protocol::Http2 => {
            for _ in 0..times {
                let client = std::sync::Arc::new(H2::connect(envoy.addr()).await.unwrap());
                for key in &keys {
                    let request = Request::post(&path).key(key).body("amount=1");
                    requests.push((key.clone(), request, None, Some(client.clone())));
                }
            }
        }
    }
    let racing: Vec<_> = requests
        .into_iter()
        .map(|(key, request, h1, h2)| {
            tokio::spawn(async move {
                let answer = match (h1, h2) {
                    (Some(mut client), _) => client.send(&request).await,
                    (None, Some(client)) => client.send(&request).await,
                    (None, None) => panic!("neither protocol"),
                };
                (key, answer.unwrap())
            })
        })
        .collect();
    let losers = (keys.len() * (times - 1)) as u64;
    barrier.wait_arrived(keys.len(), PATIENCE).await;
    envoy.wait_metric("conflicts", conflicts + losers, PATIENCE).await;
    assert_eq!(envoy.metric("in_flight").await, keys.len() as u64, "{proto:?}");
    barrier.open();
    let mut won = BTreeMap::new();
    let mut refused = 0;
    for answer in racing {
        let (key, answer) = answer.await.unwrap();
        if answer.status == 200 && answer.header("idempotent-replayed").is_none() {
            assert!(won.insert(key, answer.body).is_none(), "{proto:?}: two winners");
        } else {
            assert_eq!(answer.kind(), refusal(409, "in-flight"), "{proto:?}: {answer:?}");
            refused += 1;
        }
    }
    assert_eq!((won.len(), refused), (keys.len(), losers), "{proto:?}");
    for key in &keys {
        assert_eq!(origin.executions_of(key), 1, "{proto:?}");
    }
    for key in keys.iter().step_by(10) {
        let replay = ask(envoy, proto, &Request::post(&path).key(key).body("amount=1")).await;
        assert!(replay.is_replay());
        assert_eq!(&replay.body, &won[key]);
    }
    assert_eq!(envoy.metric("executed").await, executed + keys.len() as u64);
    envoy.settled().await;
}

// A01.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn racing_duplicates_run_once_per_key_on_four_workers() {
    let origin = Origin::start().await;
    let envoy =
        Envoy::builder().workers(4).plugin(plugin_with(json!({}))).origin_addr(origin.addr()).start().await;
    race(&envoy, &origin, Protocol::Http2, 200, 20).await;
    // Each HTTP/1.1 request needs a connection of its own, so these are fewer.
    race(&envoy, &origin, Protocol::Http1, 25, 20).await;
    assert!(envoy.workers_that_served().await >= 2);
    assert_eq!(envoy.metric("stale_writes").await, 0);
    assert_eq!(envoy.metric("store_errors").await, 0);
    assert_eq!(envoy.metric("unexpected_events").await, 0);
    assert_eq!(envoy.metric("host_errors").await, 0);
}
