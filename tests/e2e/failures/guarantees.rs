//! The truth table of `docs/reference/guarantees.md`: for each situation of the store and each
//! event, what the retry gets and how often the upstream ran. Cases that other files test are left
//! out.

use serde_json::{Value, json};

use testkit::*;

/// Configures short leases and long records under `/takeover` and `/retain`, and a one-minute lease
/// elsewhere. Each of the two rules has its name as its `on_abandoned`. The third rule is the
/// default one, for every other POST.
pub fn leases(lock_ttl: &str) -> Value {
    let rule = |name: &str| rule_for(name, json!({"lock_ttl": lock_ttl, "on_abandoned": name}));
    let mut plugin = default_plugin();
    let rules = plugin["rules"].as_array_mut().unwrap();
    rules.insert(0, rule("takeover"));
    rules.insert(1, rule("retain"));
    plugin
}

/// Starts an Envoy on a shared Redis. Its `number` chooses the build in a run that mixes them.
async fn envoy_on_redis(
    redis: std::net::SocketAddr,
    number: usize,
    service: &FakeService,
    plugin: &Value,
    pace: Pace,
) -> Envoy {
    let builder = Envoy::builder()
        .native(native::is_asked_for(number))
        .service_addr(service.addr());
    linked(builder.plugin(on_redis(plugin.clone(), pace)), redis, pace)
        .start()
        .await
}

/// The `x-idempotency-attempt` header of each request that the service got with this key.
pub fn attempts(service: &FakeService, key: &str) -> Vec<Option<String>> {
    let seen = service
        .requests()
        .into_iter()
        .filter(|seen| seen.key() == Some(key.as_bytes()));
    seen.map(|seen| seen.header("x-idempotency-attempt").map(str::to_owned))
        .collect()
}

/// Asserts that a retry gets 424, for a record that has failed for this reason.
async fn assert_failed(envoy: &Envoy, proto: Protocol, request: &Request, reason: &str) {
    let (retry, _) = ask_until_decided(envoy, proto, request).await;
    assert_eq!(retry.kind(), refusal(424, "failed"), "{reason}: {retry:?}");
    assert_eq!(retry.json()["reason"], reason, "{retry:?}");
}

/// An execution under each of the two rules of [`leases`], on each protocol.
async fn run_each(
    envoy: &Envoy,
    service: &FakeService,
) -> Vec<(Protocol, &'static str, HeldRequest)> {
    let mut running = Vec::new();
    for proto in Protocol::BOTH {
        for rule in ["/takeover", "/retain"] {
            running.push((
                proto,
                rule,
                HeldRequest::start(envoy, service, proto, rule).await,
            ));
        }
    }
    running
}

/// The request ran `runs` times, and its owner is silent. After the lease a retry takes over or is
/// refused, as its rule says. Returns that answer, and how often the retry was refused as in flight
/// before it.
async fn assert_abandoned(
    envoy: &Envoy,
    service: &FakeService,
    proto: Protocol,
    request: &Request,
    runs: usize,
) -> (Response, usize) {
    let (answer, refused) = ask_until_decided(envoy, proto, request).await;
    let mut expected = vec![None; runs];
    if request.path.starts_with("/takeover") {
        assert!(answer.ran(), "{answer:?}");
        expected.push(Some("2".to_owned()));
    } else {
        assert_eq!(answer.kind(), refusal(424, "abandoned"), "{answer:?}");
    }
    assert_eq!(
        attempts(service, request.value("idempotency-key").unwrap()),
        expected,
        "{}",
        request.path
    );
    (answer, refused)
}

const WAITERS: usize = 200;

/// Sends `WAITERS` duplicates on four connections, two to each Envoy.
async fn send_duplicates(
    world: &Deployment,
    request: &Request,
) -> Vec<tokio::task::JoinHandle<Response>> {
    let mut waiting = Vec::new();
    for envoy in [world.first(), world.other()] {
        for _ in 0..2 {
            let connection = H2::connect(envoy.addr()).await.unwrap();
            for _ in 0..WAITERS / 4 {
                let (connection, request) = (connection.clone(), request.clone());
                waiting.push(tokio::spawn(async move {
                    connection.send(&request).await.unwrap()
                }));
            }
        }
    }
    waiting
}

/// All waiters receive the execution's failure, and none of them runs.
#[tokio::test(flavor = "multi_thread")]
async fn two_hundred_duplicates_wait_for_one_execution_and_share_its_end() {
    for store in Store::EACH {
        let rule =
            plugin_with(json!({"in_flight": "wait", "wait_timeout": "60s", "lock_ttl": "60s"}));
        let world = Deployment::start(store, rule, |builder| builder).await;
        for (round, status) in (1..).zip([500, 200]) {
            let what = format!("{store:?} {status}");
            let path = format!("/held/{status}");
            let barrier = Barrier::new();
            world.service.on(
                &path,
                Behaviour::Barrier(barrier.clone(), Reply::status(status).chunk("the end")),
            );
            let (key, request) = new_payment(&path);

            let first = begin(world.first(), Protocol::Http1, &request).await;
            barrier.wait_arrived(1, PATIENCE).await;

            let waiting = send_duplicates(&world, &request).await;
            // The metric adds up over both rounds.
            world.wait_metric("waited", round * WAITERS as u64).await;
            assert_eq!(world.service.executions_of(&key), 1, "{what}");

            barrier.open();
            assert_eq!(first.finish().await.unwrap().status, status, "{what}");
            for answer in waiting {
                let answer = answer.await.unwrap();
                if status == 200 {
                    assert_eq!(
                        (answer.status, answer.is_replay()),
                        (200, true),
                        "{what}: {answer:?}"
                    );
                    assert_eq!(answer.text(), "the end", "{what}");
                } else {
                    assert_eq!(answer.kind(), refusal(424, "failed"), "{what}: {answer:?}");
                }
            }
            assert_eq!(world.service.executions_of(&key), 1, "{what}");
        }

        world.settled().await;
    }
}

/// Redis stores a claim, but its reply is lost, so the request is not forwarded. Then Envoy dies.
#[tokio::test(flavor = "multi_thread")]
async fn a_claim_whose_envoy_died_before_it_forwarded_heals_after_its_lease() {
    let (redis, service) = (Redis::start().await, FakeService::start().await);
    let relay = Relay::to(redis.addr()).await;
    let plugin = leases("4800ms");
    let (mut doomed, envoy) = tokio::join!(
        envoy_on_redis(relay.addr(), 0, &service, &plugin, Pace::STEADY),
        envoy_on_redis(redis.addr(), 1, &service, &plugin, Pace::STEADY)
    );

    // A first payment on each connection loads the scripts into Redis, and tells the worker Redis's
    // time. After that, a claim is a single command, which needs no earlier reply.
    let mut clients =
        all_at_once(Protocol::BOTH.map(|proto| Client::connect(doomed.addr(), proto))).await;
    for client in &mut clients {
        eventually("the store works", async || {
            client.send(&new_payment("/pay").1).await.unwrap().ran()
        })
        .await;
    }

    // Redis takes the next two claims, but its replies are lost.
    redis.command("FLUSHDB").await;
    relay.mute(redis.addr());
    let mut claimed = Vec::new();
    for (client, rule) in clients.into_iter().zip(["takeover", "retain"]) {
        let key = unique_key();
        let request = Request::post(&format!("/{rule}/{key}"))
            .key(&key)
            .body("amount=1");
        let pending = client.start(&request).await.unwrap();
        claimed.push((rule, key, request, pending));
    }
    redis.wait_reply("DBSIZE", ":2").await;
    doomed.kill9();

    // The other Envoy refuses the retries until the leases end.
    let mut refused_in_flight = 0;
    for (rule, key, request, pending) in claimed {
        pending.finish().await.unwrap_err();
        assert_eq!(service.executions_of(&key), 0, "{rule}");
        let (healed, refused) =
            assert_abandoned(&envoy, &service, Protocol::Http1, &request, 0).await;
        refused_in_flight += refused;
        if rule == "takeover" {
            assert_replayed(&envoy, &service, Protocol::Http2, &request, &healed).await;
        }
    }

    assert!(
        refused_in_flight > 0,
        "no retry came before the leases had ended"
    );
}

/// Why an executing Envoy stops renewing its lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Silence {
    /// The process sleeps, as in a suspended machine.
    Asleep,
    /// The process runs but cannot reach Redis.
    CutOff,
}

/// An execution of the silent Envoy whose lease has ended.
struct Expired {
    what: String,
    proto: Protocol,
    is_taken_over: bool,
    /// What the other Envoy has answered a retry: the takeover's response, or 424.
    answer: Response,
}

/// One Envoy falls silent during four executions. Another finds their leases ended, and then the
/// first comes back.
async fn a_silent_owner(silence: Silence) {
    let (redis, service) = (Redis::start().await, FakeService::start().await);
    let relay = Relay::to(redis.addr()).await;
    let plugin = leases("1600ms");
    let (silent, envoy) = tokio::join!(
        envoy_on_redis(relay.addr(), 0, &service, &plugin, Pace::BRISK),
        envoy_on_redis(redis.addr(), 1, &service, &plugin, Pace::BRISK)
    );

    let running = run_each(&silent, &service).await;
    match silence {
        Silence::Asleep => silent.pause(),
        Silence::CutOff => {
            relay.cut();
            let (.., owner) = &running[0];
            let refused = ask(&silent, Protocol::Http1, &owner.request).await;
            assert_eq!(
                refused.kind(),
                refusal(503, "store-unavailable"),
                "{refused:?}"
            );
        }
    }

    // The other Envoy takes over two keys, and refuses the other two as abandoned.
    let mut refused_in_flight = 0;
    let mut decided = Vec::new();
    for (proto, rule, owner) in running {
        let what = format!("{silence:?} {proto:?} {rule}");
        let (answer, refused) = assert_abandoned(&envoy, &service, proto, &owner.request, 1).await;
        refused_in_flight += refused;
        let is_taken_over = rule == "/takeover";
        decided.push((
            owner,
            Expired {
                what,
                proto,
                is_taken_over,
                answer,
            },
        ));
    }
    assert!(
        refused_in_flight > 0,
        "{silence:?}: no retry came before the leases had ended"
    );

    // The owner comes back after its leases have ended.
    if silence == Silence::Asleep {
        silent.resume();
    }

    // The first client still gets its own response.
    let mut ended = Vec::new();
    for (owner, expired) in decided {
        ended.push((owner.finish().await, expired));
    }
    if silence == Silence::CutOff {
        silent.wait_metric("outbox_queued", 1, PATIENCE).await;
        relay.forward_to(redis.addr());
    }
    // The two results for keys that were taken over are rejected.
    silent.wait_metric("stale_writes", 2, PATIENCE).await;
    silent.settled().await;

    // A takeover's response is kept. Where nobody took over, the owner's late one is.
    for ((key, request, first), expired) in ended {
        let Expired {
            what,
            proto,
            is_taken_over,
            answer,
        } = expired;
        let (kept, runs) = if is_taken_over {
            (answer, 2)
        } else {
            (first.clone(), 1)
        };
        for envoy in [&envoy, &silent] {
            let (replay, _) = ask_until_decided(envoy, proto, &request).await;
            assert!(replay.replays(&kept), "{what}: {replay:?}");
        }
        assert_eq!(
            first.execution() != kept.execution(),
            is_taken_over,
            "{what}"
        );
        assert_eq!(service.executions_of(&key), runs, "{what}");
    }

    assert_eq!(envoy.metric("takeovers").await, 2);
}

/// After a takeover, the store rejects the first owner's late result. Every later retry gets the
/// takeover's response.
#[tokio::test(flavor = "multi_thread")]
async fn an_owner_that_slept_past_its_lease_overwrites_nothing() {
    a_silent_owner(Silence::Asleep).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_missed_during_an_outage_reach_redis_afterwards() {
    let (redis, service) = (Redis::start().await, FakeService::start().await);
    let plugin = leases("1600ms");
    let start = |number| envoy_on_redis(redis.addr(), number, &service, &plugin, Pace::BRISK);
    let (envoy, mut doomed) = tokio::join!(start(0), start(1));

    // Four payments run: two on the Envoy that survives, and two on the one that dies.
    let running = HeldRequest::start(&envoy, &service, Protocol::Http1, "/pay").await;
    let leaving = HeldRequest::start(&envoy, &service, Protocol::Http2, "/pay").await;
    let orphans = [
        HeldRequest::start(&doomed, &service, Protocol::Http1, "/takeover").await,
        HeldRequest::start(&doomed, &service, Protocol::Http2, "/retain").await,
    ];

    redis.pause();
    for proto in Protocol::BOTH {
        let duplicate = ask(&envoy, proto, &running.request).await;
        assert_eq!(
            duplicate.kind(),
            refusal(503, "store-unavailable"),
            "{duplicate:?}"
        );
    }

    // During the outage one client leaves, and the other Envoy dies.
    let (gone_key, gone) = leaving.leave();
    envoy.wait_metric("outbox_queued", 1, PATIENCE).await;
    doomed.kill9();
    assert_eq!(service.requests().len(), 4);

    // Redis comes back. It learns of the client that has left, and the running payment keeps its
    // claim.
    redis.resume();
    assert_failed(&envoy, Protocol::Http2, &gone, "client_gone").await;
    assert_eq!(service.executions_of(&gone_key), 1);
    assert_eq!(
        ask(&envoy, Protocol::Http2, &running.request).await.kind(),
        refusal(409, "in-flight")
    );

    let (key, request, first) = running.finish().await;
    let (replay, _) = ask_until_decided(&envoy, Protocol::Http2, &request).await;
    assert_eq!(
        (replay.is_replay(), replay.body, service.executions_of(&key)),
        (true, first.body, 1)
    );

    // The dead Envoy's keys are abandoned.
    for orphan in orphans {
        assert_abandoned(&envoy, &service, Protocol::Http1, &orphan.request, 1).await;
    }
}

/// Asserts that Redis has three records and a fourth key, `idem:open`, the ring of open records.
async fn assert_names_and_lives_of_three_records(redis: &Redis) {
    const DAY_MS: u64 = 86_400_000;
    const MINUTE_MS: u64 = 60_000;

    redis.wait_reply("DBSIZE", ":4").await;
    let names = redis.command("KEYS *").await;
    let names: Vec<&str> = names
        .lines()
        .filter(|line| line.starts_with("idem:"))
        .collect();
    assert_eq!(
        (names.len(), redis.command("DBSIZE").await.lines().next()),
        (4, Some(":4"))
    );

    // A record is named by a hash, and lives for a day. The ring may live longer.
    for name in names {
        let hash = name.trim().strip_prefix("idem:").unwrap();
        assert!(
            hash == "open" || hash.len() == 64 && hash.bytes().all(|byte| byte.is_ascii_hexdigit()),
            "{name}"
        );
        // Redis answers with a colon and the milliseconds that are left.
        let reply = redis.command(&format!("PTTL {name}")).await;
        let life: u64 = reply.lines().next().unwrap()[1..].parse().unwrap();
        assert!(
            (DAY_MS - MINUTE_MS..=DAY_MS).contains(&life) || hash == "open" && life > DAY_MS,
            "{name}: {life} ms"
        );
    }
}

/// Records in Redis survive a restart, with the expected names and TTLs.
#[tokio::test(flavor = "multi_thread")]
async fn a_restart_of_envoy_loses_nothing_that_redis_holds() {
    let (redis, service) = (Redis::start().await, FakeService::start().await);
    service.respond("/fails", Reply::status(500));
    let mut envoy = envoy_on_redis(redis.addr(), 0, &service, &leases("1600ms"), Pace::BRISK).await;
    redis
        .command("CONFIG SET maxmemory-policy noeviction")
        .await;

    // Three records: one completed, one failed by its status, and one failed because its client
    // left.
    let done = Request::payment(unique_key());
    let first = ask(&envoy, Protocol::Http1, &done).await;
    let (fails_key, fails) = new_payment("/fails");
    assert_eq!(ask(&envoy, Protocol::Http2, &fails).await.status, 500);
    let (gone_key, gone) = HeldRequest::start(&envoy, &service, Protocol::Http1, "/pay")
        .await
        .leave();
    assert_failed(&envoy, Protocol::Http1, &gone, "client_gone").await;

    assert_names_and_lives_of_three_records(&redis).await;

    // Four more payments are running when Envoy dies.
    let running = run_each(&envoy, &service).await;
    let orphans: Vec<Request> = running
        .iter()
        .map(|(.., owner)| owner.request.clone())
        .collect();
    // Two of them get responses, which a full Redis doesn't take.
    let (unwritten, _running): (Vec<_>, Vec<_>) = running
        .into_iter()
        .partition(|(proto, ..)| *proto == Protocol::Http2);
    redis.command("CONFIG SET maxmemory 1").await;
    all_at_once(unwritten.into_iter().map(|(.., owner)| owner.finish())).await;
    envoy.wait_metric("outbox_queued", 2, PATIENCE).await;
    envoy.kill9();
    redis.command("CONFIG SET maxmemory 0").await;
    envoy.restart().await;

    // After the restart, the three records answer as before, and the four payments are abandoned.
    assert_replayed(&envoy, &service, Protocol::Http2, &done, &first).await;
    assert_failed(&envoy, Protocol::Http1, &fails, "status").await;
    assert_failed(&envoy, Protocol::Http2, &gone, "client_gone").await;
    assert_eq!(
        (
            service.executions_of(&fails_key),
            service.executions_of(&gone_key)
        ),
        (1, 1)
    );
    for request in orphans {
        assert_abandoned(&envoy, &service, Protocol::Http1, &request, 1).await;
    }
}

/// The embedded store is lost with its process, so every key counts as new.
#[tokio::test(flavor = "multi_thread")]
async fn a_restart_of_envoy_forgets_the_embedded_store() {
    let (mut envoy, service) = Envoy::builder().with_service().await;
    envoy
        .wait_log("records live in this Envoy process only", PATIENCE)
        .await;

    // Three records: one in flight, one failed and one completed.
    let running = HeldRequest::start(&envoy, &service, Protocol::Http1, "/pay").await;
    let (gone_key, gone) = HeldRequest::start(&envoy, &service, Protocol::Http2, "/pay")
        .await
        .leave();
    let (done_key, done, _) = HeldRequest::start(&envoy, &service, Protocol::Http2, "/pay")
        .await
        .finish()
        .await;

    assert_failed(&envoy, Protocol::Http1, &gone, "client_gone").await;
    assert_eq!(
        ask(&envoy, Protocol::Http2, &running.request).await.kind(),
        refusal(409, "in-flight")
    );
    assert!(ask(&envoy, Protocol::Http1, &done).await.is_replay());

    // Each runs again, and the service isn't told that it is a second attempt.
    envoy.restart().await;
    for (key, request) in [
        (&running.key, &running.request),
        (&gone_key, &gone),
        (&done_key, &done),
    ] {
        let again = ask(&envoy, Protocol::Http1, request).await;
        assert_eq!((again.status, again.is_replay()), (200, false), "{again:?}");
        assert_eq!(attempts(&service, key), [None, None]);
        assert!(ask(&envoy, Protocol::Http2, request).await.is_replay());
    }
}

/// A listener update cuts off four requests. Their results must reach Redis although no request
/// follows. With `is_renamed`, the new configuration reaches the same Redis under another name.
async fn push_without_requests(is_renamed: bool) {
    let (redis, service) = (Redis::start().await, FakeService::start().await);
    let mut plugin = on_redis(leases("1600ms"), Pace::BRISK);
    let builder = Envoy::builder()
        .service_addr(service.addr())
        .plugin(plugin.clone());
    let builder = with_direct_link(builder, "renamed", redis.addr());
    let mut envoy = linked(builder, redis.addr(), Pace::BRISK).start().await;

    let mut running = Vec::new();
    for proto in Protocol::BOTH {
        // `/retain` is retried first. A retry wakes a worker, which could then write a result late.
        // Under `/takeover`, the retry would wait for that with 409, and hide the delay.
        for rule in ["/retain", "/takeover"] {
            running.push(HeldRequest::start(&envoy, &service, proto, rule).await);
        }
    }

    // Any change makes Envoy replace the listener.
    plugin["rules"][2]["replay_header"] = json!("x-new");
    if is_renamed && native::is_asked_for(0) {
        let url = format!("redis://{}/0", redis.addr());
        plugin["store"]["redis"] = json!({"url": url, "timeout": Pace::BRISK.timeout});
    } else if is_renamed {
        plugin["store"]["redis"]["cluster"] = json!("renamed");
    }
    // Redis refuses writes for now. Otherwise the old configuration may write its results just
    // before shutdown.
    redis.command("CONFIG SET min-replicas-to-write 1").await;
    envoy.reload_listener(plugin).await.unwrap();
    // The drain ends by closing the connections and destroying the old configuration.
    envoy.wait_drained(PATIENCE).await;

    // The old configuration spills its unwritten results for the new configuration to write.
    eventually("the results are spilled", async || {
        envoy.metric("outbox_spilled").await >= 4
    })
    .await;
    redis.command("CONFIG SET min-replicas-to-write 0").await;
    // Two leases of 1.6 s pass.
    let drained = std::time::Instant::now();
    eventually("two leases without a request", async || {
        drained.elapsed().as_millis() > 3200
    })
    .await;

    // Had the results been lost, these keys would be abandoned by now.
    for owner in running {
        let (key, request) = owner.leave();
        assert_failed(&envoy, Protocol::Http1, &request, "client_gone").await;
        assert_eq!(service.executions_of(&key), 1);
    }
    assert_eq!(envoy.metric("takeovers").await, 0);
}

/// `make test-repeats` also runs these tests with the native module.
mod also_native {
    use super::*;

    /// An execution outlives an update of its listener and keeps its lease; what had failed stays
    /// failed.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_listener_update_keeps_failures_and_renews_leases() {
        all_at_once(Store::EACH.map(|store| async move {
            let (redis, service) = (Redis::start().await, FakeService::start().await);
            let mut plugin = leases("1600ms");
            let mut builder = Envoy::builder()
                .drain_time_s(30)
                .service_addr(service.addr());
            if store == Store::Redis {
                plugin = on_redis(plugin, Pace::BRISK);
                builder = linked(builder, redis.addr(), Pace::BRISK);
            }
            let mut envoy = builder.plugin(plugin.clone()).start().await;

            let (gone_key, gone) = HeldRequest::start(&envoy, &service, Protocol::Http1, "/pay")
                .await
                .leave();
            assert_failed(&envoy, Protocol::Http1, &gone, "client_gone").await;

            let running = run_each(&envoy, &service).await;
            // Any change makes Envoy replace the listener.
            plugin["rules"][2]["replay_header"] = json!("x-new");
            envoy.reload_listener(plugin).await.unwrap();

            // Duplicates are refused for longer than the lease of 1.6 s, so the leases are renewed.
            let updated = std::time::Instant::now();
            let mut refused = 0;
            eventually("a lease and a half", async || {
                for (.., owner) in &running {
                    let duplicate = ask(&envoy, Protocol::Http1, &owner.request).await;
                    assert_eq!(
                        duplicate.kind(),
                        refusal(409, "in-flight"),
                        "{store:?}: {duplicate:?}"
                    );
                    refused += 1;
                }
                updated.elapsed().as_millis() > 2500
            })
            .await;
            // Each of the four executions was checked more than twice.
            assert!(refused > 8, "{store:?}: {refused}");

            for (.., owner) in running {
                let (key, request, first) = owner.finish().await;
                let (replay, _) = ask_until_decided(&envoy, Protocol::Http2, &request).await;
                assert_eq!(
                    (replay.is_replay(), replay.body),
                    (true, first.body),
                    "{store:?}"
                );
                assert_eq!(service.executions_of(&key), 1, "{store:?}");
            }

            assert_failed(&envoy, Protocol::Http2, &gone, "client_gone").await;
            assert_eq!(service.executions_of(&gone_key), 1, "{store:?}");
            assert_eq!(envoy.metric("takeovers").await, 0, "{store:?}");
        }))
        .await;
    }

    /// The old configuration is destroyed with an unwritten result, and its successor gets no
    /// request until long after the lease expires.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_listener_update_loses_no_result_even_if_no_request_follows() {
        tokio::join!(push_without_requests(false), push_without_requests(true));
    }
}

/// All Envoys report the key as in flight. A mismatch takes precedence and leaves the claim intact.
async fn assert_in_flight_and_then_replayed(world: &Deployment, proto: Protocol, what: &str) {
    let (first, other, service) = (world.first(), world.other(), &world.service);
    let running = HeldRequest::start(first, service, proto, "/pay").await;
    let request = running.request.clone();
    for envoy in [other, first] {
        for _ in 0..2 {
            assert_eq!(
                ask(envoy, proto, &request).await.kind(),
                refusal(409, "in-flight"),
                "{what}"
            );
            let mismatch = ask(envoy, proto, &request.clone().body("amount=2")).await;
            assert_eq!(mismatch.kind(), refusal(422, "mismatch"), "{what}");
        }
    }
    let (_, request, answer) = running.finish().await;
    for envoy in [other, first] {
        let mismatch = ask(envoy, proto, &request.clone().body("amount=2")).await;
        assert_eq!(mismatch.kind(), refusal(422, "mismatch"), "{what}");
        assert_replayed(envoy, service, proto, &request, &answer).await;
    }
}

/// A duplicate never gets a success for an execution that later fails.
async fn assert_in_flight_and_then_failed(world: &Deployment, proto: Protocol, what: &str) {
    let (first, other, service) = (world.first(), world.other(), &world.service);
    let ((key, request), barrier) = (new_payment("/fails"), Barrier::new());
    service.on(
        "/fails",
        Behaviour::Barrier(barrier.clone(), Reply::status(500)),
    );
    let pending = Client::connect(first.addr(), proto)
        .await
        .start(&request)
        .await
        .unwrap();
    barrier.wait_arrived(1, PATIENCE).await;
    assert_eq!(
        ask(other, proto, &request).await.kind(),
        refusal(409, "in-flight"),
        "{what}"
    );
    barrier.open();
    assert_eq!(pending.finish().await.unwrap().status, 500, "{what}");
    for envoy in [other, first] {
        assert_failed(envoy, proto, &request, "status").await;
    }
    assert_eq!(service.executions_of(&key), 1, "{what}");
}

/// A timeout or a disconnect leaves the outcome unknown. The route `/impatient` waits for 0.4 s.
async fn assert_unknown_outcomes_fail(world: &Deployment, proto: Protocol, what: &str) {
    let (first, other, service) = (world.first(), world.other(), &world.service);
    let (key, request) = new_payment("/impatient");
    service.hold("/impatient");
    assert_eq!(ask(first, proto, &request).await.status, 504, "{what}");
    assert_failed(other, proto, &request, "timeout").await;
    assert_eq!(service.executions_of(&key), 1, "{what}");
    let (key, request) = HeldRequest::start(first, service, proto, "/pay")
        .await
        .leave();
    assert_failed(other, proto, &request, "client_gone").await;
    assert_eq!(service.executions_of(&key), 1, "{what}");
}

/// An unprocessed request runs again. `/busy` answers the first request of a key with 503.
async fn assert_unprocessed_runs_again(world: &Deployment, proto: Protocol, what: &str) {
    let (first, other, service) = (world.first(), world.other(), &world.service);
    let (key, request) = new_payment("/busy");
    assert_eq!(ask(first, proto, &request).await.status, 503, "{what}");
    let (run, _) = ask_until_decided(other, proto, &request).await;
    assert_eq!((run.status, run.is_replay()), (200, false), "{what}");
    assert_eq!(service.executions_of(&key), 2, "{what}");
}

/// Store, path and pattern metacharacters have no special meaning in keys.
async fn assert_odd_keys_stay_apart(world: &Deployment, proto: Protocol, what: &str) {
    let (first, other, service) = (world.first(), world.other(), &world.service);
    let salt = unique_key();
    let keys = [
        "ord.1",
        "ord.2",
        "ord",
        "ord*",
        "o/r?d#1",
        "50%25+1",
        "a:b:c",
        "{tag}",
        "idem:0",
        "\"\\\"q\\\"\"",
    ]
    .map(|key| {
        if key.starts_with('"') {
            key.to_owned()
        } else {
            format!("{salt}{key}")
        }
    });

    let mut bodies = std::collections::BTreeSet::new();
    for key in &keys {
        let request = Request::post("/keys")
            .account(&salt)
            .key(key)
            .body("amount=1");
        let first_answer = ask(first, proto, &request).await;
        assert_eq!(
            (first_answer.status, first_answer.is_replay()),
            (200, false),
            "{what} {key}"
        );
        assert!(bodies.insert(first_answer.body), "{what} {key}");
    }

    for key in &keys {
        let request = Request::post("/keys")
            .account(&salt)
            .key(key)
            .body("amount=1");
        let replay = ask(other, proto, &request).await;
        assert!(
            replay.is_replay() && bodies.remove(&replay.body),
            "{what} {key}: {replay:?}"
        );
    }

    assert_eq!(
        service.executions(|seen| seen.header("x-account-id") == Some(&salt)),
        keys.len(),
        "{what}"
    );
}

/// `make test-repeats` also runs these tests with one Envoy of each build.
mod both_builds {
    use super::*;

    /// Fencing also applies to an owner that could not reach Redis to renew.
    #[tokio::test(flavor = "multi_thread")]
    async fn an_owner_cut_off_from_redis_past_its_lease_overwrites_nothing() {
        a_silent_owner(Silence::CutOff).await;
    }

    /// A retry gets the answer that its record calls for, whichever Envoy and whichever store is
    /// asked.
    #[tokio::test(flavor = "multi_thread")]
    async fn each_store_gives_each_record_its_answer_on_every_envoy() {
        let routes = vec![
            json!({"match": {"prefix": "/impatient"}, "route": {"cluster": "origin", "timeout": "0.4s"}}),
            json!({"match": {"prefix": "/"}, "route": {"cluster": "origin", "timeout": "15s"}}),
        ];
        for store in Store::EACH {
            let world = Deployment::start(store, plugin_with(json!({})), |builder| {
                builder.routes(routes.clone())
            })
            .await;
            let service = &world.service;
            service.on(
                "/busy",
                Behaviour::Sequence(vec![Reply::status(503), Reply::echo(200)]),
            );

            for proto in Protocol::BOTH {
                let what = format!("{store:?} {proto:?}");

                assert_in_flight_and_then_replayed(&world, proto, &what).await;
                assert_in_flight_and_then_failed(&world, proto, &what).await;
                assert_unknown_outcomes_fail(&world, proto, &what).await;
                assert_unprocessed_runs_again(&world, proto, &what).await;
                assert_odd_keys_stay_apart(&world, proto, &what).await;
            }

            world.settled().await;
        }
    }
}
