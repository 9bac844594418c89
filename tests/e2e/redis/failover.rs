//! Tests the loss of acknowledged writes by failover or eviction, its mitigations, and a read-only
//! Redis.

use serde_json::{Value, json};

use testkit::*;

/// A primary, a replica behind a relay, and Envoys relayed to the current primary.
struct Pair {
    primary: Redis,
    replica: Redis,
    replication: Relay,
    /// The service.
    service: FakeService,
    /// For each Envoy, its relay to the current primary.
    relays: Vec<Relay>,
    envoys: Vec<Envoy>,
}

fn plugin(rule: Value) -> Value {
    on_redis(plugin_with(rule), Pace::STEADY)
}

impl Pair {
    /// Starts the primary with these arguments, and one Envoy for each plugin.
    async fn start(primary: &[&str], plugins: Vec<Value>) -> Pair {
        let arguments = [&["--repl-diskless-sync-delay", "0"], primary].concat();
        let (primary, service) = (
            Redis::start_with(&arguments).await,
            FakeService::start().await,
        );
        let replication = Relay::to(primary.addr()).await;
        let replica = Redis::replica_of(replication.addr()).await;

        let (mut relays, mut envoys) = (Vec::new(), Vec::new());
        for plugin in plugins {
            let relay = Relay::to(primary.addr()).await;
            // With one worker, one request proves that the link is up.
            let builder = Envoy::builder()
                .workers(1)
                .plugin(plugin)
                .service_addr(service.addr());
            envoys.push(linked(builder, relay.addr(), Pace::STEADY).start().await);
            relays.push(relay);
        }

        Pair {
            primary,
            replica,
            replication,
            service,
            relays,
            envoys,
        }
    }

    /// Waits until the replica has caught up.
    async fn replicated(&self) {
        eventually("the replica has it all", async || {
            states(&self.primary).await == states(&self.replica).await
        })
        .await;
    }

    async fn stop_replication(&self) {
        self.replication.cut();
        self.primary
            .wait_reply("INFO replication", "connected_slaves:0")
            .await;
    }

    /// Kills the primary and promotes the replica.
    async fn fail_over(&mut self) {
        self.primary.kill();
        assert!(
            self.replica
                .command("REPLICAOF NO ONE")
                .await
                .starts_with("+OK")
        );
        for (relay, envoy) in self.relays.iter().zip(&mut self.envoys) {
            relay.forward_to(self.replica.addr());
            if envoy.is_running() {
                first_payment(envoy).await;
            }
        }
    }
}

/// Returns the name and the state of every record, sorted.
async fn states(redis: &Redis) -> String {
    let script = "local all = {} for _, k in ipairs(redis.call('KEYS', 'idem:[0-9a-f]*')) do \
        all[#all + 1] = k .. '=' .. (redis.call('HGET', k, 'state') or '?') end table.sort(all) \
        return table.concat(all, ' ')";
    redis.command(&format!("EVAL \"{script}\" 0")).await
}

/// The name of the one key that Redis has.
async fn only_key(redis: &Redis) -> String {
    // The raw reply has a line for the number of names, one for the name's length, and the name.
    let reply = redis.command("KEYS *").await;
    reply.lines().nth(2).unwrap().trim().to_owned()
}

/// The bytes that Redis counts against `maxmemory`.
async fn used_memory(redis: &Redis) -> u64 {
    let info = redis.command("INFO memory").await;
    let bytes = info
        .lines()
        .find_map(|line| line.strip_prefix("used_memory:"));
    bytes.unwrap().trim().parse().unwrap()
}

/// Replicated records survive a failover.
#[tokio::test(flavor = "multi_thread")]
async fn a_failover_that_loses_nothing_changes_nothing() {
    let mut pair = Pair::start(&[], vec![plugin(json!({}))]).await;
    pair.service.respond("/fails", Reply::status(500));

    // Before the failover, one record is completed, one has failed, and one is in flight.
    let (done_key, done) = new_payment("/pay");
    let first = ask(&pair.envoys[0], Protocol::Http1, &done).await;
    let (key, fails) = new_payment("/fails");
    assert_eq!(
        ask(&pair.envoys[0], Protocol::Http2, &fails).await.status,
        500
    );
    let running =
        HeldRequest::start(&pair.envoys[0], &pair.service, Protocol::Http2, "/held").await;

    pair.replicated().await;
    pair.fail_over().await;
    let envoy = &pair.envoys[0];

    let replay = ask(envoy, Protocol::Http2, &done).await;
    assert_eq!((replay.is_replay(), replay.body), (true, first.body));
    assert_eq!(
        ask(envoy, Protocol::Http1, &fails).await.kind(),
        refusal(424, "failed")
    );
    assert_eq!(
        ask(envoy, Protocol::Http1, &running.request).await.kind(),
        refusal(409, "in-flight")
    );

    let (held_key, held, first) = running.finish().await;
    let (replay, _) = ask_until_decided(envoy, Protocol::Http1, &held).await;
    assert_eq!((replay.is_replay(), replay.body), (true, first.body));

    for key in [done_key, key, held_key] {
        assert_eq!(pair.service.executions_of(&key), 1);
    }
}

/// This shows a documented limit: if a failover loses the writes of a key, the key counts as new.
/// The test makes records in each state while replication is cut, and retries each afterwards.
/// On the lost write, see redis/redis#6062.
/// On reading from a replica that lags, see aembke/fred.rs#32 and envoyproxy/envoy#7496.
#[tokio::test(flavor = "multi_thread")]
async fn a_failover_that_loses_an_acknowledged_write_runs_its_key_again() {
    let mut pair = Pair::start(&[], vec![plugin(json!({})); 3]).await;
    // This is the only payment under test that reaches the replica.
    let kept = Request::payment(unique_key());
    let kept_answer = ask(&pair.envoys[1], Protocol::Http1, &kept).await;

    for envoy in &pair.envoys {
        first_payment(envoy).await;
    }
    pair.replicated().await;
    pair.stop_replication().await;

    // From here on, the primary alone has each record. First comes a completed one.
    let service = pair.service.clone();
    let [one, other, doomed] = pair.envoys.as_mut_slice() else {
        panic!("three Envoys")
    };
    let (done_key, done) = new_payment("/pay");
    let done_answer = ask(one, Protocol::Http1, &done).await;
    for envoy in [&*other, &*one] {
        for (request, answer) in [(&kept, &kept_answer), (&done, &done_answer)] {
            let replay = ask(envoy, Protocol::Http2, request).await;
            assert_eq!(
                (replay.is_replay(), &replay.body),
                (true, &answer.body),
                "the primary must replay a record, whether or not the replica has it"
            );
        }
    }

    // One payment is still running, and one has failed because its client left.
    let running = HeldRequest::start(other, &service, Protocol::Http1, "/held").await;
    let (gone_key, gone) = HeldRequest::start(other, &service, Protocol::Http2, "/held")
        .await
        .leave();
    let (failed, _) = ask_until_decided(one, Protocol::Http1, &gone).await;
    assert_eq!(failed.kind(), refusal(424, "failed"));

    // One Envoy dies with a running execution and an unanswered claim.
    let crashed = HeldRequest::start(doomed, &service, Protocol::Http1, "/held").await;
    let (claimed_key, claimed) = kill_during_a_claim(doomed, &pair.relays[2], &pair.primary).await;

    // Of these payments, only `kept` is still known after the failover.
    pair.fail_over().await;
    let (one, other) = (&pair.envoys[0], &pair.envoys[1]);
    assert_replayed(other, &service, Protocol::Http2, &kept, &kept_answer).await;
    assert!(ask(other, Protocol::Http1, &done).await.ran());
    assert_eq!(service.executions_of(&done_key), 2);

    assert_duplicate_runs_beside_the_original(running, other, one, &service).await;

    // The lost keys run again, and are protected from then on. `claimed` had never run.
    for (key, request, runs) in [
        (&gone_key, &gone, 2),
        (&crashed.key, &crashed.request, 2),
        (&claimed_key, &claimed, 1),
    ] {
        assert!(ask(other, Protocol::Http1, request).await.ran());
        assert_eq!(service.executions_of(key), runs);
        assert!(ask(one, Protocol::Http2, request).await.is_replay());
        assert_eq!(service.executions_of(key), runs);
    }

    // Nothing tells the upstream that these are second runs.
    assert!(
        service
            .requests()
            .iter()
            .all(|seen| seen.header("x-idempotency-attempt").is_none())
    );
}

/// Sends a payment whose claim reaches Redis, and kills its Envoy, which gets no reply to the
/// claim. Returns the payment's key and request.
async fn kill_during_a_claim(
    doomed: &mut Envoy,
    relay: &Relay,
    primary: &Redis,
) -> (String, Request) {
    let (key, request) = new_payment("/pay");
    let before = primary.command("DBSIZE").await;
    let client = Client::connect(doomed.addr(), Protocol::Http1).await;
    relay.mute(primary.addr());
    let unanswered = client.start(&request).await.unwrap();
    eventually("the claim", async || {
        primary.command("DBSIZE").await != before
    })
    .await;
    doomed.kill9();
    unanswered.finish().await.unwrap_err();
    (key, request)
}

/// `running` still waits at the service on behalf of `owner`, but Redis has lost its claim.
async fn assert_duplicate_runs_beside_the_original(
    running: HeldRequest,
    owner: &Envoy,
    other: &Envoy,
    service: &FakeService,
) {
    let second = ask(other, Protocol::Http1, &running.request).await;
    assert!(second.ran(), "{second:?}");
    let (held_key, held, first) = running.finish().await;
    assert_ne!(first.execution(), second.execution());

    // The duplicate now owns the record, so the original's result is stale.
    owner.wait_metric("stale_writes", 1, PATIENCE).await;
    let replay = ask(owner, Protocol::Http2, &held).await;
    assert_eq!(
        (
            replay.is_replay(),
            replay.body,
            service.executions_of(&held_key)
        ),
        (true, second.body, 2)
    );
}

/// A failover loses the claim of a running payment. The next renewal of its lease writes it again.
#[tokio::test(flavor = "multi_thread")]
async fn a_running_claim_that_a_failover_lost_is_made_again_by_its_renewal() {
    // The lease is renewed after a third of it, so the test need not wait long.
    let rule = json!({"lock_ttl": "4800ms", "on_abandoned": "takeover"});
    let mut pair = Pair::start(&[], vec![plugin(rule)]).await;

    pair.stop_replication().await;
    let running =
        HeldRequest::start(&pair.envoys[0], &pair.service, Protocol::Http1, "/held").await;
    let name = only_key(&pair.primary).await;
    assert!(name.starts_with("idem:"), "{name}");

    // The promoted replica has never seen the claim. The record appears with the next renewal.
    pair.fail_over().await;
    assert_eq!(pair.service.executions_of(&running.key), 1);
    pair.replica
        .wait_reply(&format!("EXISTS {name}"), ":1")
        .await;

    for proto in Protocol::BOTH {
        let duplicate = ask(&pair.envoys[0], proto, &running.request).await;
        assert_eq!(duplicate.kind(), refusal(409, "in-flight"), "{duplicate:?}");
    }

    let (key, request, first) = running.finish().await;
    let (replay, _) = ask_until_decided(&pair.envoys[0], Protocol::Http2, &request).await;
    assert_eq!(
        (
            replay.is_replay(),
            replay.body,
            pair.service.executions_of(&key)
        ),
        (true, first.body, 1)
    );
}

/// With `min-replicas-to-write`, a primary without replicas refuses claims, and results wait for a
/// writable primary.
#[tokio::test(flavor = "multi_thread")]
async fn min_replicas_to_write_refuses_claims_that_a_failover_would_lose() {
    let primary = [
        "--min-replicas-to-write",
        "1",
        "--min-replicas-max-lag",
        "10",
    ];
    let mut pair = Pair::start(&primary, vec![plugin(json!({}))]).await;
    first_payment(&pair.envoys[0]).await;
    let running =
        HeldRequest::start(&pair.envoys[0], &pair.service, Protocol::Http1, "/held").await;

    pair.replicated().await;
    pair.stop_replication().await;
    // Without a replica, a new key is refused, and a known one is still answered.
    let (new_key, new) = new_payment("/pay");
    for proto in Protocol::BOTH {
        let refused = ask(&pair.envoys[0], proto, &new).await;
        assert_eq!(
            refused.kind(),
            refusal(503, "store-unavailable"),
            "{refused:?}"
        );
        assert_eq!(
            ask(&pair.envoys[0], proto, &running.request).await.kind(),
            refusal(409, "in-flight")
        );
    }
    assert_eq!(pair.service.executions_of(&new_key), 0);
    pair.envoys[0].wait_log("no_replicas", PATIENCE).await;

    // The result can't be written, so the record stays in flight until the failover.
    let (held_key, held, first) = running.finish().await;
    assert_eq!(
        ask(&pair.envoys[0], Protocol::Http1, &held).await.kind(),
        refusal(409, "in-flight")
    );

    pair.fail_over().await;
    let (replay, _) = ask_until_decided(&pair.envoys[0], Protocol::Http2, &held).await;
    assert_eq!(
        (
            replay.replays(&first),
            pair.service.executions_of(&held_key)
        ),
        (true, 1)
    );
    let run = ask(&pair.envoys[0], Protocol::Http1, &new).await;
    assert_eq!(
        (run.ran(), pair.service.executions_of(&new_key)),
        (true, 1),
        "{run:?}"
    );
}

/// Fills Redis with other keys, in up to 200 batches of 100 kB, until `enough` accepts the replies
/// to a batch.
async fn flood(redis: &Redis, mut enough: impl AsyncFnMut(&str) -> bool) {
    let filling = "x".repeat(1000);
    for batch in 0..200 {
        let sets: Vec<String> = (0..100)
            .map(|nth| format!("SET other:{batch}:{nth} {filling}"))
            .collect();
        let replies = redis.command(&sets.join("\r\n")).await;
        if enough(&replies).await {
            return;
        }
    }
    panic!("20 MB were not enough");
}

/// Every record has an expiry, so `volatile-*` evicts claims like `allkeys-*` does, and a duplicate
/// runs beside the execution. Under `noeviction` a full Redis refuses what is new, and keeps what
/// it has.
#[tokio::test(flavor = "multi_thread")]
async fn only_noeviction_keeps_a_claim_in_a_full_redis() {
    for policy in ["noeviction", "allkeys-lru", "volatile-lru"] {
        let (redis, service) = (
            Redis::start_with(&["--maxmemory-policy", policy]).await,
            FakeService::start().await,
        );
        let builder = Envoy::builder()
            .plugin(plugin(json!({})))
            .service_addr(service.addr());
        let envoy = linked(builder, redis.addr(), Pace::STEADY).start().await;
        first_payment(&envoy).await;
        redis.command("FLUSHDB").await;

        let running = HeldRequest::start(&envoy, &service, Protocol::Http1, "/held").await;
        let name = only_key(&redis).await;

        let used = used_memory(&redis).await;

        // Redis gets 500 kB more than it uses, and is filled until it refuses or has evicted the
        // claim.
        redis
            .command(&format!("CONFIG SET maxmemory {}", used + 500_000))
            .await;
        flood(&redis, async |replies| match policy {
            "noeviction" => replies.contains("-OOM"),
            _ => redis
                .command(&format!("EXISTS {name}"))
                .await
                .starts_with(":0"),
        })
        .await;

        if policy == "noeviction" {
            assert_claim_is_kept(&envoy, &service, &redis, running, used).await;
        } else {
            assert_duplicate_runs(&envoy, &service, &redis, running, policy).await;
        }
    }
}

/// Redis has evicted the claim of `running`, so a duplicate runs while the original still does.
async fn assert_duplicate_runs(
    envoy: &Envoy,
    service: &FakeService,
    redis: &Redis,
    running: HeldRequest,
    policy: &str,
) {
    // The flood may have left Redis too full or too busy for the duplicate's claim.
    redis.command("CONFIG SET maxmemory 0").await;
    first_payment(envoy).await;

    let duplicate = ask(envoy, Protocol::Http2, &running.request).await;
    assert!(duplicate.ran(), "{policy}: {duplicate:?}");
    assert_eq!(service.executions_of(&running.key), 2, "{policy}");
    let (_, _, original) = running.finish().await;
    assert_ne!(original.execution(), duplicate.execution(), "{policy}");
}

/// Redis is full, and still has the claim of `running`. It used `used` bytes before the flood.
async fn assert_claim_is_kept(
    envoy: &Envoy,
    service: &FakeService,
    redis: &Redis,
    running: HeldRequest,
    used: u64,
) {
    let duplicate = ask(envoy, Protocol::Http2, &running.request).await;
    assert_eq!(duplicate.kind(), refusal(409, "in-flight"), "{duplicate:?}");

    // Closing the flood's connections has freed some memory. A lower limit keeps Redis full.
    redis
        .command(&format!("CONFIG SET maxmemory {}", used + 100_000))
        .await;
    let (new_key, new) = new_payment("/pay");
    assert_eq!(
        ask(envoy, Protocol::Http1, &new).await.kind(),
        refusal(503, "store-unavailable")
    );
    assert_eq!(service.executions_of(&new_key), 0);

    // The result finds no room either. It is written once Redis has room again.
    let (key, request, first) = running.finish().await;
    assert_eq!(
        ask(envoy, Protocol::Http1, &request).await.kind(),
        refusal(409, "in-flight")
    );

    redis.command("CONFIG SET maxmemory 0").await;
    let (replay, _) = ask_until_decided(envoy, Protocol::Http1, &request).await;
    assert_eq!(
        (replay.is_replay(), replay.body, service.executions_of(&key)),
        (true, first.body, 1)
    );
}
