//! Tests a Redis Cluster with cross-shard batches, slot migration, failover and a dead shard.
//!
//! The cluster has three shards. Nodes 0 to 2 begin as their primaries, and nodes 3 to 5 as their
//! replicas. A record's name hashes to a slot, and each shard has a third of the slots. The filter
//! groups slots into ranges, and learns which ranges don't answer.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use idempotency::config::parse_duration;
use idempotency::store::redis::slot::range_of_slot;
use serde_json::json;

use testkit::redis_cluster::{SHARDS, SLOTS, Slots};
use testkit::*;

/// Starts an Envoy on the cluster, and waits until it knows all nodes.
async fn envoy(cluster: &RedisCluster, service: &FakeService, pace: Pace, workers: usize) -> Envoy {
    let mut plugin = on_redis(plugin_with(rule(pace)), pace);
    plugin["store"]["redis"]["streams"] = json!(16);
    let builder = Envoy::builder()
        .workers(workers)
        .plugin(plugin)
        .service_addr(service.addr());
    let envoy = linked_to_cluster(builder, &cluster.addrs(), pace)
        .start()
        .await;
    wait_for_members(&envoy, cluster.nodes.len()).await;
    envoy
}

/// Waits until Envoy's map of the slots has this many nodes. A failed node is not among them.
async fn wait_for_members(envoy: &Envoy, nodes: usize) {
    eventually(&format!("Envoy knows {nodes} nodes"), async || {
        envoy.stat("cluster.redis.membership_total").await == nodes as u64
    })
    .await;
}

/// The scope is constant, so a key alone decides its slot. The lease suits the timeouts of `pace`.
fn rule(pace: Pace) -> serde_json::Value {
    let lock_ttl = if pace == Pace::PATIENT { "60s" } else { "5s" };
    json!({"scope": [{"constant": "test"}], "lock_ttl": lock_ttl, "on_abandoned": "takeover"})
}

/// Tells the slot of an idempotency key, and finds keys for given slots.
fn slots_of_keys() -> Slots {
    Slots::under(&on_redis(plugin_with(rule(Pace::CLUSTER)), Pace::CLUSTER))
}

/// The result of one request.
#[derive(Clone, Debug)]
struct Shot {
    key: String,
    at: Instant,
    took: Duration,
    status: u16,
    /// The type of the refusal, if it is one.
    kind: Option<String>,
    is_replay: bool,
}

async fn shoot(client: &mut Client, key: &str) -> Shot {
    let at = Instant::now();
    let answer = client
        .send(&Request::payment(key))
        .await
        .expect("an answer");
    let (status, kind) = answer.kind();
    Shot {
        key: key.to_owned(),
        at,
        took: at.elapsed(),
        status,
        kind,
        is_replay: answer.is_replay(),
    }
}

/// Clients that pay with new keys until they are stopped: each key until it is replayed, or `tries`
/// times.
struct Load {
    stop: Arc<AtomicBool>,
    shots: Arc<Mutex<Vec<Shot>>>,
    clients: Vec<tokio::task::JoinHandle<()>>,
}

impl Load {
    fn start(
        envoys: &[&Envoy],
        clients: usize,
        tries: usize,
        keys: impl Fn() -> String + Send + Sync + 'static,
    ) -> Load {
        let (stop, shots, keys) = (Arc::default(), Arc::default(), Arc::new(keys));
        let mut load = Load {
            stop,
            shots,
            clients: Vec::new(),
        };

        for number in 0..clients {
            let (stop, shots, keys) = (
                Arc::clone(&load.stop),
                Arc::clone(&load.shots),
                Arc::clone(&keys),
            );
            let (addr, protocol) = (
                envoys[number % envoys.len()].addr(),
                Protocol::BOTH[number / envoys.len() % 2],
            );
            load.clients.push(tokio::spawn(async move {
                let mut client = Client::connect(addr, protocol).await;
                while !stop.load(Ordering::Relaxed) {
                    let key = keys();
                    for _ in 0..tries {
                        let shot = shoot(&mut client, &key).await;
                        let (is_over, was_refused) = (shot.is_replay, shot.status != 200);
                        shots.lock().unwrap().push(shot);
                        if is_over || stop.load(Ordering::Relaxed) {
                            break;
                        }
                        if was_refused {
                            // A client's pause between two tries.
                            tokio::time::sleep(Duration::from_millis(20)).await;
                        }
                    }
                }
            }));
        }
        load
    }

    fn count(&self, which: impl Fn(&Shot) -> bool) -> usize {
        self.shots
            .lock()
            .unwrap()
            .iter()
            .filter(|shot| which(shot))
            .count()
    }

    /// Waits until `count` shots satisfy `which`.
    async fn wait(&self, count: usize, what: &str, which: impl Fn(&Shot) -> bool) {
        eventually(what, async || self.count(&which) >= count).await;
    }

    async fn end(self) -> Vec<Shot> {
        self.stop.store(true, Ordering::Relaxed);
        for client in self.clients {
            client.await.expect("a client");
        }
        Arc::into_inner(self.shots).unwrap().into_inner().unwrap()
    }
}

/// Retries each key until it is replayed. Returns how often the service has run each.
async fn audit(
    envoy: &Envoy,
    service: &FakeService,
    keys: BTreeSet<String>,
) -> BTreeMap<String, usize> {
    let all: Vec<String> = keys.into_iter().collect();
    let probes = all.chunks(all.len().div_ceil(16).max(1)).map(async |part| {
        let mut client = Client::connect(envoy.addr(), Protocol::Http2).await;
        for key in part {
            eventually(&format!("a replay of {key}"), async || {
                shoot(&mut client, key).await.is_replay
            })
            .await;
        }
    });
    all_at_once(probes).await;

    let mut runs: BTreeMap<String, usize> = all.into_iter().map(|key| (key, 0)).collect();
    for seen in service.requests().iter().filter(|seen| seen.complete) {
        let key = String::from_utf8(seen.key().unwrap_or_default().to_vec()).unwrap();
        if let Some(runs) = runs.get_mut(&key) {
            *runs += 1;
        }
    }
    runs
}

fn keys_of(shots: &[Shot]) -> BTreeSet<String> {
    shots.iter().map(|shot| shot.key.clone()).collect()
}

/// Returns response counts by kind, and the p50, p99 and maximum latency.
fn summary<'a>(shots: impl Iterator<Item = &'a Shot>) -> (BTreeMap<String, usize>, [Duration; 3]) {
    let (mut kinds, mut times) = (BTreeMap::new(), Vec::new());
    for shot in shots {
        let success = if shot.is_replay { "replay" } else { "first" };
        let kind = shot.kind.as_deref().unwrap_or(success);
        *kinds.entry(format!("{} {kind}", shot.status)).or_default() += 1;
        times.push(shot.took);
    }

    times.sort();
    let share = |of: usize| {
        times
            .get(times.len() * of / 100)
            .or(times.last())
            .copied()
            .unwrap_or_default()
    };
    (kinds, [share(50), share(99), share(100)])
}

/// How many of Redis's redirects this Envoy has followed.
async fn redirects(envoy: &Envoy) -> u64 {
    envoy
        .stat("cluster.redis.upstream_internal_redirect_succeeded_total")
        .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_shard_fails_its_own_keys_only() {
    // A failover could lose acknowledged writes, so this test turns failovers off.
    let cluster = RedisCluster::start(&["--cluster-replica-no-failover", "yes"]).await;
    let (service, slots) = (FakeService::start().await, slots_of_keys());
    let envoy = envoy(&cluster, &service, Pace::CLUSTER, 1).await;

    // 48 clients send each new key up to twice.
    let load = Load::start(&[&envoy], 48, 2, unique_key);
    load.wait(200, "load", |shot| shot.is_replay).await;

    // Shard 0 hangs.
    cluster.nodes[0].pause();
    let dead = Instant::now();
    load.wait(100, "a dead shard", |shot| {
        shot.at > dead && shot.status == 503
    })
    .await;
    // By now the filter knows which slots don't answer.
    let known = Instant::now();

    // The dead shard's last range also has some slots of shard 1, called the border here. Their
    // keys wait together with the dead shard's. Few random keys fall there, so a second load aims
    // at them.
    let range_of = |slot: usize| range_of_slot(slot.try_into().unwrap());
    // `apart` is the first slot that shares no range with the dead shard.
    let apart = (0..SLOTS)
        .find(|slot| range_of(*slot) > range_of(SLOTS / SHARDS - 1))
        .unwrap();
    let keys = slots_of_keys();
    let at_border = Load::start(&[&envoy], 4, 1, move || {
        keys.key_in(&(SLOTS / SHARDS..apart))
    });

    load.wait(500, "load beside it", |shot| {
        shot.at > known && shot.status == 200
    })
    .await;
    at_border.wait(12, "load at its border", |_| true).await;
    let end = Instant::now();
    let (shots, of_border) = tokio::join!(load.end(), at_border.end());

    // The shots that began after `from`, and ended before the load did.
    let within = |from: Instant| {
        shots
            .iter()
            .filter(move |shot| shot.at > from && shot.at + shot.took < end)
    };
    let is_live = |shot: &&Shot| slots.shard_of(&shot.key) != 0;
    println!(
        "before      {:?}",
        summary(shots.iter().filter(|shot| shot.at + shot.took < dead))
    );
    println!(
        "live, first {:?}",
        summary(within(dead).filter(|shot| shot.at < known).filter(is_live))
    );
    println!("live, then  {:?}", summary(within(known).filter(is_live)));
    println!(
        "dead        {:?}",
        summary(within(dead).filter(|shot| !is_live(shot)))
    );
    println!("border      {:?}", summary(of_border.iter()));

    assert_refused_keys_have_not_run(&shots, dead, &slots, &service);

    // Keys apart from the dead shard are all served, much faster than its own are refused.
    let of_live: Vec<&Shot> = within(known)
        .filter(|shot| slots.shard_for(&shot.key) >= apart)
        .collect();
    assert!(
        of_live.iter().all(|shot| shot.status == 200),
        "{:?}",
        summary(of_live.iter().copied())
    );
    let [live_median, ..] = summary(of_live.iter().copied()).1;
    let [dead_median, ..] = summary(within(known).filter(|shot| !is_live(shot))).1;
    assert!(
        live_median < dead_median / 4,
        "{live_median:?} beside {dead_median:?}"
    );

    assert_border_keys_wait_little(&of_border, dead_median, &service);

    // When the shard is back, every key ends with one execution.
    cluster.nodes[0].resume();
    let runs = audit(&envoy, &service, keys_of(&[shots, of_border].concat())).await;
    assert!(runs.values().all(|runs| *runs == 1), "{runs:?}");
}

/// A key of shard 0 that was first sent after the shard hung at `dead`, and got 503, has not run.
fn assert_refused_keys_have_not_run(
    shots: &[Shot],
    dead: Instant,
    slots: &Slots,
    service: &FakeService,
) {
    let failed: BTreeSet<String> = shots
        .iter()
        .filter(|shot| shot.at > dead && shot.status == 503 && slots.shard_of(&shot.key) == 0)
        .map(|shot| shot.key.clone())
        .collect();
    let before: BTreeSet<String> = shots
        .iter()
        .filter(|shot| shot.at < dead)
        .map(|shot| shot.key.clone())
        .collect();
    for key in failed.difference(&before) {
        assert_eq!(service.executions_of(key), 0, "{key}");
    }
}

/// Keys at the border are answered in bounded time, and each has run only if it got 200.
/// `dead_median` is the median time in which a key of the dead shard is refused.
fn assert_border_keys_wait_little(
    of_border: &[Shot],
    dead_median: Duration,
    service: &FakeService,
) {
    // A key that runs waits for two operations, its claim and its result, and a refused key for
    // one. The factor 4 allows twice that. docs/dev/store-protocol.md#flow-control limits any wait to 8 timeouts.
    let (kinds, [border_median, _, longest]) = summary(of_border.iter());
    let timeout = parse_duration(Pace::CLUSTER.timeout).unwrap();
    assert!(
        border_median < 4 * dead_median && longest < 8 * timeout,
        "{border_median:?}, {longest:?} beside {dead_median:?}"
    );
    assert!(kinds.contains_key("200 first"), "{kinds:?}");
    for shot in of_border {
        let has_run = shot.status == 200;
        assert!(
            has_run || shot.kind.as_deref() == Some("store-unavailable"),
            "{shot:?}"
        );
        assert_eq!(
            service.executions_of(&shot.key),
            usize::from(has_run),
            "{shot:?}"
        );
    }
}

/// `HOST=native` skips these tests. With the native module:
///
/// - Redis Cluster, Sentinel and TLS are set by `url`, `urls` and `sentinel`, not by clusters.
mod wasm_only {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn keys_are_spread_over_the_shards_and_each_runs_once() {
        const LANES: usize = 16;
        const KEYS_OF_A_LANE: usize = 20;
        let (cluster, service) = (RedisCluster::start(&[]).await, FakeService::start().await);
        let (one, two) = tokio::join!(
            envoy(&cluster, &service, Pace::PATIENT, 2),
            envoy(&cluster, &service, Pace::PATIENT, 2)
        );

        // Send the same keys through both Envoys at once.
        let lanes: Vec<Vec<String>> = (0..LANES)
            .map(|_| (0..KEYS_OF_A_LANE).map(|_| unique_key()).collect())
            .collect();
        let race = async |envoy: &Envoy, nth: usize| {
            let mut client = Client::connect(envoy.addr(), Protocol::BOTH[nth % 2]).await;
            for key in &lanes[nth] {
                let shot = shoot(&mut client, key).await;
                assert!(
                    shot.status == 200 || shot.kind.as_deref() == Some("in-flight"),
                    "{shot:?}"
                );
            }
        };
        all_at_once((0..lanes.len()).flat_map(|nth| [race(&one, nth), race(&two, nth)])).await;

        let runs = audit(&two, &service, lanes.into_iter().flatten().collect()).await;
        assert_eq!(runs.len(), LANES * KEYS_OF_A_LANE);
        assert!(runs.values().all(|runs| *runs == 1), "{runs:?}");

        for envoy in [&one, &two] {
            assert_eq!(
                (redirects(envoy).await, envoy.metric("store_errors").await),
                (0, 0)
            );
            // More commands than streams show that commands share streams.
            let (streams, operations) = (
                envoy.stat("cluster.redis-link.upstream_rq_total").await,
                envoy.stat("redis.redis.command.evalsha.total").await,
            );
            assert!(
                operations > streams,
                "{operations} operations on {streams} streams"
            );
        }

        // An even spread gives each primary about 107 of the 320 records.
        let keys = cluster.keys().await;
        assert!(keys[..SHARDS].iter().all(|keys| *keys > 60), "{keys:?}");
        assert_eq!(keys[..SHARDS].iter().sum::<usize>(), LANES * KEYS_OF_A_LANE);
    }

    /// Nodes name themselves by a host name, so a redirect has to be resolved.
    #[tokio::test(flavor = "multi_thread")]
    async fn slots_that_move_under_load_lose_no_key_and_no_answer() {
        const MOVED: Range<usize> = 1_000..1_060;
        let by_name = [
            "--cluster-announce-hostname",
            "localhost",
            "--cluster-preferred-endpoint-type",
            "hostname",
        ];
        let (cluster, service) = (
            RedisCluster::start(&by_name).await,
            FakeService::start().await,
        );
        let (one, two) = tokio::join!(
            envoy(&cluster, &service, Pace::PATIENT, 2),
            envoy(&cluster, &service, Pace::PATIENT, 2)
        );

        // Half of the keys are in the slots that move.
        let slots = slots_of_keys();
        let some_move = move || slots.key_in(&if fastrand::bool() { MOVED } else { 0..SLOTS });
        // 16 clients each retry a key until it is replayed.
        let load = Load::start(&[&one, &two], 16, usize::MAX, some_move);
        load.wait(200, "load", |shot| shot.is_replay).await;

        // The slots move from node 0 to node 1. Each phase lasts for 200 replays.
        for slot in MOVED {
            cluster.begin_move(slot, 0, 1).await;
        }
        let before = redirects(&one).await;
        load.wait(
            load.count(|shot| shot.is_replay) + 200,
            "load while slots move",
            |shot| shot.is_replay,
        )
        .await;

        for slot in MOVED {
            cluster.end_move(slot, 0, 1).await;
        }
        let end = load.count(|shot| shot.is_replay);
        load.wait(end + 200, "load after it", |shot| shot.is_replay)
            .await;
        let shots = load.end().await;

        let redirected = redirects(&one).await + redirects(&two).await;
        println!(
            "moved 60 slots: {:?}, {redirected} redirects",
            summary(shots.iter())
        );

        assert_redirects_were_followed(&cluster, &one, &two, before).await;

        assert!(
            shots.iter().all(|shot| shot.status == 200),
            "{:?}",
            summary(shots.iter())
        );
        let runs = audit(&one, &service, keys_of(&shots)).await;
        assert!(runs.values().all(|runs| *runs == 1), "{runs:?}");

        assert_redirects_end(&one, &MOVED).await;
    }

    /// During the move, node 0 has redirected commands with `ASK`, and the Envoys have followed
    /// without an error. `before` is the count of `one`'s redirects when the move had begun.
    async fn assert_redirects_were_followed(
        cluster: &RedisCluster,
        one: &Envoy,
        two: &Envoy,
        before: u64,
    ) {
        assert!(
            cluster.nodes[1]
                .command("INFO commandstats")
                .await
                .contains("cmdstat_asking")
        );
        assert!(
            cluster.nodes[0]
                .command("INFO errorstats")
                .await
                .contains("errorstat_ASK")
        );

        assert!(redirects(one).await > before);
        for envoy in [one, two] {
            assert_eq!(
                envoy
                    .stat("cluster.redis.upstream_internal_redirect_failed_total")
                    .await,
                0
            );
            assert_eq!(
                envoy.metric("store_errors").await,
                0,
                "{}",
                envoy.log_text()
            );
        }
    }

    /// Envoy refreshes its slot map: at last, eight payments in a row need no redirect.
    async fn assert_redirects_end(envoy: &Envoy, moved: &Range<usize>) {
        let (slots, mut client) = (
            slots_of_keys(),
            Client::connect(envoy.addr(), Protocol::Http1).await,
        );
        eventually("no redirect any more", async || {
            let before = redirects(envoy).await;
            for _ in 0..8 {
                assert_eq!(shoot(&mut client, &slots.key_in(moved)).await.status, 200);
            }
            redirects(envoy).await == before
        })
        .await;
    }
}

/// `make chaos` runs these tests for longer.
mod storms {
    use super::*;

    /// Primaries crash and hang under load, and replicas take over. Only keys whose acknowledged
    /// writes were not replicated may run once more.
    #[tokio::test(flavor = "multi_thread")]
    async fn storm_of_failovers_reruns_only_keys_whose_writes_were_not_replicated() {
        let minutes: Option<u64> = std::env::var("CHAOS_MINUTES")
            .ok()
            .and_then(|minutes| minutes.parse().ok());
        // There are two rounds, or as many as fit a third of `CHAOS_MINUTES`.
        let end = Instant::now() + Duration::from_secs(minutes.unwrap_or(0) * 20);
        let (mut cluster, service, slots) = (
            RedisCluster::start(&[]).await,
            FakeService::start().await,
            slots_of_keys(),
        );
        let (one, two) = tokio::join!(
            envoy(&cluster, &service, Pace::CLUSTER, 2),
            envoy(&cluster, &service, Pace::CLUSTER, 2)
        );

        let mut round = 0;
        while round < 2 || Instant::now() < end {
            let (shard, dies) = (round % SHARDS, round % 2 == 0);
            let range = shard * SLOTS / SHARDS..(shard + 1) * SLOTS / SHARDS;
            let old = cluster.owner_of(range.start).await;
            // A node and its replica are three places apart.
            let new = (old + SHARDS) % (2 * SHARDS);

            // 16 clients each retry a key up to 400 times, which outlasts a failover.
            let load = Load::start(&[&one, &two], 16, 400, unique_key);
            load.wait(300, "load", |shot| shot.is_replay).await;

            let fault = Instant::now();
            if dies {
                cluster.nodes[old].kill();
            } else {
                cluster.nodes[old].pause();
            }
            let gone = Instant::now();
            eventually("the replica takes over", async || {
                cluster.owner_of(range.start).await == new
            })
            .await;
            let elected = fault.elapsed();
            let is_hit = |shot: &Shot| range.contains(&slots.shard_for(&shot.key));

            // A primary that wakes acknowledges writes until it learns of its successor, and then
            // loses them. So it stays away until the Envoys have left it, and their last calls to
            // it have timed out.
            for envoy in [&one, &two] {
                wait_for_members(envoy, cluster.nodes.len() - 1).await;
            }
            let left = Instant::now() + parse_duration(Pace::CLUSTER.timeout).unwrap();
            load.wait(50, "the shard is back", |shot| {
                shot.at > left && shot.status == 200 && is_hit(shot)
            })
            .await;
            if dies {
                cluster.nodes[old].restart().await;
            } else {
                cluster.nodes[old].resume();
            }
            cluster.wait_replicas().await;
            let shots = load.end().await;

            let after = |shot: &&Shot| shot.at > fault;
            // This is the time from the fault until the shard first runs a new key again.
            let back = shots
                .iter()
                .filter(after)
                .filter(|shot| is_hit(shot) && shot.status == 200 && !shot.is_replay)
                .map(|shot| shot.at + shot.took - fault)
                .min()
                .unwrap();
            println!(
                "round {round}: shard {shard} {}, replica elected after {elected:?}, first answer after {back:?}",
                if dies { "killed" } else { "paused" }
            );
            println!(
                "  its keys     {:?}",
                summary(shots.iter().filter(after).filter(|shot| is_hit(shot)))
            );
            println!(
                "  other shards {:?}",
                summary(shots.iter().filter(after).filter(|shot| !is_hit(shot)))
            );

            assert!(back < Duration::from_secs(10), "{back:?}");
            let refused = shots
                .iter()
                .filter(after)
                .filter(|shot| is_hit(shot) && shot.status == 503)
                .count();
            assert!(refused > 0, "no request for the failed shard was refused");

            let runs = audit(&one, &service, keys_of(&shots)).await;
            let again: Vec<&String> = runs
                .iter()
                .filter(|(_, runs)| **runs != 1)
                .map(|(key, _)| key)
                .collect();
            println!("  {} keys, {} ran again", runs.len(), again.len());

            // A key may have run twice only if it is of this shard, and had a request under way at
            // the fault or in the second before it.
            for key in &again {
                let of_key: Vec<&Shot> = shots.iter().filter(|shot| shot.key == **key).collect();
                let at_the_fault = of_key.iter().any(|shot| {
                    shot.at < gone && shot.at + shot.took + Duration::from_secs(1) > fault
                });
                assert!(
                    at_the_fault && range.contains(&slots.shard_for(key)) && runs[*key] == 2,
                    "{key} ran {} times after a fault at {fault:?}: {of_key:#?}",
                    runs[*key]
                );
            }

            round += 1;
        }

        for envoy in [&one, &two] {
            println!("{:?}", envoy.stats("redis.redis.command.evalsha").await);
            envoy.settled().await;
        }
    }
}
