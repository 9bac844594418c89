//! The metrics `capacity.*` reach their limits when refusals begin, whoever the callers are.

use idempotency::metrics::{Counter, Gauge};
use serde_json::json;
use simulation::proxy::{Proxy, Request};

use crate::SECOND;
use crate::attacks::{EMBEDDED, EMBEDDED_DETACHED, MEBIBYTE, REDIS, Target};
use crate::detached::Executions;
use crate::limits::{limited, payment};
use crate::redis::on_redis;

fn payment_from(accounts: usize, number: usize) -> Request {
    payment(number).with("x-account-id", format!("account{}", number % accounts))
}

fn records_percent(proxy: &mut Proxy) -> i64 {
    proxy.pass(2 * SECOND);
    100 * proxy.gauge(Gauge::Records) / proxy.gauge(Gauge::RecordsLimit)
}

#[test]
fn the_records_reach_their_limit_with_the_first_refusal() {
    let shared = json!({"scope": "shared"});

    for (accounts, rule) in [
        (1, json!({})),
        (2, json!({})),
        (100, json!({})),
        (1, shared),
    ] {
        let mut target = limited(REDIS, json!({"max_records": 1000}), rule);
        let mut paid = 0;
        while target.pay(&payment_from(accounts, paid), 10) {
            paid += 1;
        }

        let percent = records_percent(&mut target.proxy);
        assert!(
            (99..=100).contains(&percent),
            "{accounts} accounts: {percent}"
        );
        assert_eq!(target.proxy.gauge(Gauge::Records), paid as i64);

        target.proxy.end();
        assert_eq!(target.proxy.gauge(Gauge::Records), 0);
    }
}

#[test]
fn an_idle_worker_shows_the_records_of_the_others_until_they_expire() {
    let mut target = limited(
        REDIS,
        json!({"max_records": 400}),
        json!({"record_ttl": "1000s"}),
    );
    let mut idle = target.proxy.another();
    for number in 0..150 {
        assert!(target.pay(&payment_from(1, number), 10));
    }

    assert_eq!(records_percent(&mut target.proxy), 50);
    assert_eq!(target.proxy.count(Counter::RecordSeconds), 150 * 1000);
    idle.pass(10 * SECOND);
    assert_eq!(records_percent(&mut idle), 50);

    idle.memory.pass(1100 * SECOND);
    assert_eq!(records_percent(&mut idle), 0);
}

#[test]
fn several_workers_count_the_observed_time_once() {
    let mut first = limited(REDIS, json!({"max_records": 400}), json!({})).proxy;
    let mut second = first.another();

    for _ in 0..50 {
        first.pass(SECOND);
        second.pass(SECOND);
    }

    let seconds = first.count(Counter::ObservedSeconds) + second.count(Counter::ObservedSeconds);
    assert!((98..=100).contains(&seconds), "{seconds}");
}

#[test]
fn the_detached_gauge_is_close_to_full_at_the_first_refusal() {
    for max_response in ["16KiB", "256KiB", "4MiB"] {
        let rule = json!({"max_response_body_bytes": max_response});
        let mut target = Target::new(EMBEDDED_DETACHED, json!({}), rule);
        let mut sent = 0;
        while target.proxy.count(Counter::OverShare) == 0 {
            target.send(&payment_from(1, sent));
            sent += 1;
            assert!(sent < 10_000, "{max_response}: nothing is refused");
        }

        target.proxy.pass(2 * SECOND);
        let percent = target.proxy.gauge(Gauge::DetachedPercent);
        assert!((100..110).contains(&percent), "{max_response}: {percent}");
    }
}

#[test]
fn a_scrape_once_a_minute_sees_a_short_burst_of_detached_executions() {
    for quiet_seconds in [0, 30, 64] {
        let mut target = Target::new(EMBEDDED_DETACHED, json!({}), json!({}));
        target.proxy.pass(quiet_seconds * SECOND);
        for number in 0..10_000 {
            if target.proxy.count(Counter::OverShare) == 0 {
                target.send(&payment_from(1, number));
            }
        }
        target.proxy.pass(SECOND / 5);
        while !target.proxy.host().callouts.is_empty() {
            target.proxy.finish_execution("201", "paid");
        }

        target.proxy.pass(62 * SECOND);
        let percent = target.proxy.gauge(Gauge::DetachedPercent);
        assert!(percent >= 100, "{quiet_seconds}: {percent}");

        target.proxy.pass(80 * SECOND);
        assert_eq!(target.proxy.gauge(Gauge::DetachedPercent), 0);
    }
}

#[test]
fn each_response_that_max_bytes_drops_is_counted() {
    for store in [EMBEDDED, REDIS] {
        let mut target = limited(
            store,
            json!({"max_records": 100, "max_bytes": MEBIBYTE}),
            json!({}),
        );
        for number in 0..30 {
            assert!(target.pay(&payment(number), 50_000));
        }

        let lost = (0..30)
            .filter(|number| !target.is_replayed(&payment(*number)))
            .count();
        assert!(lost > 0, "{store:?}");
        assert_eq!(
            target.proxy.count(Counter::ResponsesDropped),
            lost as u64,
            "{store:?}"
        );
    }
}

#[test]
fn a_redis_that_takes_the_claim_but_not_the_response_counts_as_full() {
    let (mut proxy, mut redis) = on_redis(json!({}), json!({}));
    let id = proxy.post("k", "b");
    redis.serve(&mut proxy);

    redis.is_full = true;
    proxy.respond(id, 201, "paid");
    redis.pass(&mut proxy, SECOND);

    assert!(proxy.count(Counter::StoreFull) > 0);
    assert_eq!(proxy.executions.len(), 1);
}
