//! Single kinds of overload, each with the smallest load that shows it.
//!
//! `Speed::new` takes Mbit/s and the round trip in ms.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use testkit::storm::payment::MAX_LENGTH;
use testkit::*;

use super::audit::{Allowance, MIB, RECOVERY};
use super::clients::{Connection, Flaw, Outcome};
use super::light::LightCaller;
use super::overload_testbed::{Execution::Inline, OverloadTestbed, compact};
use super::service::{Payment, SMALL};
use super::storage::Kind;

/// A number of requests that would overflow the stack if one callback answered them all: Envoy
/// nests such answers, and the stack of a Wasm VM holds about 300.
const CROWD: usize = 700;
const LARGE: usize = 200_000;

/// A lost write shows as a second execution only in a takeover after the lease, and the default
/// lease is a minute.
fn short_lease() -> Value {
    json!({"defaults": {"lock_ttl": "4s", "on_abandoned": "takeover"}})
}

/// Makes `count` payments, and offers each a caller of its own.
fn payments(count: usize, payment: impl Fn(&str) -> Payment) -> Vec<Payment> {
    (0..count)
        .map(|number| payment(&format!("caller-{number}")))
        .collect()
}

fn with_flaw(flaw: Flaw, payments: Vec<Payment>) -> Vec<(Payment, Flaw)> {
    payments
        .into_iter()
        .map(|payment| (payment, flaw))
        .collect()
}

/// Asserts what must hold after any load, once the testbed has had until `due` for its backlog.
async fn assert_unharmed(testbed: &OverloadTestbed, due: Instant, allowance: Allowance) {
    let late = testbed.recover(due).await;
    let growth = testbed.audit(allowance).await;
    println!(
        "normal after {late:.1?}, +{} MiB, {:?}",
        growth / MIB,
        testbed.clients.log().outcomes
    );
    assert!(testbed.findings().is_empty(), "{}", testbed.findings());
}

#[tokio::test(flavor = "multi_thread")]
async fn hundreds_of_claims_that_fail_together_get_503_and_a_running_payment_runs_once() {
    let testbed = OverloadTestbed::start(Kind::Server, Inline, compact(short_lease())).await;
    let burst = testbed
        .prepare(with_flaw(
            Flaw::None,
            payments(CROWD, |caller| Payment::new(caller, SMALL)),
        ))
        .await;
    let running = testbed.begin(&[Payment::new("payer", SMALL).held()]).await;

    assert_audit_sees_a_running_claim(&testbed).await;

    testbed.wire.stall();
    // Envoy finds all requests at once, so their timeouts end together.
    testbed.front.pause();
    let crowd = burst.send(&testbed.clients).await;
    testbed.front.resume();
    let outcomes = crowd.finish().await;
    testbed.wire.resume();
    testbed.service.release_all();
    running.finish().await;

    assert_unharmed(&testbed, Instant::now(), Allowance::default()).await;
    assert_eq!(outcomes, [(Outcome::StoreUnavailable, CROWD)].into());
}

/// The final audit fails on records that are left in flight. This checks that it can read one in
/// the compact format: it finds a lease that ends within a minute of now.
async fn assert_audit_sees_a_running_claim(testbed: &OverloadTestbed) {
    let leases: Vec<i64> = testbed.storage.in_flight().await.into_values().collect();
    assert!(
        leases.iter().any(|left| left.abs() < 60_000),
        "the audit sees a compact claim: {leases:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn hundreds_of_waiters_get_their_replay_together() {
    /// After a pause this long, the next timer tick finds all waiting duplicates due at once.
    const UNTIL_ALL_ARE_DUE: Duration = Duration::from_millis(300);

    let testbed = OverloadTestbed::start(Kind::Embedded, Inline, json!({})).await;
    let first = Payment::new("payer", SMALL).held().awaited();
    let burst = testbed
        .prepare(with_flaw(Flaw::None, vec![first.clone(); CROWD]))
        .await;
    let running = testbed.begin(&[first]).await;

    let crowd = burst.send(&testbed.clients).await;
    testbed
        .front
        .wait_metric("waited", CROWD as u64, PATIENCE)
        .await;

    testbed.service.release_all();
    running.finish().await;
    pause_for(&testbed.front, UNTIL_ALL_ARE_DUE).await;
    let outcomes = crowd.finish().await;

    assert_unharmed(&testbed, Instant::now(), Allowance::default()).await;
    assert_eq!(outcomes, [(Outcome::Replayed, CROWD)].into());
}

#[tokio::test(flavor = "multi_thread")]
async fn hundreds_of_waiters_and_unfinished_bodies_time_out_in_one_tick() {
    /// The test has to outwait both timeouts, and their defaults are 10 s and 15 s.
    const TIMEOUT: Duration = Duration::from_secs(1);

    let timeout = format!("{}ms", TIMEOUT.as_millis());
    let timeouts = json!({"defaults": {"wait_timeout": timeout, "body_timeout": timeout}});
    let testbed = OverloadTestbed::start(Kind::Embedded, Inline, timeouts).await;
    let first = Payment::new("payer", SMALL).held().awaited();
    let unfinished = with_flaw(
        Flaw::Unfinished,
        payments(CROWD, |caller| Payment::new(caller, SMALL)),
    );
    let burst = testbed
        .prepare(
            [
                unfinished,
                with_flaw(Flaw::None, vec![first.clone(); CROWD]),
            ]
            .concat(),
        )
        .await;

    let running = testbed.begin(&[first]).await;
    let crowd = burst.send(&testbed.clients).await;
    testbed
        .front
        .wait_metric("waited", CROWD as u64, PATIENCE)
        .await;

    // Both timeouts end while Envoy is stopped, so its next tick finds all of them due.
    pause_for(&testbed.front, TIMEOUT).await;
    let outcomes = crowd.finish().await;
    testbed.service.release_all();
    running.finish().await;

    assert_unharmed(&testbed, Instant::now(), Allowance::default()).await;
    assert_eq!(
        outcomes,
        [(Outcome::InFlight, CROWD), (Outcome::BodyTimeout, CROWD)].into()
    );
}

/// Stops Envoy's process for this long.
async fn pause_for(envoy: &Envoy, time: Duration) {
    envoy.pause();
    tokio::time::sleep(time).await;
    envoy.resume();
}

/// Lets a light caller pay until the wire has carried `bytes` more, and reports if it was not
/// served meanwhile.
async fn pay_beside_backlog(
    testbed: &OverloadTestbed,
    direction: Direction,
    bytes: usize,
    due: Instant,
) {
    let before = testbed.wire.carried(direction);
    let light = LightCaller::start(&testbed.clients, testbed.front.addr());
    while testbed.wire.carried(direction) - before < bytes && Instant::now() < due + RECOVERY {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }

    let answered = testbed
        .clients
        .log()
        .payments
        .values()
        .filter(|entry| entry.payment.account == "light")
        .count();
    println!("light caller: {}", light.stop(&[]).await);

    if answered < 3 {
        testbed.clients.report(
            "a light caller waited behind the backlog",
            format!("{answered} responses"),
        );
    }
    if testbed.wire.carried(direction) - before < bytes {
        testbed.clients.report(
            "the backlog was not sent",
            format!(
                "{} of {bytes} bytes",
                testbed.wire.carried(direction) - before
            ),
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn large_responses_that_end_together_are_stored_over_a_slow_path() {
    let testbed = OverloadTestbed::start(Kind::Server, Inline, compact(short_lease())).await;
    let speed = Speed::new(100, 1);
    let heavy = payments(100, |_| Payment::new("heavy", LARGE).held());
    let running = testbed.begin(&heavy).await;

    testbed.wire.set_speed(speed);
    let due = Instant::now() + speed.time_for(heavy.len() * LARGE);
    tokio::join!(
        pay_beside_backlog(&testbed, Direction::ToServer, heavy.len() * LARGE, due),
        async {
            testbed.service.release_all();
        }
    );
    let outcomes = running.finish().await;

    assert_unharmed(&testbed, due, Allowance::default()).await;
    assert_eq!(outcomes, [(Outcome::Ran, heavy.len())].into());
}

#[tokio::test(flavor = "multi_thread")]
async fn large_replays_that_begin_together_arrive_over_a_slow_path() {
    let testbed = OverloadTestbed::start(Kind::Server, Inline, compact(json!({}))).await;
    let speed = Speed::new(100, 1);
    let heavy = payments(100, |_| Payment::new("heavy", LARGE));
    testbed.complete(&heavy).await;

    testbed.wire.set_speed(speed);
    let sending_time = speed.time_for(heavy.len() * LARGE);
    let due = Instant::now() + sending_time;
    let ((), outcomes) = tokio::join!(
        pay_beside_backlog(&testbed, Direction::ToClient, heavy.len() * LARGE, due),
        async {
            testbed
                .clients
                .start(testbed.front.addr(), &heavy, sending_time + RECOVERY)
                .finish()
                .await
        }
    );

    assert_unharmed(&testbed, due, Allowance::default()).await;
    assert_eq!(outcomes, [(Outcome::Replayed, heavy.len())].into());
}

#[tokio::test(flavor = "multi_thread")]
async fn payments_that_ended_while_their_shard_hung_are_not_taken_over_when_it_returns() {
    /// An Envoy takes over no claim in its first 3 s with a store.
    const UNTIL_TAKEOVERS_BEGIN: Duration = Duration::from_millis(3200);
    /// After this time, the writes in the shard's socket are too old for Redis to apply them.
    const UNTIL_WRITES_ARE_STALE: Duration = Duration::from_millis(300);

    // The shard has to hang for longer than a lease.
    let testbed = OverloadTestbed::start(
        Kind::Cluster,
        Inline,
        compact(json!({"defaults": {"lock_ttl": "2s", "on_abandoned": "takeover"}})),
    )
    .await;
    // Returns a new payment whose record belongs to this shard.
    let on_shard = |shard: usize| {
        let mut any = std::iter::repeat_with(|| Payment::new("payer", SMALL));
        any.find(|payment| testbed.storage.shard_of(payment) == shard)
            .unwrap()
    };
    let hung = payments(12, |_| on_shard(1).held());
    let running = testbed.begin(&hung).await;

    // The payments end while their shard hangs, so their results wait in the front's outbox.
    testbed.storage.nodes[1].pause();
    testbed.service.release_all();

    // The other Envoy pays on a healthy shard until it may take claims over.
    let end = Instant::now() + UNTIL_TAKEOVERS_BEGIN;
    while Instant::now() < end {
        testbed
            .clients
            .pay(testbed.other().addr(), &on_shard(0))
            .await;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    running.finish().await;
    assert!(
        testbed.front.metric("outbox").await >= hung.len() as u64,
        "the results must still wait in the outbox"
    );

    // The front is stopped, so that retries through the other Envoy reach the shard before the
    // front's results do.
    testbed.front.pause();
    tokio::time::sleep(UNTIL_WRITES_ARE_STALE).await;
    testbed.storage.nodes[1].resume();
    let outcomes = testbed
        .clients
        .start(testbed.other().addr(), &hung, Duration::ZERO)
        .finish()
        .await;
    testbed.front.resume();

    assert_unharmed(&testbed, Instant::now(), Allowance::default()).await;
    assert!(!outcomes.contains_key(&Outcome::Ran), "{outcomes:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_that_were_refused_in_an_outage_leave_an_idle_envoy_idle() {
    const CONNECTIONS: usize = 250;
    const EACH: usize = 8;
    /// The filter tries to release each refused claim. Those first tries aren't counted.
    const UNTIL_FIRST_TRIES_END: Duration = Duration::from_millis(500);
    /// The outbox repeats each write within a second, so this time shows all that it still repeats.
    const OBSERVATION: Duration = Duration::from_millis(1500);

    let mut testbed = OverloadTestbed::start(Kind::Server, Inline, json!({})).await;
    testbed.storage.nodes[0].kill();

    all_at_once((0..CONNECTIONS).map(async |number| {
        let mut connection = Connection::to(testbed.front.addr()).await;
        for _ in 0..EACH {
            let payment = Payment::new(&format!("caller-{number}"), SMALL);
            assert_eq!(
                testbed.clients.pay_on(&mut connection, &payment).await,
                Outcome::StoreUnavailable
            );
        }
    }))
    .await;

    tokio::time::sleep(UNTIL_FIRST_TRIES_END).await;
    let before = testbed.front.metric("store_errors").await;
    tokio::time::sleep(OBSERVATION).await;
    let retries = testbed.front.metric("store_errors").await - before;

    let seen = format!(
        "{retries} operations in {OBSERVATION:?}, outbox {}",
        testbed.front.metric("outbox").await
    );
    println!("{seen}");
    // Fewer than a tenth of the refused requests may cause another operation.
    if retries as usize > CONNECTIONS * EACH / 10 {
        testbed.clients.report(
            "an idle Envoy repeats operations for refused requests",
            seen,
        );
    }

    testbed.storage.nodes[0].restart().await;
    assert_unharmed(&testbed, Instant::now(), Allowance::default()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn huge_responses_stay_within_the_budgets_while_redis_stands_still() {
    let settings = json!({"defaults": {"max_response_body_bytes": MAX_LENGTH}});
    // Redis copies a hash's whole response for each retry, which can outlast the timeout.
    let testbed = OverloadTestbed::start(Kind::Server, Inline, compact(settings)).await;
    // More than twice `limits.captured_bytes`.
    let huge = payments(20, |caller| Payment::new(caller, MAX_LENGTH).held());
    let running = testbed.begin(&huge).await;

    testbed.storage.nodes[0].pause();
    // Two at a time, so that Envoy's own buffers stay small.
    for released in (2..=huge.len()).step_by(2) {
        testbed.service.release(2);
        eventually("the responses arrive", async || {
            running.finished() >= released
        })
        .await;
    }

    // Redis stands still until one more write has failed.
    let errors = testbed.front.metric("store_errors").await;
    testbed
        .front
        .wait_metric("store_errors", errors + 1, PATIENCE)
        .await;
    testbed.storage.nodes[0].resume();
    let outcomes = running.finish().await;

    // The 64 MiB of the budget get the time that they would need at 100 Mbit/s.
    let due = Instant::now() + Speed::new(100, 0).time_for(64 * MIB);
    assert_unharmed(
        &testbed,
        due,
        Allowance {
            bytes: 0,
            drops_responses: true,
        },
    )
    .await;
    assert_eq!(outcomes, [(Outcome::Ran, huge.len())].into());

    // The budget holds at most 8 of these responses, and at least half of it must be used.
    let log = testbed.clients.log();
    let is_kept = |payment: &&Payment| {
        log.payments[&payment.key]
            .outcomes
            .contains(&Outcome::Replayed)
    };
    let kept = huge.iter().filter(is_kept).count();
    assert!(
        (4..=8).contains(&kept),
        "{kept} responses of 8 MiB were kept in a budget of 64 MiB"
    );
}
