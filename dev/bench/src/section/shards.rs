//! Measures how one hung shard of a Redis Cluster affects clients of the other two. The third shard
//! also has clients, and is paused in every other turn.

use std::time::Duration;

use serde_json::{Value, json};

use testkit::redis_cluster::{SHARDS, SLOTS, Slots};
use testkit::{
    Envoy, PATIENCE, Pace, Protocol, RedisCluster, Request, linked_to_cluster, poll_until,
};

use crate::envoy::{Variant, listener, plugin};
use crate::load::{Shot, connect, percentile, shoot};
use crate::turns::{median, round};
use crate::{Bench, Fallible, wait};

/// Clients for each shard.
const CLIENTS: u32 = 8;

pub fn measure(bench: &Bench) -> Fallible<Value> {
    let store = json!({"redis": {"cluster": "redis-link", "timeout": Pace::CLUSTER.timeout, "streams": 16}});
    let plugin = plugin(
        store,
        json!({"scope": [{"constant": "bench"}], "lock_ttl": "5s"}),
    );
    let slots = Slots::under(&plugin);
    let first = Variant::first("wasm", plugin);
    let variants = [first.native("native"), first];

    wait(async {
        let cluster = RedisCluster::start(&[]).await;
        let mut builder = Envoy::builder()
            .without_filter()
            .workers(1)
            .service_addr(bench.upstream);
        for variant in &variants {
            builder = builder.listener(listener(variant, cluster.nodes[0].addr()));
        }
        let envoy = linked_to_cluster(builder, &cluster.addrs(), Pace::CLUSTER)
            .start()
            .await;
        poll_until(PATIENCE, "Envoy knows the cluster", async || {
            let nodes = envoy.stat("cluster.redis.membership_total").await;
            (nodes == u64::try_from(cluster.nodes.len()).unwrap_or(0)).then_some(())
        })
        .await;

        let mut result = json!({});
        for variant in &variants {
            let port = envoy.addr_of(variant.name).port();
            let mut turns = [Vec::new(), Vec::new()];
            for _ in 0..bench.effort.rounds {
                for (hangs, turns) in [false, true].into_iter().zip(&mut turns) {
                    // The replica stops too, so that no failover happens.
                    let shard = [&cluster.nodes[SHARDS - 1], &cluster.nodes[2 * SHARDS - 1]];
                    if hangs {
                        shard.iter().for_each(|node| node.pause());
                        // Let Envoy and the filter detect the hang.
                        load(port, &slots, Duration::from_secs(2)).await?;
                    }
                    let turn = load(port, &slots, 2 * bench.effort.time).await;
                    shard.iter().for_each(|node| node.resume());
                    turns.push(turn?);
                    cluster.wait_replicas().await;
                }
            }

            let [well, hanging] = turns.map(|turns| medians(&turns));
            println!(
                "  {:<8} all well: {well}\n  {:<8} one hangs: {hanging}",
                variant.name, ""
            );
            result[variant.name] = json!({"all_well": well, "one_hangs": hanging});
        }
        Ok(result)
    })
}

/// One turn's results for the two healthy shards.
struct Turn {
    rate: f64,
    shots: Vec<Shot>,
}

async fn load(port: u16, slots: &Slots, time: Duration) -> Fallible<Turn> {
    let border = (SHARDS - 1) * SLOTS / SHARDS;
    let clients = |count, range: std::ops::Range<usize>| {
        let slots = slots.clone();
        let request = move || Request::payment(slots.key_in(&range));
        async move {
            shoot(
                &mut connect(port, Protocol::Http1, count).await,
                time,
                request,
            )
            .await
        }
    };

    let healthy = u32::try_from(SHARDS - 1)? * CLIENTS;
    let (shots, others) =
        tokio::join!(clients(healthy, 0..border), clients(CLIENTS, border..SLOTS));
    others?;
    let shots = shots?;
    let rate = f64::from(u32::try_from(shots.len())?) / time.as_secs_f64();
    Ok(Turn { rate, shots })
}

fn medians(turns: &[Turn]) -> Value {
    let middle = |figure: &dyn Fn(&Turn) -> f64| median(turns.iter().map(figure).collect());
    let refused = turns
        .iter()
        .flat_map(|turn| &turn.shots)
        .filter(|shot| shot.status != Some(200))
        .count();
    json!({
        "requests_per_second": middle(&|turn| turn.rate).round(),
        "p50_ms": round(middle(&|turn| percentile(&turn.shots, 50)) / 1e3, 1),
        "p90_ms": round(middle(&|turn| percentile(&turn.shots, 90)) / 1e3, 1),
        "p99_ms": round(middle(&|turn| percentile(&turn.shots, 99)) / 1e3, 1),
        "refused": refused,
    })
}
