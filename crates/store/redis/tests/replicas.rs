//! `min_replicas` with the filter's scripts, on a single primary, behind a Sentinel and in a
//! cluster.
//!
//! The client answers a write only once `WAIT` says that `min_replicas` replicas have it. While too
//! few replicas confirm (a shortage), a watcher keeps asking for them.

#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    missing_docs,
    reason = "a test ends by panicking"
)]

use std::time::Duration;

use idempotency::config::ServerConfig;
use idempotency::store::redis::ring;
use idempotency::store::redis::script::{COMPACT_SCRIPTS, SCRIPTS, Script};
use idempotency_redis_client::{Access, Certificates, Outcome, Redis, Role};
use redis::IntoConnectionInfo as _;
use testkit::redis::{PRIMARY, Sentinel};
use testkit::redis_cluster::{SHARDS, slot_of};
use testkit::replicated::{Detour, Replicated};
use testkit::{PATIENCE, RedisCluster, all_at_once, eventually};

/// The error for a write that too few replicas have confirmed.
const REFUSED: &str = "NOREPLICAS";

fn open(url: String, sentinel: Option<&str>, min_replicas: u32) -> Redis {
    let sentinel = sentinel.map(str::to_owned);
    Redis::open(&ServerConfig {
        urls: vec![url],
        sentinel,
        password_env: None,
        min_replicas,
    })
    .unwrap()
}

/// Returns the word of the script's reply, the code of an error, or the outcome without a reply.
async fn call(
    client: &Redis,
    script: Script,
    key: &str,
    arguments: &[&str],
    timeout: Duration,
) -> String {
    // Each script begins with a nonce and a deadline, which here is far away.
    let words = [
        &["EVAL", script.source, "1", key, "7", "99999999999999"],
        arguments,
    ]
    .concat();

    let (sender, outcome) = tokio::sync::oneshot::channel();
    client.send(
        &words,
        timeout,
        Box::new(|outcome| drop(sender.send(outcome))),
    );
    let outcome = outcome.await.unwrap();
    let Outcome::Reply(reply) = outcome else {
        return format!("{outcome:?}");
    };

    // A reply is an array of the nonce, the time and the word, which is on its seventh line of
    // RESP.
    let reply = String::from_utf8(reply).unwrap();
    let word = reply
        .strip_prefix('-')
        .map_or_else(|| reply.lines().nth(6), |error| error.split(' ').next());
    word.unwrap().to_owned()
}

async fn claim_within(client: &Redis, key: &str, owner: &str, timeout: Duration) -> String {
    // The arguments are the owner, the fingerprint and its version, the lease, the record's life,
    // `on_abandoned`, and three texts for operators.
    call(
        client,
        SCRIPTS.claim,
        key,
        &[owner, "f", "1", "600000", "600000", "retain", "", "", ""],
        timeout,
    )
    .await
}

async fn claim(client: &Redis, key: &str, owner: &str) -> String {
    claim_within(client, key, owner, PATIENCE).await
}

async fn complete(client: &Redis, key: &str, owner: &str) -> String {
    // The arguments are the owner, the fingerprint and its version, the attempt, the record's life,
    // and the response.
    call(
        client,
        SCRIPTS.complete,
        key,
        &[owner, "f", "1", "1", "600000", "response"],
        PATIENCE,
    )
    .await
}

async fn until_claimed(client: &Redis, key: &str) {
    eventually("the claim is granted", async || {
        claim(client, key, "a").await == "claimed"
    })
    .await;
}

/// Claims a new key with the default timeout. Returns the word, and whether the claim was written.
async fn hasty_claim(client: &Redis, primary: &testkit::Redis) -> (String, bool) {
    let key = testkit::unique_key();
    let word = claim_within(client, &key, "a", Duration::from_millis(125)).await;
    (word, primary.ask(&["EXISTS", &key]).await == "1")
}

/// How often the server has run `command`.
async fn calls(server: &testkit::Redis, command: &str) -> usize {
    let info = server.ask(&["INFO", "commandstats"]).await;
    let count = info
        .split(&format!("cmdstat_{command}:calls="))
        .nth(1)
        .and_then(|rest| rest.split(',').next());
    count.map_or(0, |count| count.parse().unwrap())
}

/// The script of `ring` notes an open record in a hash, from which operators list such records. The
/// note is only a hint, so the client sends no `WAIT` for it.
#[tokio::test(flavor = "multi_thread")]
async fn a_write_to_the_ring_does_not_wait_for_replicas() {
    let alone = testkit::Redis::start().await;
    let client = open(alone.blocking().url(), None, 1);
    let script = Script {
        source: ring::SCRIPT,
        sha1: "",
    };

    // The server has no replica. A note fails on this key, which is no hash.
    alone.ask(&["SET", "text", "text"]).await;

    for (key, word) in [("open", "noted"), ("text", "not_noted")] {
        assert_eq!(
            call(&client, script, key, &["60000", "ab"], PATIENCE).await,
            word
        );
    }
    assert_eq!(calls(&alone, "wait").await, 0);
}

/// The stages share one primary and its replica. Each goes on with the records of the one before.
#[tokio::test(flavor = "multi_thread")]
async fn a_write_and_its_retry_are_answered_only_when_the_replica_has_it() {
    let redis = Replicated::start(&[]).await;

    // Separate clients have separate connections, and don't know of each other's shortage.
    let [client, for_claim, for_result, hasty] = [(); 4].map(|()| open(redis.url(), None, 1));
    until_claimed(&client, "running").await;
    assert_eq!(redis.replica.ask(&["HGET", "running", "owner"]).await, "a");

    // The replica stays connected, and has confirmed all that the other connections have written.
    redis.replica.pause();
    let first = tokio::join!(
        claim(&client, "new", "a"),
        complete(&client, "running", "a")
    );
    assert_eq!(first, (REFUSED.into(), REFUSED.into()));

    assert_retries_wait_too(&redis, &for_claim, &for_result).await;
    assert_other_owners_learn_the_state(&client).await;
    assert_a_shortage_writes_results_but_no_claims(&redis, &client).await;

    // A client whose timeout is short also learns of the shortage, and then writes no claims.
    eventually("a prompt refusal", async || {
        hasty_claim(&hasty, &redis.primary).await == (REFUSED.into(), false)
    })
    .await;

    redis.replica.resume();
    assert_the_refused_writes_succeed(&redis, &client).await;
}

/// Repeats the two refused writes on other connections. From Redis 7.2 on, `WAIT` covers only what
/// its own connection has written, so each retry must write again.
async fn assert_retries_wait_too(redis: &Replicated, for_claim: &Redis, for_result: &Redis) {
    let writes = calls(&redis.primary, "hset").await;
    let retries = tokio::join!(
        claim(for_claim, "new", "a"),
        complete(for_result, "running", "a")
    );
    assert_eq!(retries, (REFUSED.into(), REFUSED.into()));
    assert!(calls(&redis.primary, "hset").await >= writes + 2);
}

async fn assert_other_owners_learn_the_state(client: &Redis) {
    assert_eq!(claim(client, "new", "b").await, "in_flight");
    assert_eq!(claim(client, "running", "b").await, "completed");
}

async fn assert_a_shortage_writes_results_but_no_claims(redis: &Replicated, client: &Redis) {
    assert_eq!(claim(client, "unwritten", "a").await, REFUSED);
    assert_eq!(redis.primary.ask(&["EXISTS", "unwritten"]).await, "0");

    // Under `on_store_error: allow`, that request runs anyway. Its result must stop later retries.
    assert_eq!(complete(client, "unwritten", "a").await, REFUSED);
    assert_eq!(claim(client, "unwritten", "b").await, "completed");
}

async fn assert_the_refused_writes_succeed(redis: &Replicated, client: &Redis) {
    until_claimed(client, "new").await;
    eventually("the result is stored", async || {
        complete(client, "running", "a").await == "applied"
    })
    .await;
    assert_eq!(
        redis.replica.ask(&["HGET", "running", "state"]).await,
        "completed"
    );

    // A retry writes the field `barrier` only so that `WAIT` covers it, and must remove it again.
    assert_eq!(
        redis.replica.ask(&["HEXISTS", "running", "barrier"]).await,
        "0"
    );
}

/// The three checks share one primary and its replica.
#[tokio::test(flavor = "multi_thread")]
async fn writes_share_a_wait_which_needs_one_more_right_and_no_memory() {
    let redis = Replicated::start(&[]).await;
    let user = "ACL SETUSER filter on nopass ~idem:* +eval +time +hmget +hget +exists +hset +hdel +del +pexpire";
    assert!(redis.primary.command(user).await.starts_with("+OK"));
    let open_as_filter = |min_replicas| {
        let info = format!("redis://filter:x@{}", redis.addr()).into_connection_info();
        let access = Access {
            password_file: None,
            servers: vec![info.unwrap()],
            role: Role::Server,
            certificates: Certificates::default(),
            login_advice: "",
        };
        Redis::start(access, min_replicas).unwrap()
    };

    assert_eq!(claim(&open_as_filter(0), "idem:off", "a").await, "claimed");

    // The client waits for one replica, but its user lacks the right to `WAIT`.
    let client = open_as_filter(1);
    assert!(client.is_reachable(PATIENCE).await);
    assert_eq!(claim(&client, "idem:on", "a").await, REFUSED);

    redis
        .primary
        .ask(&["ACL", "SETUSER", "filter", "+wait"])
        .await;
    until_claimed(&client, "idem:on").await;

    assert_claims_share_waits(&redis, &client).await;
    assert_a_release_needs_no_memory(&redis, &client).await;
}

async fn assert_claims_share_waits(redis: &Replicated, client: &Redis) {
    // Replication takes 100 ms, so the claims queue up behind the first `WAIT`.
    let before = calls(&redis.primary, "wait").await;
    let keys = (0..200).map(|key| format!("idem:{key}"));
    redis.replication.delay(Duration::from_millis(100));
    let words = all_at_once(keys.map(async |key| claim(client, &key, "a").await)).await;
    assert!(words.iter().all(|word| word == "claimed"), "{words:?}");

    // The replica has these 200 claims, and the two earlier ones.
    assert_eq!(redis.replica.ask(&["DBSIZE"]).await, "202");
    let waits = calls(&redis.primary, "wait").await - before;
    assert!((1..=50).contains(&waits), "{waits} waits for 200 claims");
}

/// Releases the claim `idem:on` on a Redis whose memory is full.
async fn assert_a_release_needs_no_memory(redis: &Replicated, client: &Redis) {
    redis
        .primary
        .ask(&["CONFIG", "SET", "maxmemory", "1"])
        .await;
    assert_eq!(
        call(client, SCRIPTS.release, "idem:on", &["a"], PATIENCE).await,
        "applied"
    );
    assert_eq!(redis.replica.ask(&["EXISTS", "idem:on"]).await, "0");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_compact_record_waits_for_the_replica_even_on_a_full_redis() {
    let redis = Replicated::start(&[]).await;
    let (client, digits) = (open(redis.url(), None, 1), "a".repeat(64));

    // These are the arguments of `claim_within`, with an owner and a fingerprint of their full
    // length.
    let arguments = [
        &digits[..32],
        &digits,
        "1",
        "600000",
        "600000",
        "retain",
        "",
        "",
        "",
    ];
    let claim = async || {
        call(
            &client,
            COMPACT_SCRIPTS.claim,
            "compact",
            &arguments,
            PATIENCE,
        )
        .await
    };

    eventually("the claim is granted", async || claim().await == "claimed").await;
    assert_eq!(redis.replica.ask(&["TYPE", "compact"]).await, "string");

    // The repeated claim still writes, so that `WAIT` covers it.
    redis
        .primary
        .ask(&["CONFIG", "SET", "maxmemory", "1"])
        .await;
    let writes = calls(&redis.primary, "setrange").await;
    assert_eq!(claim().await, "claimed");
    assert!(calls(&redis.primary, "setrange").await > writes);

    redis.replica.pause();
    assert_eq!(claim().await, REFUSED);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_replica_counts_as_missing_until_a_timeout_covers_it() {
    let redis = Replicated::start(&[]).await;

    // The replica confirms after 200 ms, and a hasty claim waits for 125 ms.
    let detour = Detour::to(redis.primary.addr(), Duration::from_millis(200)).await;
    redis.replication.forward_to(detour.addr());
    let patient = open(redis.url(), None, 1);
    until_claimed(&patient, "first").await;

    let client = open(redis.url(), None, 1);
    let claim = async || hasty_claim(&client, &redis.primary).await;
    eventually("a shortage", async || {
        claim().await == (REFUSED.into(), false)
    })
    .await;

    // While the watcher sends five more `WAIT`s, the shortage lasts and no claim is written.
    let before = calls(&redis.primary, "wait").await;
    eventually("the watcher has asked several times", async || {
        let (_, is_written) = claim().await;
        assert!(!is_written, "a claim was written during the shortage");
        calls(&redis.primary, "wait").await >= before + 5
    })
    .await;

    // A claim with a long timeout is granted.
    until_claimed(&client, "second").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shortage_ends_when_its_address_leads_to_a_primary_with_replicas() {
    let (old, new) = tokio::join!(testkit::Redis::start(), Replicated::start(&[]));
    let name = Detour::to(old.addr(), Duration::ZERO).await;
    let client = open(format!("redis://{}", name.addr()), None, 1);
    eventually("the old primary is watched", async || {
        assert_eq!(claim(&client, "before", "a").await, REFUSED);
        calls(&old, "wait").await > 0
            && old
                .ask(&["INFO", "clients"])
                .await
                .contains("blocked_clients:1")
    })
    .await;

    // The watcher stays blocked on the old primary, while `QUIT` makes the client connect again.
    name.lead_new_connections_to(new.primary.addr());
    client.send(&["QUIT"], PATIENCE, Box::new(drop));
    until_claimed(&client, "after").await;
    assert_eq!(new.replica.ask(&["EXISTS", "after"]).await, "1");
}

#[tokio::test(flavor = "multi_thread")]
async fn behind_a_sentinel_a_new_primary_grants_claims_once_it_has_a_replica() {
    let no_delay = ["--repl-diskless-sync-delay", "0"];
    let mut old = testkit::Redis::start_with(&no_delay).await;
    let new = testkit::Redis::replica_of(old.addr()).await;
    new.ask(&["CONFIG", "SET", "repl-diskless-sync-delay", "0"])
        .await;

    let sentinel = Sentinel::watching(&old).await;
    let client = open(format!("redis://{}", sentinel.addr()), Some(PRIMARY), 1);
    until_claimed(&client, "kept").await;
    eventually("the Sentinel knows the replica", async || {
        sentinel
            .command(&["SENTINEL", "REPLICAS", PRIMARY])
            .await
            .contains("master-link-status\r\n$2\r\nok")
    })
    .await;

    old.kill();
    eventually("the new primary has the claim", async || {
        claim(&client, "kept", "b").await == "in_flight"
    })
    .await;
    assert_eq!(claim(&client, "new", "a").await, REFUSED);

    let replica = testkit::Redis::replica_of(new.addr()).await;
    until_claimed(&client, "new").await;
    assert_eq!(replica.ask(&["EXISTS", "new"]).await, "1");
}

#[tokio::test(flavor = "multi_thread")]
async fn in_a_cluster_each_shard_waits_for_its_own_replica_also_while_a_slot_moves() {
    let cluster = RedisCluster::start(&[]).await;
    let client = open(format!("redis://{}", cluster.nodes[0].addr()), None, 1);
    let keys: Vec<String> = (0..30).map(|key| format!("idem:{key}")).collect();

    // The first `SHARDS` nodes are the primaries, and the others their replicas in the same order.
    all_at_once(keys.iter().map(|key| until_claimed(&client, key))).await;
    let counts = cluster.keys().await;
    assert!(
        counts[..SHARDS] == counts[SHARDS..] && !counts.contains(&0),
        "{counts:?}"
    );

    assert_a_moving_slot_reaches_the_new_replica(&cluster, &client, &counts).await;
    assert_only_the_shard_without_a_replica_refuses(&cluster, &client, &keys).await;
}

/// `counts` has the number of keys on each node before the move.
async fn assert_a_moving_slot_reaches_the_new_replica(
    cluster: &RedisCluster,
    client: &Redis,
    counts: &[usize],
) {
    let slot = slot_of(b"idem:moving");
    let from = cluster.owner_of(slot).await;
    let to = (from + 1) % SHARDS;
    cluster.begin_move(slot, from, to).await;
    until_claimed(client, "idem:moving").await;

    // In Redis 8, `DBSIZE` of a replica leaves out a slot that is being imported.
    let keyspace = cluster.nodes[SHARDS + to].ask(&["INFO", "keyspace"]).await;
    assert!(
        keyspace.contains(&format!("keys={},", counts[to] + 1)),
        "{keyspace}"
    );
    cluster.end_move(slot, from, to).await;
}

/// Completes the claimed `keys` while the replica of shard 0 is paused, and again afterwards.
async fn assert_only_the_shard_without_a_replica_refuses(
    cluster: &RedisCluster,
    client: &Redis,
    keys: &[String],
) {
    let mut shards = Vec::new();
    for key in keys {
        shards.push(cluster.owner_of(slot_of(key.as_bytes())).await);
    }
    cluster.nodes[SHARDS].pause();
    let words = all_at_once(keys.iter().map(|key| complete(client, key, "a"))).await;
    for (word, shard) in words.iter().zip(shards) {
        assert_eq!(word == "applied", shard != 0, "{word} on shard {shard}");
    }

    cluster.nodes[SHARDS].resume();
    for key in keys {
        eventually("the result is stored", async || {
            complete(client, key, "a").await == "applied"
        })
        .await;
    }
}
