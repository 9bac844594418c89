//! A table of outages. Each runs without the wait and with the one that `init` writes, and the wait
//! must never make it worse. `--nocapture` prints the counts.

use std::ops::Range;
use std::time::Duration;

use testkit::configuration::timeouts::Timeouts;

use super::shop::{Arrival, Cluster, Outage, Reaction, Shop, Tally, WORKERS};
use crate::detached::{KINDS, Kind};

/// Each seed gives the orders other times, workers and clusters.
const SEEDS: Range<u64> = 0..10;
const PAYMENT_MILLIS: u64 = 50;
const PROBE_MILLIS: u64 = 10;
/// When the service is down before a start that doesn't go well.
const DOWN: Range<u64> = 2000..8000;
const RESTART: Range<u64> = 2000..5000;

/// The sums over all seeds.
struct Comparison {
    without_wait: Tally,
    with_wait: Tally,
}

/// Forty orders in twenty seconds.
fn outage(service: fn(&Arrival) -> Reaction) -> Outage {
    Outage {
        cluster: Cluster::Plain,
        orders: 40,
        order_interval_millis: 500,
        canary_odds: None,
        service,
    }
}

/// Asserts for each seed that nothing runs twice, and that the wait costs no order.
fn compare_for(kind: Kind, outage: &Outage) -> Comparison {
    let wait = Timeouts::default().with_late_answers().wait_for_service();
    // The first request of a worker may draw the canary before any other has succeeded.
    let cost_of_draw = usize::from(outage.canary_odds.is_some());
    let mut sums = Comparison {
        without_wait: Tally::default(),
        with_wait: Tally::default(),
    };

    for seed in SEEDS {
        let without_wait = Shop::new(outage, kind, Duration::ZERO, seed).run();
        let with_wait = Shop::new(outage, kind, wait, seed).run();

        let case = format!("{kind:?}, seed {seed}: {without_wait:?}, then {with_wait:?}");
        assert_eq!(without_wait.ran_twice + with_wait.ran_twice, 0, "{case}");
        assert!(with_wait.paid + cost_of_draw >= without_wait.paid, "{case}");
        assert!(with_wait.blocked <= without_wait.blocked, "{case}");
        sums.without_wait += without_wait;
        sums.with_wait += with_wait;
    }

    println!("{kind:?} without the wait: {:?}", sums.without_wait);
    println!("{kind:?} with the wait: {:?}", sums.with_wait);
    sums
}

fn compare(outage: &Outage) -> [Comparison; 2] {
    KINDS.map(|kind| compare_for(kind, outage))
}

#[track_caller]
fn assert_wait_pays_all(sums: &Comparison) {
    assert!(sums.without_wait.paid < sums.with_wait.paid);
    assert_eq!((sums.with_wait.lost, sums.with_wait.blocked), (0, 0));
}

fn healthy(arrival: &Arrival) -> Reaction {
    respond_from(arrival.millis, arrival)
}

/// The reaction of a service that works from `millis` on, and has the request in its listen queue.
fn respond_from(millis: u64, arrival: &Arrival) -> Reaction {
    if arrival.is_probe {
        Reaction::RespondAt(millis + PROBE_MILLIS, 405)
    } else {
        Reaction::RespondAt(millis + PAYMENT_MILLIS, 201)
    }
}

/// Gunicorn opens its port before it loads the application. A crash drops the listen queue.
fn crash_loop(arrival: &Arrival, begin: u64, crashes: u64) -> Reaction {
    const CLOSED_MILLIS: u64 = 1200;
    const CYCLE_MILLIS: u64 = 2700;

    let Some(elapsed) = arrival.millis.checked_sub(begin) else {
        return healthy(arrival);
    };
    let cycle = elapsed / CYCLE_MILLIS;
    let loaded = begin + (cycle + 1) * CYCLE_MILLIS;

    if cycle > crashes {
        healthy(arrival)
    } else if elapsed % CYCLE_MILLIS < CLOSED_MILLIS {
        Reaction::Refuse
    } else if cycle < crashes {
        Reaction::ResetAt(loaded)
    } else {
        respond_from(loaded, arrival)
    }
}

/// After its start, the service answers probes at once, but payments with `status` for a while.
fn failing_start(arrival: &Arrival, status: u16, millis: u64) -> Reaction {
    let is_failing = (DOWN.end..DOWN.end + millis).contains(&arrival.millis);

    if DOWN.contains(&arrival.millis) {
        Reaction::Refuse
    } else if is_failing && !arrival.is_probe {
        Reaction::RespondAt(arrival.millis + PAYMENT_MILLIS, status)
    } else {
        healthy(arrival)
    }
}

/// Node restarts once, and is started again after each crash.
fn fragile_node(arrival: &Arrival, is_fatal: bool) -> Reaction {
    const START_MILLIS: u64 = 700;

    let since_crash = arrival.millis_since_crash;
    if RESTART.contains(&arrival.millis) || since_crash.is_some_and(|millis| millis < START_MILLIS)
    {
        Reaction::Refuse
    } else if is_fatal {
        Reaction::Crash
    } else {
        healthy(arrival)
    }
}

fn slow_restart(arrival: &Arrival) -> Reaction {
    if RESTART.contains(&arrival.millis) {
        Reaction::Refuse
    } else if arrival.is_probe {
        healthy(arrival)
    } else {
        Reaction::RespondAt(arrival.millis + 12_000, 201)
    }
}

fn dead_instance(arrival: &Arrival) -> Reaction {
    match arrival.number % 2 {
        0 => Reaction::Refuse,
        _ => healthy(arrival),
    }
}

#[test]
fn gunicorn_restarts_twice() {
    let restarts = outage(|arrival| match arrival.millis % 10_000 {
        1900..2000 => Reaction::ResetAt(arrival.millis + 100),
        2000..6000 => Reaction::Refuse,
        6000..7000 => respond_from(arrival.millis / 1000 * 1000 + 1000, arrival),
        _ => healthy(arrival),
    });

    for sums in compare(&restarts) {
        assert!(sums.without_wait.lost > 0);
        assert_eq!(sums.with_wait.lost, 0);
        assert_eq!(sums.with_wait.blocked_after_wait, 0);
    }
}

#[test]
fn gunicorn_opens_its_port_and_crashes_three_times() {
    for sums in compare(&outage(|arrival| crash_loop(arrival, 2000, 3))) {
        assert!(sums.with_wait.blocked < sums.without_wait.blocked);
        assert_eq!(sums.with_wait.blocked_after_wait, 0);
    }
}

#[test]
fn gunicorn_opens_its_port_and_crashes_six_times() {
    for sums in compare(&outage(|arrival| crash_loop(arrival, 2000, 6))) {
        assert!(5 * sums.with_wait.blocked < sums.without_wait.blocked);
    }
}

#[test]
fn gunicorn_crashes_twice_with_only_one_order() {
    let lone_order = Outage {
        orders: 1,
        ..outage(|arrival| crash_loop(arrival, 0, 2))
    };

    for sums in compare(&lone_order) {
        assert_wait_pays_all(&sums);
    }
}

#[test]
fn the_service_answers_500_for_a_second_after_its_start() {
    for sums in compare(&outage(|arrival| failing_start(arrival, 500, 1000))) {
        assert_wait_pays_all(&sums);
    }
}

#[test]
fn the_service_answers_500_for_three_seconds_after_its_start() {
    for sums in compare(&outage(|arrival| failing_start(arrival, 500, 3000))) {
        assert!(sums.without_wait.paid < sums.with_wait.paid);
    }
}

#[test]
fn the_service_answers_503_for_a_second_after_its_start() {
    for sums in compare(&outage(|arrival| failing_start(arrival, 503, 1000))) {
        assert_wait_pays_all(&sums);
    }
}

#[test]
fn one_of_two_instances_is_dead() {
    for sums in compare(&outage(dead_instance)) {
        assert_wait_pays_all(&sums);
    }
}

#[test]
fn the_canary_of_a_weighted_route_is_dead() {
    let dead_canary = Outage {
        canary_odds: Some(10),
        ..outage(|arrival| {
            if arrival.is_for_canary {
                Reaction::Refuse
            } else {
                healthy(arrival)
            }
        })
    };

    for sums in compare(&dead_canary) {
        assert_eq!(sums.with_wait.blocked, 0);
    }
}

#[test]
fn a_healthy_service_resets_probes_and_fails_the_payments_of_one_caller() {
    let failing_caller = outage(|arrival| {
        if arrival.is_probe || arrival.is_from_bob {
            Reaction::ResetAt(arrival.millis)
        } else {
            healthy(arrival)
        }
    });

    for sums in compare(&failing_caller) {
        assert_eq!(sums.with_wait, sums.without_wait);
        assert_eq!(sums.with_wait.paid, 3 * sums.with_wait.blocked);
    }
}

#[test]
fn nginx_in_front_of_the_service_answers_502() {
    let behind_nginx = outage(|arrival| {
        if DOWN.contains(&arrival.millis) {
            Reaction::RespondAt(arrival.millis, 502)
        } else {
            healthy(arrival)
        }
    });

    for sums in compare(&behind_nginx) {
        assert_eq!(sums.with_wait, sums.without_wait);
    }
}

#[test]
fn a_service_that_resets_probes_restarts() {
    let restart = outage(|arrival| match arrival.millis {
        2000..5000 => Reaction::Refuse,
        _ if arrival.is_probe => Reaction::ResetAt(arrival.millis),
        _ => healthy(arrival),
    });

    for sums in compare(&restart) {
        assert_wait_pays_all(&sums);
    }
}

#[test]
fn node_throws_at_an_options_without_origin() {
    let node = outage(|arrival| fragile_node(arrival, arrival.is_probe && !arrival.is_preflight));

    for sums in compare(&node) {
        assert_wait_pays_all(&sums);
        assert_eq!(sums.with_wait.crashes, 0);
    }
}

#[test]
fn node_throws_at_any_options() {
    for sums in compare(&outage(|arrival| fragile_node(arrival, arrival.is_probe))) {
        assert!(sums.without_wait.paid < sums.with_wait.paid);
        assert!(sums.with_wait.crashes <= 2 * WORKERS * SEEDS.count());
    }
}

#[test]
fn a_service_whose_payments_take_twelve_seconds_restarts() {
    for sums in compare(&outage(slow_restart)) {
        assert_eq!(sums.with_wait.blocked, 0);
    }
}

#[test]
fn payments_are_paused_under_load() {
    let pause = Outage {
        orders: 200,
        order_interval_millis: 50,
        ..outage(|arrival| {
            if !DOWN.contains(&arrival.millis) {
                return healthy(arrival);
            }
            assert!(!arrival.is_probe, "a probe in a pause");
            Reaction::Pause
        })
    };

    assert_wait_pays_all(&compare_for(Kind::Listener, &pause));
}

/// The rows of the clusters that get no probe.
mod without_probes {
    use super::*;

    /// Asserts that the service has seen no probe, which might run its handler.
    fn compare(service: fn(&Arrival) -> Reaction) -> Vec<Comparison> {
        let mut all = Vec::new();
        for cluster in [Cluster::Marked, Cluster::OriginalDst] {
            println!("{cluster:?}");
            all.extend(super::compare(&Outage {
                cluster,
                ..outage(service)
            }));
        }

        for sums in &all {
            assert_eq!(sums.with_wait.probes, 0);
        }
        all
    }

    #[test]
    fn the_service_restarts() {
        for sums in compare(|arrival| fragile_node(arrival, false)) {
            assert_wait_pays_all(&sums);
        }
    }

    #[test]
    fn a_service_whose_payments_take_twelve_seconds_restarts() {
        for sums in compare(slow_restart) {
            assert_wait_pays_all(&sums);
        }
    }

    #[test]
    fn one_of_two_instances_is_dead() {
        for sums in compare(dead_instance) {
            assert_wait_pays_all(&sums);
        }
    }

    #[test]
    fn gunicorn_opens_its_port_and_crashes_three_times() {
        for sums in compare(|arrival| crash_loop(arrival, 2000, 3)) {
            assert!(3 * sums.with_wait.blocked < 2 * sums.without_wait.blocked);
        }
    }

    #[test]
    fn the_service_answers_500_for_three_seconds_after_its_start() {
        for sums in compare(|arrival| failing_start(arrival, 500, 3000)) {
            assert!(2 * sums.with_wait.blocked < sums.without_wait.blocked);
        }
    }
}
