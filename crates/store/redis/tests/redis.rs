//! Runs the library's Redis store tests and server fault tests against the native Redis client.
//!
//! A command's outcome is a reply, `Unsent` if it can't have run, or `Missing` if it may have. A
//! cluster has three primaries, and then their three replicas. The keys `a` and `b` are on
//! different shards.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::disallowed_methods,
    missing_docs,
    reason = "a test ends by panicking"
)]

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::ffi::{CStr, c_char, c_int, c_void};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use idempotency::config::ServerConfig;
use idempotency::store::redis::resp::{Value, decode};
use idempotency_redis_client::{Outcome, Redis};
use testkit::redis::{PRIMARY, Sentinel};
use testkit::redis_cluster::{SHARDS, SLOTS, slot_of};
use testkit::{RedisServer, Relay, all_at_once, poll_until};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot::{Receiver, channel};

testkit::redis_contract_tests!(call, idempotency::store::redis::SCRIPTS);
testkit::redis_fault_tests!(call, idempotency::store::redis::SCRIPTS);

const PATIENCE: Duration = Duration::from_secs(10);

/// A client of these servers, or of the primary that these Sentinels know by this name.
fn open(urls: &[String], sentinel: Option<&str>) -> Redis {
    let sentinel = sentinel.map(str::to_owned);
    Redis::open(&ServerConfig {
        urls: urls.to_vec(),
        sentinel,
        password_env: None,
        min_replicas: 0,
    })
    .unwrap()
}

fn urls_of(cluster: &testkit::RedisCluster) -> Vec<String> {
    cluster
        .addrs()
        .iter()
        .map(|addr| format!("redis://{addr}"))
        .collect()
}

fn send(client: &Redis, words: &[Vec<u8>], timeout: Duration) -> Receiver<Outcome> {
    let (answer, answered) = channel();
    client.send(
        words,
        timeout,
        Box::new(move |reply| drop(answer.send(reply))),
    );
    answered
}

/// Sends commands through this thread's client and returns the replies.
fn call(redis: &RedisServer, commands: &[u8]) -> Vec<u8> {
    thread_local!(static CLIENTS: RefCell<HashMap<SocketAddr, Redis>> = RefCell::default());
    let client = CLIENTS.with_borrow_mut(|clients| {
        clients
            .entry(redis.addr())
            .or_insert_with(|| open(&[redis.url()], None))
            .clone()
    });

    let (mut rest, mut replies) = (commands, Vec::new());
    while !rest.is_empty() {
        let (command, after) = decode(rest).unwrap();
        rest = after;
        let Value::Array(words) = command else {
            panic!("{command:?}")
        };
        let words = words.iter().map(|word| {
            let Value::Bulk(word) = word else {
                panic!("{word:?}")
            };
            word.to_vec()
        });
        replies.push(send(&client, &words.collect::<Vec<_>>(), PATIENCE));
    }

    replies
        .into_iter()
        .flat_map(|reply| bytes_of(reply.blocking_recv().unwrap()).expect("a reply"))
        .collect()
}

fn bytes_of(outcome: Outcome) -> Option<Vec<u8>> {
    if let Outcome::Reply(reply) = outcome {
        Some(reply)
    } else {
        None
    }
}

async fn outcome(client: &Redis, words: &[&str], timeout: Duration) -> Outcome {
    let words: Vec<_> = words.iter().map(|word| word.as_bytes().to_vec()).collect();
    send(client, &words, timeout).await.unwrap()
}

/// The reply as RESP text, where an error begins with `-`, or `None` if there is none.
async fn reply(client: &Redis, words: &[&str], timeout: Duration) -> Option<String> {
    bytes_of(outcome(client, words, timeout).await).map(|reply| String::from_utf8(reply).unwrap())
}

/// Retries until the command succeeds. Returns the elapsed time.
async fn until_done(client: &Redis, words: &[&str]) -> Duration {
    let began = Instant::now();
    poll_until(
        testkit::PATIENCE,
        "the command is carried out",
        async || {
            reply(client, words, TRY)
                .await
                .filter(|reply| !reply.starts_with('-'))
        },
    )
    .await;
    began.elapsed()
}

/// The library's default timeout per attempt.
const TRY: Duration = Duration::from_millis(125);
/// How long a command with the timeout `TRY` may take on a busy machine. This is below the client's
/// own timeouts of one and two seconds, so a command that waits for one of those is too slow.
const IN_TIME: Duration = Duration::from_millis(900);

/// Sends 50 commands at once. All must end within `IN_TIME`, and without a reply.
async fn assert_commands_fail_in_time(client: &Redis, fault: &str) {
    let commands = all_at_once((0..50).map(async |_| reply(client, &["GET", "a"], TRY).await));

    // The deadline is counted in steps of 10 ms, so a stall of the whole machine costs only one
    // step.
    let deadline = async {
        for _ in 0..IN_TIME.as_millis() / 10 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let replies = tokio::select! {
        replies = commands => replies,
        () = deadline => panic!("{fault}: the commands outlast their timeout"),
    };
    assert!(replies.iter().all(Option::is_none), "{fault}: {replies:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn whatever_happens_to_a_server_commands_are_answered_in_time_and_it_is_found_again() {
    let mut server = testkit::Redis::start().await;
    let relay = Relay::to(server.addr()).await;
    let client = open(&[format!("redis://{}", relay.addr())], None);
    until_done(&client, &["SET", "a", "1"]).await;

    for fault in ["killed", "paused", "cut off", "mute"] {
        match fault {
            "killed" => server.kill(),
            "paused" => server.pause(),
            "cut off" => relay.cut(),
            _ => relay.mute(server.addr()),
        }

        for _ in 0..3 {
            assert_commands_fail_in_time(&client, fault).await;
        }

        match fault {
            "killed" => server.restart().await,
            "paused" => server.resume(),
            _ => relay.forward_to(server.addr()),
        }
        let found = until_done(&client, &["SET", "a", "1"]).await;
        println!("{fault}: found again after {found:?}");
        // A hung connection attempt times out after two seconds.
        assert!(found < Duration::from_secs(5), "{fault}: {found:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_is_unsent_only_if_it_never_runs() {
    let server = testkit::Redis::start().await;
    let relay = Relay::to(server.addr()).await;
    let client = open(&[format!("redis://{}", relay.addr())], None);
    until_done(&client, &["SET", "runs", "0"]).await;

    // This command runs, but its reply is lost.
    relay.mute(server.addr());
    assert_eq!(
        outcome(&client, &["INCR", "runs"], IN_TIME).await,
        Outcome::Missing
    );

    // The next connection gets no reply to its handshake.
    poll_until(PATIENCE, "the client has no connection", async || {
        (outcome(&client, &["GET", "runs"], TRY).await == Outcome::Unsent).then_some(())
    })
    .await;
    let outcomes = all_at_once((0..50).map(|_| outcome(&client, &["INCR", "runs"], TRY))).await;
    assert!(
        outcomes.iter().all(|outcome| *outcome == Outcome::Unsent),
        "{outcomes:?}"
    );

    // Even once the way is mended, only the first `INCR` has run.
    relay.forward_to(server.addr());
    until_done(&client, &["GET", "runs"]).await;
    assert_eq!(server.ask(&["GET", "runs"]).await, "1");
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_that_time_out_while_redis_stands_still_are_not_written_later() {
    let server = testkit::Redis::start().await;
    let client = open(&[format!("redis://{}", server.addr())], None);
    until_done(&client, &["SET", "runs", "0"]).await;
    let (script, value) = ("return redis.call('INCR', KEYS[1])", "v".repeat(256 << 10));
    let count = ["EVAL", script, "1", "runs", &value];

    server.pause();
    for _ in 0..3 {
        let replies = all_at_once((0..50).map(|_| reply(&client, &count, TRY))).await;
        assert!(replies.iter().all(Option::is_none), "{replies:?}");
    }

    server.resume();
    until_done(&client, &["GET", "runs"]).await;
    poll_until(
        PATIENCE,
        "Redis has read the old connection to its end",
        async || (!server.ask(&["CLIENT", "LIST"]).await.contains("cmd=eval")).then_some(()),
    )
    .await;

    // Only what the receive buffer of Redis had taken can run: fewer than four commands of 256 KiB.
    let runs: usize = server.ask(&["GET", "runs"]).await.parse().unwrap();
    assert!(runs < 4, "{runs} commands ran");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_stands_still_is_given_a_bounded_number_of_commands() {
    let cluster = testkit::RedisCluster::start(&[]).await;
    let client = open(&urls_of(&cluster), None);
    let value = "v".repeat(256 << 10);
    let set = ["SET", "a", &value];
    until_done(&client, &set).await;

    cluster.nodes.iter().for_each(testkit::Redis::pause);

    // Commands of 256 KiB are sent until the client takes no more.
    let mut taken = 0;
    loop {
        let outcomes = all_at_once((0..8).map(|_| outcome(&client, &set, TRY))).await;
        taken += outcomes
            .iter()
            .filter(|outcome| **outcome != Outcome::Unsent)
            .count();
        assert!(taken <= 32, "the client has taken more than 8 MiB");
        if outcomes.iter().all(|outcome| *outcome == Outcome::Unsent) {
            break;
        }
    }

    cluster.nodes.iter().for_each(testkit::Redis::resume);
    until_done(&client, &set).await;
}

/// Forwards each new connection to the current target.
fn forward(
    listener: TcpListener,
    target: impl Fn() -> SocketAddr + Send + 'static,
) -> tokio::task::JoinHandle<()> {
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let mut server = TcpStream::connect(target()).await.unwrap();
            tokio::spawn(
                async move { tokio::io::copy_bidirectional(&mut client, &mut server).await },
            );
        }
    })
}

/// An address may move to a new server while the old one becomes a replica.
#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_became_a_replica_is_left_for_the_one_that_its_address_leads_to() {
    let (old, new) = tokio::join!(testkit::Redis::start(), testkit::Redis::start());
    let target = Arc::new(Mutex::new(old.addr()));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = open(
        &[format!("redis://{}", listener.local_addr().unwrap())],
        None,
    );
    let leads_to = Arc::clone(&target);
    let road = forward(listener, move || *leads_to.lock().unwrap());
    until_done(&client, &["SET", "a", "1"]).await;

    *target.lock().unwrap() = new.addr();
    assert!(
        old.command(&format!("REPLICAOF 127.0.0.1 {}", new.addr().port()))
            .await
            .starts_with("+OK")
    );
    let refused = reply(&client, &["SET", "a", "2"], PATIENCE).await.unwrap();
    assert!(refused.starts_with("-READONLY "), "{refused}");

    until_done(&client, &["SET", "a", "2"]).await;
    assert_eq!(new.ask(&["GET", "a"]).await, "2");
    road.abort();
}

async fn until_in_sync(replica: &testkit::Redis) {
    poll_until(testkit::PATIENCE, "the replica is in sync", async || {
        replica
            .command("INFO replication")
            .await
            .contains("master_link_status:up")
            .then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sentinels_lead_to_the_new_primary() {
    let mut old = testkit::Redis::start_with(&["--repl-diskless-sync-delay", "0"]).await;
    let of = format!("127.0.0.1 {}", old.addr().port());
    let new = testkit::Redis::start_with(&["--replicaof", &of]).await;
    until_in_sync(&new).await;

    let sentinel = Sentinel::watching(&old).await;
    let dead_sentinel = testkit::Port::new();
    let urls = [dead_sentinel.addr(), sentinel.addr()].map(|addr| format!("redis://{addr}"));
    let client = open(&urls, Some(PRIMARY));
    until_done(&client, &["SET", "a", "1"]).await;

    old.kill();
    println!(
        "the new primary is used after {:?}",
        until_done(&client, &["SET", "a", "2"]).await
    );
    assert_eq!(new.ask(&["GET", "a"]).await, "2");
}

/// Writes until one write arrives at this server.
async fn until_written_to(client: &Redis, server: &testkit::Redis) {
    poll_until(PATIENCE * 2, "the new primary is used", async || {
        until_done(client, &["SET", "moved", "1"]).await;
        (server.ask(&["GET", "moved"]).await == "1").then_some(())
    })
    .await;
}

/// One failover, and then two faults of the Sentinel that led it. They share the same servers.
#[tokio::test(flavor = "multi_thread")]
async fn a_failover_is_followed_while_the_old_primary_takes_writes_and_a_sentinel_still_names_it() {
    let old = testkit::Redis::start_with(&["--repl-diskless-sync-delay", "0"]).await;
    let new =
        testkit::Redis::start_with(&["--replicaof", &format!("127.0.0.1 {}", old.addr().port())])
            .await;
    // The old one is never made a replica, and the Sentinels don't hear of each other.
    old.ask(&[
        "ACL",
        "SETUSER",
        "default",
        "-slaveof",
        "-replicaof",
        "-publish",
    ])
    .await;
    new.ask(&["ACL", "SETUSER", "default", "-publish"]).await;

    until_in_sync(&new).await;

    // With a quorum of 9, no Sentinel begins a failover by itself.
    let (stale, leader) = tokio::join!(Sentinel::watching(&old), Sentinel::watching(&old));
    for sentinel in [&stale, &leader] {
        let set = sentinel
            .command(&["SENTINEL", "SET", PRIMARY, "quorum", "9"])
            .await;
        assert!(set.starts_with("+OK"));
    }

    let urls = [&stale, &leader, &stale].map(|sentinel| format!("redis://{}", sentinel.addr()));
    let client = open(&urls, Some(PRIMARY));
    until_done(&client, &["SET", "a", "1"]).await;

    // Only `leader` is told to fail over, so `stale` keeps naming the old primary.
    promote(&leader, &new).await;
    until_written_to(&client, &new).await;
    assert_eq!(old.ask(&["SET", "a", "2"]).await, "OK");

    // The leader hangs, and the client loses its connection. It must wait for the leader.
    leader.pause();
    new.ask(&["CLIENT", "KILL", "TYPE", "normal"]).await;
    assert_stays_unconnected(&client).await;
    leader.resume();
    assert_writes_only_to(&client, "c", &new, &old).await;

    // The leader is gone for good, and the client stays with the new primary.
    drop(leader);
    until_asked_repeatedly(&stale).await;
    assert_writes_only_to(&client, "b", &new, &old).await;
}

/// Has this Sentinel make the replica `new` a primary, and keeps it from becoming a replica again.
async fn promote(leader: &Sentinel, new: &testkit::Redis) {
    poll_until(testkit::PATIENCE, "the replica is promoted", async || {
        // The promotion closes the replica's connections, so only the Sentinel can be asked.
        let primary = leader
            .command(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", PRIMARY])
            .await;
        if primary.contains(&new.addr().port().to_string()) {
            return Some(());
        }
        leader.command(&["SENTINEL", "FAILOVER", PRIMARY]).await;
        None
    })
    .await;
    new.ask(&["ACL", "SETUSER", "default", "-slaveof", "-replicaof"])
        .await;
}

/// A write stays unsent for longer than the client's own timeout of two seconds.
async fn assert_stays_unconnected(client: &Redis) {
    poll_until(PATIENCE, "the client has no connection", async || {
        (outcome(client, &["SET", "c", "1"], TRY).await == Outcome::Unsent).then_some(())
    })
    .await;
    assert_eq!(
        outcome(client, &["SET", "c", "1"], Duration::from_millis(2_200)).await,
        Outcome::Unsent
    );
}

async fn assert_writes_only_to(
    client: &Redis,
    key: &str,
    new: &testkit::Redis,
    old: &testkit::Redis,
) {
    until_done(client, &["SET", key, "1"]).await;
    assert_eq!(old.ask(&["EXISTS", key]).await, "0");
    assert_eq!(new.ask(&["EXISTS", key]).await, "1");
}

async fn commands_processed(sentinel: &Sentinel) -> u64 {
    let info = sentinel.command(&["INFO", "stats"]).await;
    let count = info
        .lines()
        .find_map(|line| line.strip_prefix("total_commands_processed:"));
    count.unwrap().trim().parse().unwrap()
}

/// Waits until the client has sent this Sentinel twelve commands, at four a second.
async fn until_asked_repeatedly(sentinel: &Sentinel) {
    let mut enough = commands_processed(sentinel).await + 12;
    poll_until(
        testkit::PATIENCE,
        "the client has heard only the stale Sentinel",
        async || {
            // The `INFO` of each poll counts as a command too.
            enough += 1;
            (commands_processed(sentinel).await >= enough).then_some(())
        },
    )
    .await;
}

/// The address that `redis.test` resolves to.
static ADDRESS: Mutex<&CStr> = Mutex::new(c"127.0.0.1");

/// Overrides the C library's function.
#[unsafe(no_mangle)]
unsafe extern "C" fn getaddrinfo(
    name: *const c_char,
    port: *const c_char,
    hints: *const c_void,
    found: *mut c_void,
) -> c_int {
    type Resolve =
        unsafe extern "C" fn(*const c_char, *const c_char, *const c_void, *mut c_void) -> c_int;
    // SAFETY: the signature matches, and Rust always passes a non-null name.
    unsafe {
        let real: Resolve =
            std::mem::transmute(libc::dlsym(libc::RTLD_NEXT, c"getaddrinfo".as_ptr()));
        // With a dead first name server, each lookup takes longer than a connection attempt may.
        if CStr::from_ptr(name) == c"slow.test" {
            std::thread::sleep(Duration::from_millis(2_200));
            return real(c"127.0.0.1".as_ptr(), port, hints, found);
        }
        let is_ours = CStr::from_ptr(name) == c"redis.test";
        real(
            if is_ours {
                ADDRESS.lock().unwrap().as_ptr()
            } else {
                name
            },
            port,
            hints,
            found,
        )
    }
}

/// `redis.test` first resolves to the old server, and then to an address that forwards to the new
/// one.
#[tokio::test(flavor = "multi_thread")]
async fn a_name_that_moves_is_followed_while_the_old_primary_takes_writes() {
    let (old, new) = tokio::join!(testkit::Redis::start(), testkit::Redis::start());
    let (port, target) = (old.addr().port(), new.addr());
    let road = forward(
        TcpListener::bind(("127.0.0.2", port)).await.unwrap(),
        move || target,
    );
    let client = open(&[format!("redis://redis.test:{port}")], None);

    until_written_to(&client, &old).await;
    *ADDRESS.lock().unwrap() = c"127.0.0.2";
    until_written_to(&client, &new).await;
    road.abort();
}

/// The first number that, as a key, falls into this slot.
fn key_in(slot: usize) -> String {
    let mut keys = (0..u32::MAX).map(|key| key.to_string());
    keys.find(|key| slot_of(key.as_bytes()) == slot).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_is_found_by_any_node_and_survives_the_loss_of_one() {
    let mut cluster = testkit::RedisCluster::start(&[]).await;
    let urls = urls_of(&cluster);
    for urls in [&urls[1..2], &urls[..]] {
        let client = open(urls, None);
        for key in 0..30 {
            until_done(&client, &["SET", &key.to_string(), "1"]).await;
        }
    }

    // One client knows one node, and the other all of them.
    let clients = [open(&urls[..1], None), open(&urls, None)];
    // The client has a connection for each shard, and chooses by the key only for a script.
    let write = |key| ["EVAL", "return redis.call('SET', KEYS[1], '2')", "1", key];
    // These are the first slot of the third shard, and the last slot of the second.
    let slots = [2 * SLOTS / SHARDS, 2 * SLOTS / SHARDS - 1];
    let [own, other] = slots.map(key_in);
    let (set, set_other) = (write(&own), write(&other));

    // These writes give both clients the time to open a connection for each shard.
    for client in clients.iter().cycle().take(400) {
        until_done(client, &set).await;
        until_done(client, &set_other).await;
    }

    // The numbers that a client gives to the three shards, asked by one slot of each.
    let shards = |client: &Redis| {
        [0, slots[1], slots[0]].map(|slot| client.shard_of(slot.try_into().unwrap()))
    };
    assert_eq!(clients.each_ref().map(shards), [[0, 1, 2]; 2]);
    let lost = cluster.owner_of(slots[0]).await;
    assert_ne!(lost, cluster.owner_of(slots[1]).await);

    // A paused node keeps its connections open.
    cluster.nodes[lost].pause();
    let began = Instant::now();

    // Until the replica takes over, each client keeps the lost shard busy. No command for the other
    // shard may fail meanwhile.
    all_at_once(clients.iter().map(async |client| {
        let mut late = 0;
        let mut is_back = false;
        while !is_back {
            for _ in 0..20 {
                drop(send(client, &set.map(Vec::from), TRY));
            }
            let asked = Instant::now();
            let (own, others) =
                tokio::join!(reply(client, &set, TRY), reply(client, &set_other, TRY * 5));
            assert!(asked.elapsed() < IN_TIME, "{:?}", asked.elapsed());
            late += usize::from(others.is_none_or(|reply| reply.starts_with('-')));
            is_back = own.is_some_and(|reply| reply.starts_with('+'));
            assert!(
                began.elapsed() < testkit::PATIENCE,
                "nobody takes the lost slots"
            );
        }

        println!(
            "the slots are served after {:?}; {late} commands to other nodes failed",
            began.elapsed()
        );
        assert_eq!(late, 0);
    }))
    .await;

    assert_eq!(
        clients.each_ref().map(shards),
        [[0, 1, 2]; 2],
        "the shards must keep their numbers after a failover"
    );
    cluster.nodes[lost].kill();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_starts_while_a_shard_hangs_reaches_the_others() {
    let cluster = testkit::RedisCluster::start(&[]).await;
    let hung = cluster.owner_of(slot_of(b"a")).await;
    assert_ne!(hung, cluster.owner_of(slot_of(b"b")).await);

    // The client must also work for a user who may not ping.
    for node in &cluster.nodes {
        assert_eq!(
            node.ask(&["ACL", "SETUSER", "default", "-ping"]).await,
            "OK"
        );
    }

    // Without its replica, the shard has no failover.
    cluster.nodes[hung].pause();
    cluster.nodes[hung + SHARDS].pause();
    let urls = urls_of(&cluster);
    until_done(&open(&urls, None), &["SET", "b", "1"]).await;
}

/// Pauses the first primary, and waits until a client writes to its successor. The client has this
/// time-out, and knows only the node with the index `seed`.
async fn follows_a_failover(seed: usize, timeout: Duration) {
    let cluster = testkit::RedisCluster::start(&[]).await;
    let client = open(&[format!("redis://{}", cluster.nodes[seed].addr())], None);
    // A key of another shard shows the client that its seed is part of a cluster.
    for key in ["a", "b"].repeat(10) {
        until_done(&client, &["SET", key, "1"]).await;
    }

    assert_eq!(cluster.owner_of(slot_of(b"b")).await, 0);
    cluster.nodes[0].pause();
    poll_until(testkit::PATIENCE, "the new primary is found", async || {
        reply(&client, &["SET", "b", "2"], timeout)
            .await
            .filter(|reply| reply.starts_with('+'))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failover_is_followed_if_the_only_seed_hangs() {
    follows_a_failover(0, TRY).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failover_is_followed_with_a_long_timeout() {
    follows_a_failover(1, Duration::from_secs(5)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_name_lookups_only_delay_the_connection() {
    let (server, cluster) =
        tokio::join!(testkit::Redis::start(), testkit::RedisCluster::start(&[]));
    let sentinel = Sentinel::watching(&server).await;
    let url = |addr: SocketAddr| format!("redis://slow.test:{}", addr.port());
    let clients = [
        open(&[url(server.addr())], None),
        open(&[url(sentinel.addr())], Some(PRIMARY)),
        open(
            &cluster.addrs().into_iter().map(url).collect::<Vec<_>>(),
            None,
        ),
    ];

    all_at_once(
        clients
            .iter()
            .map(|client| until_done(client, &["SET", "a", "1"])),
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_connection_is_closed_only_if_it_serves_no_commands() {
    let mut cluster = testkit::RedisCluster::start(&[]).await;
    let urls = urls_of(&cluster);
    let (lost, kept) = (
        cluster.owner_of(slot_of(b"a")).await,
        cluster.owner_of(slot_of(b"b")).await,
    );

    // Commands other than scripts all use the first connection.
    let client = open(&urls, None);
    assert_eq!(
        reply(&client, &["SET", "b", "1"], PATIENCE).await.unwrap(),
        "+OK\r\n"
    );

    // This finds the client's connection to the node that stays.
    let list = cluster.nodes[kept].ask(&["CLIENT", "LIST"]).await;
    let line = list.lines().find(|line| line.contains("cmd=set")).unwrap();
    let id = line.trim_start_matches("id=").split(' ').next().unwrap();
    let is_open = async |node: &testkit::Redis| {
        node.ask(&["CLIENT", "LIST", "ID", id])
            .await
            .contains("id=")
    };

    for node in &cluster.nodes {
        assert_eq!(
            node.ask(&["ACL", "SETUSER", "default", "-cluster"]).await,
            "OK"
        );
    }

    // The `BLPOP` times out, so the client tries to reconnect. That fails, because the ACL above
    // forbids asking for the slots. The old connection still works, and must stay open.
    assert_eq!(reply(&client, &["BLPOP", "a", "0.5"], TRY).await, None);
    // The second word of `ACL LOG` counts the refusals.
    poll_until(PATIENCE, "several reconnects have failed", async || {
        let log = cluster.nodes[kept].ask(&["ACL", "LOG", "1"]).await;
        (log.split_whitespace().nth(1)?.parse::<u32>().unwrap() > 20).then_some(())
    })
    .await;
    assert!(is_open(&cluster.nodes[kept]).await);

    // Once a node is lost, the old connection must ask for the slots too, and can't serve commands.
    cluster.nodes[lost].kill();
    poll_until(PATIENCE, "the connection is closed", async || {
        reply(&client, &["SET", "a", "1"], TRY).await;
        (!is_open(&cluster.nodes[kept]).await).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_pauses_between_attempts_while_a_whole_cluster_is_down() {
    let mut cluster = testkit::RedisCluster::start(&[]).await;
    let urls = urls_of(&cluster);
    let client = open(&urls, None);
    for key in 0..100 {
        until_done(&client, &["EVAL", "return 1", "1", &key.to_string()]).await;
    }

    cluster.nodes.iter_mut().for_each(testkit::Redis::kill);
    // Nobody can count refused connections, so one address accepts and closes them.
    let (closer, closed) = (
        TcpListener::bind(cluster.nodes[0].addr()).await.unwrap(),
        Cell::new(0),
    );
    let count_connections = async {
        loop {
            drop(closer.accept().await);
            closed.update(|count| count + 1);
        }
    };
    tokio::select! {
        () = count_connections => {}
        () = assert_pauses(&client, async || closed.get()) => {}
    }

    drop(closer);
    for node in &mut cluster.nodes {
        node.restart().await;
    }
    until_done(&client, &["GET", "a"]).await;

    // Nodes that have lost their configuration accept connections, but have no slots.
    all_at_once(
        cluster
            .nodes
            .iter()
            .map(async |node| assert_eq!(node.ask(&["CLUSTER", "RESET"]).await, "OK")),
    )
    .await;

    // A node's attempts are its connections, and the questions for its slots.
    let attempts = async |node: &testkit::Redis| {
        let info = node.ask(&["INFO", "stats", "commandstats"]).await;
        let count = |name| {
            info.split(name)
                .nth(1)?
                .split([',', '\r'])
                .next()?
                .parse::<u32>()
                .ok()
        };
        count("total_connections_received:").unwrap()
            + count("cmdstat_cluster|slots:calls=").unwrap_or(0)
    };

    let all = async || {
        all_at_once(cluster.nodes.iter().map(attempts))
            .await
            .into_iter()
            .sum()
    };
    assert_pauses(&client, all).await;
}

/// Sends commands that must fail, and counts the client's attempts meanwhile. A slow machine only
/// lowers their rate.
async fn assert_pauses(client: &Redis, attempts: impl AsyncFn() -> u32) {
    // Each shard has an old and a new client. Both pause for 20 ms after a failure, and the new one
    // connects once for two questions.
    const MAX_PER_SECOND: usize = SHARDS * (50 + 50 + 25) + 25;

    let (began, before) = (Instant::now(), attempts().await);
    let mut pace = tokio::time::interval(TRY);
    for key in 0..16 {
        pace.tick().await;
        let fail = async |more: u32| {
            reply(
                client,
                &["EVAL", "return 1", "1", &(key + more).to_string()],
                TRY,
            )
            .await
        };
        let replies = all_at_once((0..16).map(fail)).await;
        assert!(
            replies.iter().flatten().all(|reply| reply.starts_with('-')),
            "{replies:?}"
        );
    }

    let rate = f64::from(attempts().await - before) / began.elapsed().as_secs_f64();
    println!("{rate:.0} attempts per second");
    assert!(
        rate > 0.0 && rate <= MAX_PER_SECOND as f64,
        "{rate:.0} attempts per second"
    );
}

/// Each of these errors may mean that the server is no longer the primary. A script returns the
/// error, and a new `CLIENT ID` shows that the client has connected again.
#[tokio::test(flavor = "multi_thread")]
async fn each_wording_of_a_former_primary_gets_a_new_connection() {
    let redis = testkit::Redis::start().await;
    let client = open(&[redis.blocking().url()], None);
    for error in [
        "READONLY You can't write against a read only replica.",
        "ERR Error running script (call to f_00): @user_script:9: @user_script: 9: -READONLY You can't write",
        "MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.",
        "NOREPLICAS Not enough good replicas to write.",
        "NOPERM this user has no permissions to run the 'evalsha' command",
    ] {
        let first = poll_until(PATIENCE, "a reply", async || {
            reply(&client, &["CLIENT", "ID"], PATIENCE).await
        })
        .await;

        poll_until(PATIENCE, error, async || {
            reply(
                &client,
                &["EVAL", "return {err = ARGV[1]}", "0", error],
                PATIENCE,
            )
            .await;
            reply(&client, &["CLIENT", "ID"], PATIENCE)
                .await
                .filter(|id| *id != first)
        })
        .await;
    }
}
