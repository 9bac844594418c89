//! Runs the rounds of a storm: a burst on one worker, a heavy and a light caller, and the round's
//! faults.
//!
//! `plan.rs` draws the rounds. The heavy caller has large responses, and the light caller must
//! still be served. A check that fails adds a finding, and any finding fails the test.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::ops::Range;
use std::time::{Duration, Instant};

use serde_json::json;
use testkit::provided::variable;
use testkit::*;
use tokio::time::sleep_until;

use super::audit::{Allowance, MIB, RECOVERY};
use super::clients::{DRAIN_TIME, Flaw, Outcome};
use super::light::LightCaller;
use super::overload_testbed::{OverloadTestbed, compact, push, shipped_for_cluster};
use super::plan::{BURST, Fault, Load, Round};
use super::storage::Kind;

/// What a request sends to Redis beside its response, generously.
const OPERATION_BYTES: usize = 1500;
/// What Envoy itself needs for a connection and its request.
const CONNECTION_BYTES: usize = 40 * 1024;
/// The responses that a replaced configuration hands over. The VM has one copy of them, and Envoy
/// up to two.
const MAX_SPILL: usize = 32 * MIB;
const COPIES_OF_A_SPILL: usize = 3;
/// From this length on, a hang must make operations fail.
const NOTICEABLE: Duration = Duration::from_secs(1);

#[derive(Default)]
struct Summary {
    rounds: usize,
    outcomes: BTreeMap<Outcome, usize>,
    waiters: u64,
    failures: Vec<String>,
}

#[tokio::test(flavor = "multi_thread")]
async fn a_storm_runs_nothing_twice_and_service_returns() {
    let (begin, mut summary) = (Instant::now(), Summary::default());
    let minutes = variable("OVERLOAD_MINUTES");
    if let Some(minutes) = minutes {
        // Without a given seed, the first is a random number of 24 bits, which is easy to type.
        let first =
            variable("OVERLOAD_SEED").unwrap_or_else(|| RandomState::new().hash_one(()) >> 40);
        while summary.rounds == 0 || begin.elapsed().as_secs() < minutes * 60 {
            run(&Round::random(first + summary.rounds as u64), &mut summary).await;
        }
    } else {
        for round in Round::fixed() {
            run(&round, &mut summary).await;
        }
    }

    let Summary {
        rounds,
        outcomes,
        waiters,
        failures,
    } = summary;
    println!(
        "{rounds} rounds in {:.0?}, {} with findings; {} requests, {waiters} of them waited: {outcomes:?}",
        begin.elapsed(),
        failures.len(),
        outcomes.values().sum::<usize>(),
    );
    assert!(failures.is_empty(), "{}", failures.join("\n"));

    // `OVERLOAD_MINUTES=0` runs a single round, which may refuse its whole burst.
    if minutes != Some(0) {
        assert_each_usual_outcome_occurred(&outcomes);
        assert!(waiters > 0, "no duplicate waited");
    }
}

/// A storm that never causes one of these outcomes has not tested it.
fn assert_each_usual_outcome_occurred(outcomes: &BTreeMap<Outcome, usize>) {
    use Outcome::{InFlight, Mismatch, MissingKey, Ran, Replayed, StoreUnavailable};
    for outcome in [
        Ran,
        Replayed,
        InFlight,
        Mismatch,
        MissingKey,
        StoreUnavailable,
    ] {
        assert!(
            outcomes.contains_key(&outcome),
            "no request had the outcome {outcome:?}"
        );
    }
}

/// Plays one round on a new testbed, and adds its outcomes and findings to `summary`.
async fn run(round: &Round, summary: &mut Summary) {
    let started = Instant::now();
    let settings = if round.kind == Kind::Cluster {
        shipped_for_cluster()
    } else {
        json!({})
    };
    let settings = if round.is_compact() {
        compact(settings)
    } else {
        settings
    };
    let mut testbed = OverloadTestbed::start(round.kind, round.execution, settings).await;

    // Before the burst, some payments are completed, and the service holds others.
    let load = round.load();
    let (allowance, sending_time) = (allowance(round, &load), sending_time(round, &load));
    testbed.complete(&load.completed).await;
    let held = testbed.begin(&load.held).await;
    let burst = testbed.prepare(load.burst).await;

    testbed.wire.set_speed(round.speed);
    let light = LightCaller::start(&testbed.clients, testbed.front.addr());
    // With a single Redis server, every eighth held payment is also retried through the other
    // Envoy, as by a client that has lost its connection.
    let is_single_server = round.kind == Kind::Server;
    let impatient = load
        .held
        .iter()
        .filter(|payment| is_single_server && !payment.is_awaited)
        .step_by(8)
        .cloned();
    let impatient = testbed.clients.start(
        testbed.other().addr(),
        &impatient.collect::<Vec<_>>(),
        sending_time + RECOVERY,
    );

    // The burst and the faults run at the same time.
    let clients = testbed.clients.clone();
    let ((burst, answered), (outages, calm)) = tokio::join!(
        async {
            let outcomes = burst.send(&clients).await.finish().await;
            held.finish().await;
            (outcomes, Instant::now())
        },
        disturb(&mut testbed, round),
    );

    // Service is due to be normal once all is answered, and the wire has had time for the backlog.
    let due = answered.max(calm + sending_time);
    // The light caller goes on for as long as the heavy one has a backlog.
    while Instant::now() < due && testbed.front.metric("outbox").await > 1 {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let light = light.stop(&outages).await;

    let late = testbed.recover(due).await;
    impatient.finish().await;
    let growth = testbed.audit(allowance).await;

    let findings = testbed.findings();
    println!(
        "{} {round} | {burst:?} | light caller: {light} | normal after {late:.1?} | +{} MiB | {:.1?}",
        if findings.is_empty() { "ok" } else { "FAILED" },
        growth / MIB,
        started.elapsed(),
    );
    print!("{findings}");

    summary.rounds += 1;
    summary.waiters += testbed.front.metric("waited").await;
    for (outcome, count) in &testbed.clients.log().outcomes {
        *summary.outcomes.entry(*outcome).or_default() += count;
    }
    summary
        .failures
        .extend((!findings.is_empty()).then(|| format!("{round}\n{findings}")));
}

/// Plays the faults and ends the held executions. Returns the times in which callers may be
/// refused, and when all was over.
async fn disturb(testbed: &mut OverloadTestbed, round: &Round) -> (Vec<Range<Instant>>, Instant) {
    let OverloadTestbed {
        front,
        wire,
        storage,
        service,
        clients,
        plugin,
        ..
    } = testbed;
    let begin = tokio::time::Instant::now();

    // Plays a stall or a hang, and returns the time in which it excuses refusals.
    let outage = async |(at, fault): &(Duration, Fault)| {
        sleep_until(begin + *at).await;
        let start = Instant::now();
        match *fault {
            Fault::Stall(length) => {
                wire.stall();
                tokio::time::sleep(length).await;
                eventually("the stall holds a packet", async || {
                    wire.stalled_packets() > 0
                })
                .await;
                wire.resume();
            }
            Fault::Hang(shard, length) => {
                storage.nodes[shard].pause();
                tokio::time::sleep(length).await;
                storage.nodes[shard].resume();
            }
            Fault::Push => return None,
        }
        Some(start..Instant::now() + RECOVERY)
    };

    let pushes = async {
        let mut drained = begin;
        for (at, _) in round
            .faults
            .iter()
            .filter(|(_, fault)| matches!(fault, Fault::Push))
        {
            sleep_until(begin + *at).await;
            push(front, plugin, clients).await;
            drained = tokio::time::Instant::now() + DRAIN_TIME;
        }
        sleep_until(drained).await;
        front.wait_drained(PATIENCE).await;
    };

    let release = async {
        sleep_until(begin + round.release).await;
        service.release_all();
    };

    let (outages, (), ()) = tokio::join!(
        all_at_once(round.faults.iter().map(outage)),
        pushes,
        release
    );
    let calm = Instant::now();

    // A long hang that caused no store error has tested nothing.
    if round
        .faults
        .iter()
        .any(|(_, fault)| matches!(fault, Fault::Hang(_, length) if *length >= NOTICEABLE))
    {
        front.wait_metric("store_errors", 1, RECOVERY).await;
    }
    (outages.into_iter().flatten().collect(), calm)
}

/// The bytes of the responses that the burst asks for.
fn burst_bytes(load: &Load) -> usize {
    load.burst
        .iter()
        .filter(|(_, flaw)| *flaw == Flaw::None)
        .map(|(payment, _)| payment.length)
        .sum()
}

/// How long the wire needs for the round's bytes, in the direction that has more.
fn sending_time(round: &Round, load: &Load) -> Duration {
    let ordinary = burst_bytes(load) - round.replays + BURST * OPERATION_BYTES;
    round
        .speed
        .time_for(round.writes.max(round.replays) + ordinary)
}

/// The memory that a round may take beside the filter's budgets: for connections, for the embedded
/// table, and for the responses that a push hands over.
fn allowance(round: &Round, load: &Load) -> Allowance {
    let table = if round.kind == Kind::Embedded {
        round.writes + burst_bytes(load)
    } else {
        0
    };
    let spills = round.has_push() && round.kind != Kind::Embedded;
    let spill = if spills {
        COPIES_OF_A_SPILL * round.writes.min(MAX_SPILL)
    } else {
        0
    };
    Allowance {
        bytes: (BURST + load.held.len()) * CONNECTION_BYTES + table + spill,
        drops_responses: !round.fits(),
    }
}
