//! `run --redis`: its stop, the two formats of records, a Redis Cluster, and its warnings at the
//! start.
//!
//! The file of `init` has a detached rule, so a request outlives its client.

use std::time::Duration;

use serde_json::json;
use testkit::cli::{Running, has_ended, run, url};
use testkit::redis_cluster::SHARDS;
use testkit::scratch::Scratch;
use testkit::{
    Client, FakeService, Protocol, Redis, RedisCluster, Relay, Request, eventually, new_payment,
};
use tokio::net::TcpStream;

/// How many new keys per second fit into the `maxmemory` of Redis, as `run` estimates at its start.
fn sustained_keys_per_second(running: &Running) -> f64 {
    running.events("listening")[0]["sustained_keys_per_second"]
        .as_f64()
        .unwrap()
}

/// `run` starts twice on one Redis, and each start ends with Ctrl-C.
#[tokio::test(flavor = "multi_thread")]
async fn ctrl_c_lets_running_requests_finish_and_the_next_start_replays_them() {
    let (service, scratch) = (FakeService::start().await, Scratch::new());
    let redis = Redis::start_with(&["--requirepass", "sesame", "--maxmemory", "2gb"]).await;
    let (address, file) = (
        format!("redis://{}", redis.addr()),
        scratch.put("idempotency.yaml", ""),
    );
    run(&["init", &file, "--force", "--scope=header:x-account-id"]).expect(0, "wrote");
    let start = async || {
        Running::start_with(
            &url(&service),
            &["--config", &file, "--redis", &address, "--json"],
            |command| {
                command.env("REDIS_PASSWORD", "sesame");
            },
        )
        .await
    };

    let mut running = start().await;
    assert_capacity_is_that_of_compact_records(&running);

    // At the stop, one running request has a client, one has lost it, and a connection is idle.
    let (waiting_barrier, left_barrier) = (service.hold("/waiting"), service.hold("/left"));
    let ((waiting_key, waiting), (left_key, left)) =
        (new_payment("/waiting"), new_payment("/left"));
    let pending = running.begin(&service, &waiting).await;
    running.begin(&service, &left).await.abort();
    let mut idle = Client::connect(running.addr, Protocol::Http1).await;
    assert!(idle.send(&Request::get("/")).await.unwrap().ran());

    // After Ctrl-C nothing new is taken, not even on the idle connection.
    let envoy = running.envoy();
    running.signal(libc::SIGINT);
    running.wait_output("stopping").await;
    eventually("the port closes", async || {
        TcpStream::connect(running.addr).await.is_err()
    })
    .await;
    let (late_key, late) = new_payment("/late");
    assert_eq!(idle.send(&late).await.unwrap().status, 503);

    // The command ends once both requests have, and takes its Envoy with it.
    waiting_barrier.open();
    let first = pending.finish().await.unwrap();
    running.wait_output("/waiting").await;
    left_barrier.open();
    assert_eq!(running.exit_code().await, Some(0));
    assert!(has_ended(&envoy) && running.events("warning").is_empty());

    assert_records_are_compact(&redis);

    // The next start replays both. The refused request has never run.
    let restarted = start().await;
    assert!(first.ran() && restarted.ask(&waiting).await.replays(&first));
    assert!(restarted.ask(&left).await.is_replay());
    assert_eq!(
        [&waiting_key, &left_key, &late_key].map(|key| service.executions_of(key)),
        [1, 1, 0]
    );

    assert_second_ctrl_c_does_not_wait(restarted, &service).await;
}

/// A compact record counts as 1,450 bytes and lives for a day: 2 GiB / 1,450 / 86,400 = 17.1.
fn assert_capacity_is_that_of_compact_records(running: &Running) {
    let rate = sustained_keys_per_second(running);
    assert!(
        (17.0..18.0).contains(&rate),
        "2 GiB hold a day of {rate} keys per second"
    );
}

/// No record is a hash, and there are strings. The name of a record ends in a hexadecimal digit.
fn assert_records_are_compact(redis: &Redis) {
    let hashes_and_strings = redis
        .blocking()
        .call(b"AUTH sesame\r\nSCAN 0 MATCH *[0-9a-f] COUNT 100 TYPE hash\r\nSCAN 0 COUNT 100 TYPE string\r\n");
    let listed = String::from_utf8_lossy(&hashes_and_strings);

    // `*0` is the empty list of the first scan, so what follows it is from the second.
    assert!(
        listed
            .split_once("*0\r\n")
            .is_some_and(|(_, strings)| strings.contains("idem:")),
        "records are compact: {listed}"
    );
}

/// A second Ctrl-C doesn't wait for the request that hangs.
async fn assert_second_ctrl_c_does_not_wait(mut running: Running, service: &FakeService) {
    service.hold("/hangs");
    let _hanging = running.begin(service, &new_payment("/hangs").1).await;
    running.signal(libc::SIGINT);
    running.wait_output("stopping").await;
    running.signal(libc::SIGINT);
    assert_eq!(running.exit_code().await, Some(1));
    running
        .wait_output("stopped before all results were stored")
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn hashes_need_no_further_rights_and_a_change_to_compact_records_waits_for_them() {
    let (service, scratch) = (FakeService::start().await, Scratch::new());
    let redis = Redis::start_with(&["--maxmemory", "2gb"]).await;
    // Only compact records need these four commands.
    redis
        .ask(&[
            "ACL",
            "SETUSER",
            "default",
            "-set",
            "-getrange",
            "-setrange",
            "-strlen",
        ])
        .await;

    let write_config = |format: &str, rule: &str| {
        let config = json!({"store": {"redis": {"format": format}}, "rules": [{"name": rule, "scope": "shared"}]});
        scratch.put("idempotency.json", &config.to_string())
    };
    let (address, file) = (
        format!("redis://{}", redis.addr()),
        write_config("hash", "first"),
    );
    let running = Running::start(
        &url(&service),
        &["--config", &file, "--redis", &address, "--json"],
    )
    .await;

    // A hash counts as 2,300 bytes and lives for a day: 2 GiB / 2,300 / 86,400 = 10.8.
    let rate = sustained_keys_per_second(&running);
    assert!(
        (10.0..11.0).contains(&rate),
        "2 GiB hold a day of {rate} hashes per second"
    );

    // The reload fails, and the old configuration goes on.
    write_config("compact", "second");
    running
        .wait_output("lacks +set +getrange +setrange +strlen for compact records")
        .await;
    assert_eq!(running.events("reload_failed").len(), 1);

    let (key, request) = new_payment("/pay");
    let first = running.ask(&request).await;
    assert!(
        first.ran() && running.ask(&request).await.replays(&first),
        "{first:?}"
    );

    // With the rights the reload succeeds, and the hash is still replayed. The rule's new name
    // makes the file differ from the refused one.
    redis.ask(&["ACL", "SETUSER", "default", "+@all"]).await;
    write_config("compact", "third");
    running.wait_output("reloaded").await;
    assert!(running.ask(&request).await.replays(&first));
    assert_eq!(service.executions_of(&key), 1);
}

/// The checks share one `run` and one cluster.
#[tokio::test(flavor = "multi_thread")]
async fn one_node_of_a_cluster_is_enough() {
    let (service, cluster) = (FakeService::start().await, RedisCluster::start(&[]).await);
    let address = format!("redis://{}", cluster.addrs()[0]);
    let running = Running::start(
        &url(&service),
        &[
            "--scope",
            "header:x-account-id",
            "--redis",
            &address,
            "--console",
            "--allow=store-replica",
        ],
    )
    .await;

    // From the address of one node, `run` learns that this is a cluster.
    running
        .wait_output("records are in the Redis Cluster at")
        .await;
    running
        .wait_output("or loses the store for longer than lock_ttl")
        .await;

    assert_payments_run_once(&running, &service).await;

    // The console counts the records of all shards.
    running
        .console()
        .await
        .overview()
        .await
        .expect(200, "20 completed");

    assert_connect_timeout_is_not_that_of_a_local_redis(&running);

    // The first `SHARDS` nodes are the primaries. Each of them has got records.
    let keys_by_node = cluster.keys().await;
    assert!(keys_by_node[..SHARDS].iter().all(|keys| *keys > 0));
}

/// Sends twenty payments with their retries, which are enough to reach each shard.
async fn assert_payments_run_once(running: &Running, service: &FakeService) {
    for number in 0..20 {
        let key = format!("order-{number}");
        let request = Request::payment(&key);
        let first = running.ask(&request).await;
        assert!(
            first.ran() && running.ask(&request).await.replays(&first),
            "{first:?}"
        );
        assert_eq!(service.executions_of(&key), 1);
    }
}

/// A local Redis gets 0.1 s to connect, which is too short for the remote nodes of a cluster.
fn assert_connect_timeout_is_not_that_of_a_local_redis(running: &Running) {
    let bootstrap = std::fs::read_to_string(running.folder().unwrap().join("envoy.json")).unwrap();
    assert!(
        bootstrap.contains("connect_timeout")
            && !bootstrap.contains(r#""connect_timeout": "0.1s""#),
        "a remote node needs longer"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stop_after_a_reload_waits_for_the_results_of_the_old_configuration() {
    let (service, scratch, redis) = (
        FakeService::start().await,
        Scratch::new(),
        Redis::start().await,
    );
    let write_ttl = |ttl: &str| {
        scratch.put(
            "idempotency.yaml",
            &format!("rules: [{{ name: pay, scope: shared, record_ttl: {ttl} }}]"),
        )
    };
    // `run` reaches Redis through a relay that the test can cut.
    let relay = Relay::to(redis.addr()).await;
    let (address, file) = (format!("redis://{}", relay.addr()), write_ttl("24h"));
    let start = async || {
        Running::start(
            &url(&service),
            &["--config", &file, "--redis", &address, "--json"],
        )
        .await
    };
    let mut running = start().await;

    // The request begins under the old configuration.
    let (barrier, (key, request)) = (service.hold("/held"), new_payment("/held"));
    let pending = running.begin(&service, &request).await;
    write_ttl("25h");
    running.wait_output("reloaded").await;

    // Redis is out of reach, so the result keeps the command from ending.
    relay.cut();
    running.signal(libc::SIGTERM);
    running.wait_output("stopping").await;
    barrier.open();
    let first = pending.finish().await.unwrap();

    // The command checks ten times a second whether it may end, so 3 s show that it waits.
    let early = tokio::time::timeout(Duration::from_secs(3), running.exit_code()).await;
    assert!(early.is_err(), "it has stopped without Redis");

    // With Redis back, the result is stored and the command ends.
    relay.forward_to(redis.addr());
    assert_eq!(running.exit_code().await, Some(0));
    assert!(start().await.ask(&request).await.replays(&first));
    assert_eq!(service.executions_of(&key), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_start_lines_say_how_redis_can_lose_records() {
    let service = FakeService::start().await;

    // Each row has the arguments of Redis, and all warnings that it must cause.
    for (arguments, warnings) in [
        (
            "--maxmemory 1gb --maxmemory-policy volatile-lru --appendonly no",
            &["it evicts records", "it has appendonly off"][..],
        ),
        (
            "--rename-command INFO secret",
            &["whether it evicts records is unknown"],
        ),
        ("--appendonly yes", &[]),
    ] {
        let redis = Redis::start_with(&arguments.split(' ').collect::<Vec<_>>()).await;
        let address = format!("redis://{}", redis.addr());
        let running = Running::start(
            &url(&service),
            &[
                "--scope",
                "shared",
                "--redis",
                &address,
                "--json",
                "--allow=store-eviction",
                "--allow=store-persistence",
                "--allow=store-durability",
            ],
        )
        .await;

        let notes = running.events("listening")[0]["notes"].to_string();
        assert_eq!(
            notes.matches("warning: ").count(),
            warnings.len(),
            "{notes}"
        );
        assert!(
            warnings.iter().all(|warning| notes.contains(warning)),
            "{notes}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_advice_to_switch_on_appendonly_keeps_the_records() {
    let (service, scratch) = (FakeService::start().await, Scratch::new());
    let settings = scratch.put("redis.conf", "");
    let mut redis = Redis::start_with(&["--appendonly", "no", "--include", &settings]).await;
    let address = format!("redis://{}", redis.addr());
    let start = async || {
        let flags = [
            "--scope",
            "shared",
            "--redis",
            &address,
            "--json",
            "--allow=store-persistence",
        ];
        Running::start(&url(&service), &flags).await
    };

    let mut running = start().await;
    let (key, payment) = new_payment("/payments");
    assert!(running.ask(&payment).await.ran());
    let notes = running.events("listening")[0]["notes"].to_string();
    running.signal(libc::SIGTERM);
    assert_eq!(running.exit_code().await, Some(0));

    // Without the commands, Redis would ignore this snapshot at its next start.
    redis.ask(&["SAVE"]).await;
    for command in notes.split('`').filter(|text| text.starts_with("CONFIG ")) {
        assert!(redis.command(command).await.starts_with("+OK"), "{command}");
    }
    redis
        .wait_reply("INFO persistence", "aof_rewrite_in_progress:0")
        .await;
    scratch.put("redis.conf", "appendonly yes\nappendfsync always\n");
    redis.restart().await;

    start().await.ask(&payment).await;
    assert_eq!(service.executions_of(&key), 1);
}
