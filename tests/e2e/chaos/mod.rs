//! Chaos tests on real processes under load: Envoy crashes, Redis outages, delayed commands,
//! truncated replies, listener updates, VM traps and client disconnects. An audit then checks what
//! the upstream and clients saw.
//!
//! `make test-full` runs a short storm on each store, `make chaos MINUTES=30` a long one; `SEED=`
//! repeats the choices of a run, as far as real processes allow.

mod clients;
mod report;
mod storm;
mod upstream;

use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use testkit::provided::variable;
use testkit::storm::audit::audit;
use testkit::{Store, native};

use self::report::{Summary, table};
use self::storm::{LOCK_TTL, MIN_RUNS, Plan, Storm};

/// A storm of a few seconds, or a long one if `CHAOS_MINUTES` is set.
fn plan(store: Store) -> Plan {
    // A random seed is cut to 24 bits, so that it is short enough to type.
    let seed = variable("CHAOS_SEED").unwrap_or_else(|| RandomState::new().hash_one(()) >> 40);
    let short = Plan {
        store,
        seed,
        length: Duration::from_secs(if store == Store::Redis { 9 } else { 8 }),
        workers: 2,
        clients: 20,
        pause: Duration::from_millis(500),
        warm_up: Duration::from_secs(1),
        longest_outage: LOCK_TTL * 3 / 2,
        longest_delay: Duration::from_secs(2),
        leisure: Duration::ZERO,
    };
    // The two storms share each minute. That on Redis gets 40 s, since it has more kinds of faults.
    let seconds_per_minute = if store == Store::Redis { 40 } else { 20 };
    variable("CHAOS_MINUTES").map_or(short, |minutes| Plan {
        length: Duration::from_secs(minutes * seconds_per_minute),
        // Modest enough for two processors: a machine that stalls breaks leases by itself.
        clients: 16,
        leisure: Duration::from_millis(100),
        pause: Duration::from_secs(3),
        warm_up: Duration::from_secs(minutes * seconds_per_minute / 8).min(Duration::from_secs(20)),
        longest_outage: LOCK_TTL * 3,
        longest_delay: Duration::from_secs(10),
        ..short
    })
}

fn assert_happened(summary: &Summary, faults: &[&str]) {
    for name in faults {
        assert!(
            summary.fault(name) > 0,
            "nothing of the kind {name:?} happened"
        );
    }
}

/// Runs a storm, prints its summary, and asserts that the audit finds nothing.
async fn survive(store: Store) -> Summary {
    let plan = plan(store);
    println!("{plan:?}");

    let begin = Instant::now();
    let history = Storm::run(plan).await;
    let (summary, verdict) = (Summary::from_history(&history), audit(&history));

    let title = format!(
        "Chaos on {store:?}: {} s, {} Envoy(s) of {} workers, {} clients, CHAOS_SEED={}",
        begin.elapsed().as_secs(),
        // There is one entry for each Envoy.
        history.rests.len(),
        plan.workers,
        plan.clients,
        plan.seed
    );
    let table = table(&title, &history, &summary, &verdict);
    println!("{table}");

    assert!(verdict.findings.is_empty(), "{}", verdict.report());
    assert!(
        !history.lives.is_empty(),
        "no process lived long enough for its memory to be measured twice"
    );

    assert_each_kind_of_event_happened(&summary);

    // Only the Wasm module has a VM.
    if !native::is_asked_for(0) {
        assert_happened(
            &summary,
            &["vm trapped at a request", "vm trapped at a response"],
        );

        // The upstream only asks for a trap at a response. The log must show that one happened.
        let logged = history.traps_logged;
        let at_requests = summary.fault("vm trapped at a request");
        assert!(
            logged > at_requests,
            "no VM trapped at a response: {logged} traps, {at_requests} at requests"
        );
    }
    summary
}

/// The audit means something only if the storm has provoked every kind of event.
fn assert_each_kind_of_event_happened(summary: &Summary) {
    for name in ["client hung up", "connection lost", "cut off"] {
        assert!(
            summary.tries.get(name).is_some_and(|count| *count > 0),
            "no try of the kind {name:?}"
        );
    }
    for name in [
        "replayed",
        "first answers",
        "409 in-flight",
        "422 mismatch",
        "424 failed",
    ] {
        assert!(summary.answer(name) > 0, "no answer of the kind {name:?}");
    }
    assert!(
        summary.executions > MIN_RUNS,
        "{} runs are no load",
        summary.executions
    );

    assert_happened(
        summary,
        &["envoy killed and restarted", "listener reloaded"],
    );
}

/// `make chaos` runs these tests for longer.
mod storms {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn storm_on_redis_breaks_no_guarantee() {
        let summary = survive(Store::Redis).await;
        assert_happened(
            &summary,
            &[
                "redis paused",
                "redis killed and restarted",
                "connections to redis delayed",
                "reply of redis torn",
                "reply of redis dropped",
                "reply of redis repeated",
                "reply of redis swapped",
            ],
        );
        // Only the Wasm module has a link.
        if !native::is_asked_for(0) {
            assert_happened(&summary, &["listeners of the link replaced"]);
        }
        assert!(
            summary.answer("503 store-unavailable") > 0,
            "no client got 503 while Redis was unavailable"
        );
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn storm_on_the_embedded_store_breaks_no_guarantee() {
        survive(Store::SharedData).await;
    }
}
