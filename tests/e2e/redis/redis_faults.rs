//! Checks execution counts, responses and latency bounds when Redis or its link fails.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tokio::task::JoinSet;

use testkit::*;

/// The latency bound: up to two store timeouts of 250 ms, plus slack for a busy machine.
const BOUND: Duration = Duration::from_secs(2);

/// How the link reaches Redis: through Envoy's `redis_proxy`, or without it.
#[derive(Clone, Copy)]
enum Wiring {
    Proxied,
    /// Without `redis_proxy`.
    Direct,
}

impl Wiring {
    const BOTH: [Self; 2] = [Self::Proxied, Self::Direct];
}

async fn envoy(link: Wiring, redis: SocketAddr, service: &FakeService, rule: Value) -> Envoy {
    let mut plugin = plugin_with(rule);
    plugin["store"] = json!({"redis": {"cluster": "redis-link"}});
    let builder = Envoy::builder()
        .workers(4)
        .plugin(plugin)
        .service_addr(service.addr());
    match link {
        Wiring::Proxied => with_link(builder, redis, &json!({})),
        Wiring::Direct => with_direct_link(builder, "redis-link", redis),
    }
    .start()
    .await
}

/// Redis, the upstream and an Envoy.
async fn world(link: Wiring, rule: Value) -> (Redis, FakeService, Envoy) {
    let (redis, service) = (Redis::start().await, FakeService::start().await);
    let envoy = envoy(link, redis.addr(), &service, rule).await;
    (redis, service, envoy)
}

/// Sends a request and asserts a timely response.
async fn send(envoy: &Envoy, request: &Request) -> Response {
    let start = Instant::now();
    let answer = ask(envoy, Protocol::Http1, request).await;
    assert!(start.elapsed() < BOUND, "{:?}: {answer:?}", start.elapsed());
    answer
}

/// Releases a held request and asserts a timely response.
async fn finish(running: HeldRequest) -> (String, Request, Response) {
    tokio::time::timeout(BOUND, running.finish())
        .await
        .expect("an answer in time")
}

fn assert_unavailable(answer: &Response) {
    assert_eq!(
        answer.kind(),
        refusal(503, "store-unavailable"),
        "{answer:?}"
    );
    assert!(answer.header("retry-after").is_some(), "{answer:?}");
}

/// Asserts that a retry replays the first response without executing.
async fn assert_kept(
    envoy: &Envoy,
    service: &FakeService,
    key: &str,
    request: &Request,
    first: &Response,
) {
    let retry = send(envoy, request).await;
    assert_eq!(
        (retry.is_replay(), &retry.body),
        (true, &first.body),
        "{retry:?}"
    );
    assert_eq!(service.executions_of(key), 1);
}

/// Retries until the store recovers. Until then, each response must be a timely 503, or a 409 while
/// an unanswered claim is being released.
async fn send_until_ok(envoy: &Envoy, request: &Request) -> Response {
    let refusals = [refusal(503, "store-unavailable"), refusal(409, "in-flight")];
    poll_until(PATIENCE, "the store is back", async || {
        let answer = send(envoy, request).await;
        assert!(
            answer.status == 200 || refusals.contains(&answer.kind()),
            "{answer:?}"
        );
        (answer.status == 200).then_some(answer)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_redis_refuses_requests_until_it_is_back() {
    const REFUSED_TRIES: u64 = 8;
    for link in Wiring::BOTH {
        let (mut redis, service, envoy) = world(link, json!({})).await;

        redis.kill();
        let (key, request) = new_payment("/pay");
        for _ in 0..REFUSED_TRIES {
            assert_unavailable(&send(&envoy, &request).await);
        }
        assert_eq!(service.requests().len(), 0);
        envoy
            .wait_metric("store_errors", REFUSED_TRIES, PATIENCE)
            .await;
        envoy.wait_log("Redis: operations failed: ", PATIENCE).await;

        redis.restart().await;
        let first = send_until_ok(&envoy, &request).await;
        assert_kept(&envoy, &service, &key, &request, &first).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_redis_that_dies_during_an_execution_and_comes_back_empty_gets_its_result() {
    for link in Wiring::BOTH {
        let (mut redis, service, envoy) = world(link, json!({})).await;
        let running = HeldRequest::start(&envoy, &service, Protocol::Http1, "/held").await;

        redis.kill();
        let (key, request, first) = finish(running).await;
        envoy.wait_metric("outbox_queued", 1, PATIENCE).await;
        assert_unavailable(&send(&envoy, &request).await);

        redis.restart().await;
        envoy.settled().await;
        assert!(redis.command("DBSIZE").await.starts_with(":1\r"));
        assert_kept(&envoy, &service, &key, &request, &first).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_redis_that_hangs_during_a_claim_costs_a_timeout_and_leaves_the_key_usable() {
    for link in Wiring::BOTH {
        let (redis, service, envoy) = world(link, json!({})).await;
        // With the scripts cached, Redis applies the timed-out claim when it resumes.
        assert_eq!(send(&envoy, &new_payment("/pay").1).await.status, 200);

        redis.pause();
        let (key, request) = new_payment("/pay");
        assert_unavailable(&send(&envoy, &request).await);
        assert_eq!(service.executions_of(&key), 0);
        envoy.wait_metric("store_errors", 1, PATIENCE).await;
        envoy.wait_log("Redis: operations failed: ", PATIENCE).await;

        redis.resume();
        let first = send_until_ok(&envoy, &request).await;
        assert_kept(&envoy, &service, &key, &request, &first).await;
        envoy.settled().await;
    }
}

/// The completion is the write of the response to Redis. It times out, and the outbox repeats it.
/// On a client that disconnects, see envoyproxy/envoy-wasm#272 and
/// tetratelabs/proxy-wasm-go-sdk#437.
#[tokio::test(flavor = "multi_thread")]
async fn a_redis_that_hangs_during_a_completion_costs_a_timeout_and_the_result_is_kept() {
    for link in Wiring::BOTH {
        let (redis, service, envoy) = world(link, json!({})).await;
        let running = HeldRequest::start(&envoy, &service, Protocol::Http1, "/held").await;

        redis.pause();
        let start = Instant::now();
        let (key, request, first) = finish(running).await;
        // The store's timeout is 250 ms, so a response that waited for it took at least 100 ms.
        assert!(
            start.elapsed() >= Duration::from_millis(100),
            "the response did not wait for the store"
        );
        envoy.wait_metric("outbox_queued", 1, PATIENCE).await;
        assert_unavailable(&send(&envoy, &request).await);

        redis.resume();
        envoy.settled().await;
        assert_kept(&envoy, &service, &key, &request, &first).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_lease_of_a_long_execution_is_renewed_in_redis() {
    const LEASE: Duration = Duration::from_secs(1);
    let (redis, service, envoy) = world(Wiring::Proxied, json!({"lock_ttl": "1s"})).await;
    let running = HeldRequest::start(&envoy, &service, Protocol::Http1, "/held").await;
    let claimed = Instant::now();

    let record = redis.ask(&["KEYS", "*"]).await;
    let lease_until = async || {
        redis
            .ask(&["HGET", &record, "lease_until"])
            .await
            .parse::<u64>()
            .unwrap()
    };
    let first_lease = lease_until().await;

    // For three and a half leases, each duplicate finds the key in flight.
    eventually("more than three leases", async || {
        let duplicate = send(&envoy, &running.request).await;
        assert_eq!(
            duplicate.kind(),
            refusal(409, "in-flight"),
            "after {:?}",
            claimed.elapsed()
        );
        claimed.elapsed() > LEASE * 7 / 2
    })
    .await;
    // The end of the lease, in milliseconds, has moved by at least two leases.
    assert!(lease_until().await >= first_lease + 2000);

    let (key, request, first) = finish(running).await;
    assert_kept(&envoy, &service, &key, &request, &first).await;
    assert_eq!(envoy.metric("stale_writes").await, 0);
}

/// The relay delays claims and renewals until their keys have been released. If Redis then applied
/// them, they would hold a key whose request is not running. Redis must ignore both.
#[tokio::test(flavor = "multi_thread")]
async fn late_claims_and_renewals_neither_hold_nor_revive_a_key() {
    let (redis, service) = (Redis::start().await, FakeService::start().await);
    let relay = Relay::to(redis.addr()).await;
    let rule = json!({"lock_ttl": "4800ms", "on_abandoned": "retain"});
    let envoy = envoy(Wiring::Proxied, relay.addr(), &service, rule).await;

    let mut late_claims = 0;
    for delay in [3_000, 10_000].map(Duration::from_millis) {
        let (released, left) = delay_claims_and_renewals(&envoy, &service, &relay, delay).await;

        // A released payment has run once and got 503. Its retry is the second run.
        for (key, request) in released {
            retry_after_delay(&envoy, &service, &key, &request, Sent::Released, delay).await;
        }
        for (key, request) in left {
            let was_free =
                retry_after_delay(&envoy, &service, &key, &request, Sent::ClientLeft, delay).await;
            late_claims += usize::from(was_free);
        }
    }

    assert!(late_claims > 0, "no claim of a leaving client was delayed");
    // No execution was a takeover.
    assert!(
        service
            .requests()
            .iter()
            .all(|seen| seen.header("x-idempotency-attempt").is_none())
    );
}

/// Payments, each with its key.
type Payments = Vec<(String, Request)>;

/// Makes the renewals of four running payments and the claims of eight new ones arrive `delay`
/// late. Returns the four, which the service answers with 503, and the eight, whose clients leave.
async fn delay_claims_and_renewals(
    envoy: &Envoy,
    service: &FakeService,
    relay: &Relay,
    delay: Duration,
) -> (Payments, Payments) {
    /// A lease is renewed after a third of the rule's `lock_ttl` of 4800 ms.
    const RENEWED: Duration = Duration::from_millis(1600);
    /// How long before the renewals the delay begins.
    const LEAD: Duration = Duration::from_millis(50);
    /// Long enough for the renewals to come due and be sent.
    const UNTIL_RENEWALS_ARE_SENT: Duration = LEAD.saturating_mul(2);

    let busy = Barrier::new();
    // The first execution is not processed, so its claim is released.
    service.on(
        "/busy",
        Behaviour::first_waits_and_gets(&busy, || Reply::status(503)),
    );

    let mut released = Vec::new();
    let mut running = Vec::new();
    // No lease is renewed before this, however long the payments take to arrive.
    let first_renewal = tokio::time::Instant::now() + RENEWED;
    for _ in 0..4 {
        let (key, request) = new_payment("/busy");
        running.push(begin(envoy, Protocol::Http1, &request).await);
        released.push((key, request));
    }
    busy.wait_arrived(4, PATIENCE).await;

    // Just before the renewals, the open connections to Redis begin to deliver late.
    tokio::time::sleep_until(first_renewal - LEAD).await;
    let late = relay.late();
    assert!(relay.delay(delay) > 0);

    // These clients send their payments, and leave while the claims are delayed.
    let mut left = Vec::new();
    let mut leaving = Vec::new();
    for _ in 0..8 {
        let (key, request) = new_payment("/pay");
        leaving.push(begin(envoy, Protocol::Http1, &request).await);
        left.push((key, request));
    }
    leaving.into_iter().for_each(Pending::abort);
    tokio::time::sleep(UNTIL_RENEWALS_ARE_SENT).await;

    // The four executions end with 503, so their keys are released before their renewals
    // arrive.
    busy.open();
    for pending in running {
        assert_eq!(pending.finish().await.unwrap().status, 503);
    }

    tokio::time::sleep(delay).await;
    eventually("a command arrives late", async || relay.late() > late).await;
    envoy.settled().await;
    (released, left)
}

/// What became of a payment's first request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Sent {
    /// The service answered 503, which frees the key.
    Released,
    /// The client left.
    ClientLeft,
}

/// Retries a payment after the late commands have arrived. Its key must be free, unless the filter
/// forwarded its request before the client left. Returns whether the key was free.
async fn retry_after_delay(
    envoy: &Envoy,
    service: &FakeService,
    key: &str,
    request: &Request,
    sent: Sent,
    delay: Duration,
) -> bool {
    let runs = match sent {
        Sent::Released => 2,
        Sent::ClientLeft => 1,
    };

    if service.executions_of(key) == runs {
        // Its claim took a new connection, which has no delay, so it has already run.
        let retry = send(envoy, request).await;
        assert!(
            retry.is_replay() || retry.kind() == refusal(424, "failed"),
            "{retry:?}"
        );
        assert_eq!(service.executions_of(key), runs, "{delay:?}");
        return false;
    }

    let answer = send(envoy, request).await;
    if sent == Sent::ClientLeft && answer.status == 424 && answer.json()["reason"] == "client_gone"
    {
        // Its client left after the filter had forwarded it, and before the service got it.
        assert_eq!(service.executions_of(key), 0, "{delay:?}");
        return false;
    }

    assert_eq!(answer.status, 200, "{delay:?}: {answer:?}");
    assert_eq!(service.executions_of(key), runs, "{delay:?}");
    assert!(send(envoy, request).await.is_replay());
    true
}

/// After a lost reply, `redis_proxy` pairs each command with the reply of the next, for as long as
/// commands keep coming.
#[tokio::test(flavor = "multi_thread")]
async fn the_link_recovers_from_a_lost_reply_under_steady_load() {
    let (redis, service) = (Redis::start().await, FakeService::start().await);
    let relay = Relay::to(redis.addr()).await;
    let plugin = on_redis(default_plugin(), Pace::STEADY);
    let builder = Envoy::builder()
        .workers(1)
        .plugin(plugin)
        .service_addr(service.addr());
    let envoy = linked(builder, relay.addr(), Pace::STEADY).start().await;
    assert_eq!(
        ask(&envoy, Protocol::Http1, &new_payment("/pay").1)
            .await
            .status,
        200
    );

    relay.damage_next_reply(Some(Damage::Dropped));
    // Requests arrive at a fixed rate, however slow the answers are.
    let mut arrivals = tokio::time::interval(Duration::from_millis(20));
    let mut payments = JoinSet::new();
    let addr = envoy.addr();
    let deadline = Instant::now() + PATIENCE;
    let mut paid_after_loss = 0;
    // The link has recovered once 20 payments that began after the loss have run.
    while paid_after_loss < 20 {
        assert!(Instant::now() < deadline, "the link has not recovered");
        arrivals.tick().await;
        let (key, request) = new_payment("/pay");
        let is_after_loss = relay.damaged() > 0;

        payments.spawn(async move {
            (
                key,
                send_once(addr, Protocol::Http1, &request)
                    .await
                    .unwrap()
                    .status,
                is_after_loss,
            )
        });

        while let Some((key, status, is_after_loss)) = payments.try_join_next().map(Result::unwrap)
        {
            assert_eq!(
                service.executions_of(&key),
                usize::from(status == 200),
                "{status}"
            );
            paid_after_loss += usize::from(status == 200 && is_after_loss);
        }
    }
}
