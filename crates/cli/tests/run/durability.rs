//! A store that may lose an answered write is refused when it is set up, and only then.

use std::net::SocketAddr;

use testkit::cli::run;
use testkit::{Port, Postgres, Redis, RedisCluster, Server};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::refused_starts::{Gateway, payment, stop};

const CODE: &str = "[store-durability]";

/// A Redis whose `INFO` lacks these fields, as that of another make does.
fn without_fields(redis: SocketAddr, fields: &'static [&str]) -> Server {
    Server::start(Port::new().listen(), move |client| async move {
        let (mut from_client, mut to_client) = client.into_split();
        let (mut from_redis, mut to_redis) = TcpStream::connect(redis).await.unwrap().into_split();

        let replies = async {
            let mut buffer = vec![0; 1 << 16];
            while let Ok(length @ 1..) = from_redis.read(&mut buffer).await {
                let reply = &mut buffer[..length];
                for field in fields.iter().map(|field| format!("\n{field}:")) {
                    if let Some(at) = reply
                        .windows(field.len())
                        .position(|text| text == field.as_bytes())
                    {
                        reply[at + 1] = b'_';
                    }
                }
                let _ = to_client.write_all(reply).await;
            }
        };
        tokio::select! {
            () = replies => {}
            _ = tokio::io::copy(&mut from_client, &mut to_redis) => {}
        }
    })
}

/// `init`, the chart's install and a first start all refuse the store with this text. After one
/// acceptance, a restart needs none.
async fn assert_needs_one_acceptance(url: &str, text: &str) {
    let gateway = Gateway::new().await;
    let store = format!("--store {url}");
    let flags = format!("--scope shared {store}");

    gateway.init(&store).expect(1, CODE).expect(1, text);
    run(&["serve-store", "--check", "--store", url]).expect(1, CODE);
    let said = gateway.refusal(&flags).await;
    assert!(
        said.contains(text) && said.contains("once with --allow store-durability"),
        "{said}"
    );
    assert!(gateway.service.requests().is_empty());

    let running = gateway
        .start(&format!("{flags} --allow store-durability"))
        .await;
    assert!(running.ask(&payment("first")).await.ran());
    stop(running).await;

    let running = gateway.start(&flags).await;
    assert!(running.ask(&payment("first")).await.is_replay());
    assert_eq!(gateway.service.executions_of("first"), 1);
    running.wait_output(text).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_redis_that_flushes_once_a_second_is_refused_until_it_follows_the_advice() {
    let redis = Redis::start_with(&["--appendfsync", "everysec"]).await;
    let url = redis.blocking().url();
    assert_needs_one_acceptance(&url, "appendfsync everysec").await;

    let check = || run(&["serve-store", "--check", "--store", &url]);
    redis.ask(&["CONFIG", "SET", "appendfsync", "always"]).await;
    check().expect(0, "");
    redis
        .ask(&["CONFIG", "SET", "no-appendfsync-on-rewrite", "yes"])
        .await;
    check().expect(1, "no-appendfsync-on-rewrite yes");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_redis_that_forbids_config_is_confirmed_once() {
    let redis = Redis::start().await;
    redis.ask(&["ACL", "SETUSER", "default", "-config"]).await;

    assert_needs_one_acceptance(&redis.blocking().url(), "Don't grant CONFIG GET").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_redis_does_not_tell_is_not_taken_for_safe() {
    let redis = Redis::start().await;
    let dragonfly = without_fields(redis.addr(), &["aof_enabled"]);
    assert_needs_one_acceptance(
        &format!("redis://{}", dragonfly.addr),
        "doesn't show an append-only file",
    )
    .await;

    let check = |address: SocketAddr, allowed: &str| {
        let url = format!("redis://{address}");
        run(&[
            "serve-store",
            "--check",
            "--store",
            &url,
            "--allow",
            allowed,
        ])
    };
    let secretive = without_fields(redis.addr(), &["connected_slaves"]);
    check(secretive.addr, "store-eviction").expect(1, "doesn't show whether it has a replica");

    redis.ask(&["ACL", "SETUSER", "default", "-info"]).await;
    check(redis.addr(), "store-eviction").expect(1, CODE);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_managed_redis_gets_advice_that_it_can_follow() {
    let (redis, gateway) = (Redis::start().await, Gateway::new().await);
    let init = |address: SocketAddr| gateway.init(&format!("- --store redis://{address}"));

    let with_policy = without_fields(redis.addr(), &["maxmemory"]);
    init(with_policy.addr).expect(0, "");
    let cloud = without_fields(redis.addr(), &["maxmemory", "maxmemory_policy"]);
    let refusal = init(cloud.addr).expect(1, "in your provider's console");
    assert!(!refusal.err.contains("+info"), "{refusal:?}");

    let elasticache = Redis::without_aof().await;
    init(elasticache.addr()).expect(1, "retries run again if both nodes fail");
    assert!(gateway.service.requests().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn each_primary_is_checked_whichever_node_is_named() {
    let (cluster, gateway) = (RedisCluster::start(&[]).await, Gateway::new().await);
    cluster.wait_replicas().await;
    cluster.nodes[2]
        .ask(&["CONFIG", "SET", "appendfsync", "no"])
        .await;

    for node in [&cluster.nodes[0], &cluster.nodes[4]] {
        let store = format!("--store redis://{}", node.addr());
        gateway
            .init(&store)
            .expect(1, "[store-replica]")
            .expect(1, CODE);
        let said = gateway.refusal(&format!("--scope shared {store}")).await;
        assert!(
            said.contains("[store-replica]") && said.contains(CODE),
            "{said}"
        );
    }

    let primary = Redis::start().await;
    let replica = Redis::replica_of(primary.addr()).await;
    gateway
        .init(&format!("--store redis://{}", replica.addr()))
        .expect(3, "is a replica");
    run(&[
        "serve-store",
        "--check",
        "--store",
        &replica.blocking().url(),
    ])
    .expect(3, "is a replica");
    assert!(gateway.service.requests().is_empty());
}

mod postgres {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_server_without_fsync_and_an_unlogged_table_need_acceptance() {
        let postgres = Postgres::start_with(&["fsync=off"]);
        assert_needs_one_acceptance(&postgres.url(), "fsync off").await;

        postgres.sql("ALTER TABLE idempotency_v1.records SET UNLOGGED");
        run(&["serve-store", "--check", "--store", &postgres.url()]).expect(1, "SET LOGGED");
    }
}
