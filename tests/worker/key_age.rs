//! `key.format: uuid7`: a key that is older than the store's memory doesn't run.
//!
//! A UUID of version 7 contains the time at which it was created. If that is so long ago that its
//! record may have expired, the request gets 424 with the reason `forgotten`. Records last an hour
//! here, and failed ones two. The filter allows five minutes each for a client whose clock is ahead
//! and a proxy whose clock is behind, so a key is too old after 50 minutes.

use std::time::Duration;

use idempotency::metrics::{Counter, Gauge};
use idempotency::worker::host::StreamId;
use serde_json::{Value, json};
use simulation::proxy::{Memory, Proxy, Request};
use simulation::reference::ReferenceStore;

use crate::redis::Redis;
use crate::{MORE_FOLLOWS, SECOND, configuration};

/// 2026-01-10T09:00:00Z. Times are in seconds here.
const START: u64 = 1_768_035_600;
const MINUTE: u64 = 60;
const TTL: u64 = 60 * MINUTE;

#[derive(Debug, Clone, Copy)]
enum Store {
    Embedded,
    Redis,
    /// A store behind the native module's own client.
    Remote,
}

const STORES: [Store; 3] = [Store::Embedded, Store::Redis, Store::Remote];

/// Returns a key that was born at this second. Its first 48 bits are that time in milliseconds.
fn key_of(born: u64) -> String {
    let millis = born * 1000;
    let (high, low) = (millis >> 16, millis & 0xffff);
    format!("{high:08x}-{low:04x}-7abc-9def-0123456789ab")
}

/// A simulated Envoy worker with its store. Its time of day begins at [`START`].
struct WorkerWithStore {
    memory: Memory,
    proxy: Proxy,
    store: Store,
    redis: Redis,
    remote: ReferenceStore,
}

impl WorkerWithStore {
    fn open(store: Store, rule: &Value) -> Self {
        Self::open_with(store, json!({}), rule)
    }

    /// `top` and `rule` add settings to the whole configuration and to its one rule.
    fn open_with(store: Store, mut top: Value, rule: &Value) -> Self {
        top["defaults"] =
            json!({"key": {"format": "uuid7"}, "record_ttl": "1h", "failed_ttl": "2h"});
        if let Store::Redis = store {
            top["store"] = json!({"redis": {"cluster": "redis-link"}});
        }

        let (memory, whole) = (Memory::default(), configuration(&top, rule));
        let proxy = match store {
            Store::Embedded | Store::Redis => Proxy::new(&memory, &whole),
            Store::Remote => Proxy::with_remote_store(&memory, &whole),
        };
        let mut worker = Self {
            memory,
            proxy,
            store,
            redis: Redis::default(),
            remote: ReferenceStore::default(),
        };
        worker.set_clock(START);
        worker
    }

    /// Lets one second pass, at the end of which the proxy's time of day is `time`. The worker
    /// reads that clock in its timer, which runs meanwhile. The store's clock only advances by the
    /// second.
    fn set_clock(&mut self, time: u64) {
        let elapsed_afterwards = self.memory.now().as_millis() / 1000 + 1;
        self.proxy.host().unix_offset = time - elapsed_afterwards;
        for _ in 0..20 {
            self.proxy.pass(SECOND / 20);
            self.serve();
        }
    }

    /// Lets time pass without running the worker's timer.
    fn pass(&mut self, seconds: u64) {
        self.memory.pass(Duration::from_secs(seconds));
    }

    /// Lets the store answer all that waits.
    fn serve(&mut self) {
        match self.store {
            Store::Embedded => {}
            Store::Redis => self.redis.serve(&mut self.proxy),
            Store::Remote => self.proxy.serve_from(&mut self.remote),
        }
    }

    fn send(&mut self, request: &Request) -> StreamId {
        let id = self.proxy.send(request);
        self.serve();
        id
    }

    /// Returns what a payment with this key gets. The service answers at once.
    fn pay(&mut self, key: &str) -> String {
        let id = self.send(&Request::post(key, "b"));
        if self.proxy.outcome(id) == "forwarded" {
            self.proxy.respond(id, 201, "paid");
            self.serve();
        }
        self.answer(id)
    }

    /// The outcome, with the reason of a failure.
    fn answer(&self, id: StreamId) -> String {
        let outcome = self.proxy.outcome(id);
        if outcome != "424 failed" {
            return outcome;
        }

        let problem: Value = serde_json::from_slice(&self.proxy.received[&id].body).unwrap();
        format!("424 {}", problem["reason"].as_str().unwrap())
    }

    fn executions(&self) -> usize {
        self.proxy.executions.len()
    }
}

#[test]
fn a_retry_after_the_ttl_runs_again_only_without_uuid7() {
    for store in STORES {
        for (format, late, executions) in [("uuid", "201 paid", 2), ("uuid7", "424 forgotten", 1)] {
            let mut worker = WorkerWithStore::open(store, &json!({"key": {"format": format}}));
            let key = key_of(START);
            assert_eq!(worker.pay(&key), "201 paid");

            worker.pass(TTL - MINUTE);
            assert_eq!(worker.pay(&key), "replayed 201 paid", "{store:?}");

            worker.pass(2 * MINUTE);
            assert_eq!(worker.pay(&key), late, "{store:?}");
            assert_eq!(worker.executions(), executions, "{store:?}");
        }
    }
}

#[test]
fn the_failure_is_stored_whatever_the_rule_releases_and_however_it_executes() {
    let releasing = json!({"on_failure": "release", "on_unknown": "release"});
    let detached = json!({"execution": "detached", "execute_timeout": "5s"});
    for store in STORES {
        for rule in [&releasing, &detached] {
            let mut worker =
                WorkerWithStore::open_with(store, json!({"execute_cluster": "executions"}), rule);
            // The first request writes the failed record, and the second finds it.
            for _ in 0..2 {
                assert_eq!(
                    worker.pay(&key_of(START - TTL)),
                    "424 forgotten",
                    "{store:?}"
                );
            }

            assert_eq!(worker.executions(), 0);
            assert!(worker.proxy.host().callouts.is_empty());
            assert_eq!(worker.proxy.count(Counter::RetainedForgotten), 1);
            assert_eq!(worker.proxy.count(Counter::FailedReplies), 2);
            assert_eq!(worker.proxy.gauge(Gauge::InFlight), 0);
        }
    }
}

#[test]
#[rustfmt::skip]
fn each_limit_holds_to_the_second() {
    let since_start = json!({"key": {"not_before": "2026-01-10T09:00:00Z"}});
    for (rule, born, expected) in [
        // A key may be five minutes ahead.
        (json!({}), START + 5 * MINUTE + 1, "400 invalid-key"),
        (json!({}), START + 5 * MINUTE, "201 paid"),
        // It is too old at the hour of `record_ttl`, less ten minutes for wrong clocks.
        (json!({}), START - 50 * MINUTE + 1, "201 paid"),
        (json!({}), START - 50 * MINUTE, "424 forgotten"),
        // Now the two hours of `failed_ttl` are the shorter time, less the ten minutes.
        (json!({"record_ttl": "9h"}), START - 110 * MINUTE + 1, "201 paid"),
        (json!({"record_ttl": "9h"}), START - 110 * MINUTE, "424 forgotten"),
        // It must not be older than `not_before`, which is `START` here.
        (since_start.clone(), START, "201 paid"),
        (since_start, START - 1, "424 forgotten"),
    ] {
        let mut worker = WorkerWithStore::open(Store::Embedded, &rule);
        assert_eq!(worker.pay(&key_of(born)), expected, "{rule} {born}");
        assert_eq!(worker.executions(), usize::from(expected == "201 paid"));
    }
}

#[test]
fn the_margin_covers_a_fast_client_together_with_a_slow_proxy() {
    for store in STORES {
        for (lag, executions) in [(5 * MINUTE, 1), (5 * MINUTE + 5, 2)] {
            let mut worker = WorkerWithStore::open(store, &json!({}));
            // The client's clock is five minutes ahead.
            let key = key_of(START + 5 * MINUTE);
            assert_eq!(worker.pay(&key), "201 paid");

            // The record expires, and the proxy's clock falls behind. Beyond five minutes, the key
            // runs again.
            worker.pass(TTL);
            worker.set_clock(START + TTL + 1 - lag);
            worker.pay(&key);
            assert_eq!(worker.executions(), executions, "{store:?} {lag}");
        }
    }
}

#[test]
fn only_version_7_is_a_key_in_either_case() {
    let mut worker = WorkerWithStore::open(Store::Embedded, &json!({}));
    let key = key_of(START);
    for other in [
        // These have version 4, a wrong variant, and no hyphens.
        key.replace("-7abc", "-4abc"),
        key.replace("-9def", "-cdef"),
        key.replace('-', ""),
    ] {
        assert_eq!(worker.pay(&other), "400 invalid-key", "{other}");
    }

    assert_eq!(worker.pay(&key.to_uppercase()), "201 paid");
    assert_eq!(worker.executions(), 1);
}

#[test]
fn a_record_of_the_format_uuid_answers_under_uuid7_even_before_not_before() {
    let mut worker = WorkerWithStore::open(Store::Embedded, &json!({"key": {"format": "uuid"}}));
    let key = key_of(START - TTL);
    assert_eq!(worker.pay(&key), "201 paid");

    // A new configuration finds the same records.
    let rule = json!({"key": {"format": "uuid7", "not_before": "2026-01-10T09:00:00Z"}});
    worker.proxy = Proxy::new(&worker.memory, &configuration(&json!({}), &rule));
    worker.set_clock(START);
    assert_eq!(worker.pay(&key), "replayed 201 paid");
    assert_eq!(worker.executions(), 0, "the new worker has run nothing");
}

#[test]
fn a_key_that_has_grown_old_is_not_taken_over() {
    let mut worker = WorkerWithStore::open(Store::Embedded, &json!({"on_abandoned": "takeover"}));
    let key = key_of(START);
    worker.send(&Request::post(&key, "b"));
    assert_eq!(worker.executions(), 1);

    // The worker crashes while the request runs. The retry comes when the key is over 50 minutes
    // old.
    worker.proxy = worker.proxy.another();
    worker.pass(55 * MINUTE);
    worker.set_clock(START + 55 * MINUTE);
    assert_eq!(worker.pay(&key), "424 forgotten");
    assert_eq!(worker.executions(), 0, "the new worker has run nothing");
}

#[test]
fn a_waiter_or_a_redirected_request_is_judged_at_its_own_claim() {
    for store in STORES {
        assert_waiter_is_too_old(store);
        assert_redirected_request_is_too_old(store);
    }
}

/// A duplicate arrives while the key is new, and waits. A 503 releases the key after 55 minutes.
fn assert_waiter_is_too_old(store: Store) {
    let mut worker = WorkerWithStore::open(store, &json!({"in_flight": "wait"}));
    let request = Request::post(&key_of(START), "b");
    let first = worker.send(&request);
    let waiter = worker.send(&request);

    worker.set_clock(START + 55 * MINUTE);
    worker.proxy.respond(first, 503, "");
    worker.set_clock(START + 56 * MINUTE);

    assert_eq!(worker.answer(waiter), "424 forgotten", "{store:?}");
    assert_eq!(worker.executions(), 1);
}

/// A 307 releases the key after 55 minutes, and the client follows the redirect.
fn assert_redirected_request_is_too_old(store: Store) {
    let mut worker = WorkerWithStore::open(store, &json!({"in_flight": "reject"}));
    let request = Request::post(&key_of(START), "b");
    let first = worker.send(&request);

    worker.set_clock(START + 55 * MINUTE);
    worker.proxy.respond(first, 307, "");
    worker.set_clock(START + 56 * MINUTE);
    let redirected = worker.send(&request.with(":path", "/pay/"));

    assert_eq!(worker.answer(redirected), "424 forgotten", "{store:?}");
    assert_eq!(worker.executions(), 1);
}

#[test]
fn an_old_key_does_not_run_unprotected() {
    let top = json!({"on_store_error": "allow"});
    let mut worker = WorkerWithStore::open_with(Store::Redis, top, &json!({}));
    worker.redis.is_down = true;

    let old = worker.send(&Request::post(&key_of(START - TTL), "b"));
    let new = worker.send(&Request::post(&key_of(START), "b"));
    // Within this second, the worker gives up on Redis.
    worker.set_clock(START + 1);

    assert_eq!(worker.answer(old), "503 store-unavailable");
    assert_eq!(worker.answer(new), "forwarded");
    assert_eq!(worker.executions(), 1);
}

#[test]
fn a_body_that_arrives_while_the_failure_is_written_is_not_forwarded() {
    let mut worker = WorkerWithStore::open(Store::Remote, &json!({"fingerprint": {"body": false}}));
    let id = worker.proxy.begin(&Request::post(&key_of(START - TTL), ""));
    // The store grants the claim. The key is too old, so the worker writes a failed record, which
    // the store confirms only in `serve`.
    worker.proxy.answer_from(&mut worker.remote);
    worker.proxy.request_body(id, "b", MORE_FOLLOWS);
    worker.proxy.request_trailers(id, &[("x-sum", "1")]);
    assert_eq!(worker.answer(id), "held");

    worker.serve();
    assert_eq!(worker.answer(id), "424 forgotten");
    assert_eq!(worker.executions(), 0);
}

#[test]
fn a_key_in_several_parts_is_as_old_as_its_newest_part() {
    let rule =
        json!({"key": {"from": [{"all": [{"header": "idempotency-key"}, {"body": "/id"}]}]}});
    let (old, future) = (START - TTL, START + TTL);
    for (in_header, in_body, expected) in [
        (old, START, "forwarded"),
        (START, old, "forwarded"),
        (old, old, "424 forgotten"),
        (START, future, "400 invalid-key"),
    ] {
        let mut worker = WorkerWithStore::open(Store::Embedded, &rule);
        let body = json!({"id": key_of(in_body)}).to_string();
        let request = Request::post(&key_of(in_header), body);
        let id = worker.send(&request.with("content-type", "application/json"));
        assert_eq!(worker.answer(id), expected);
        assert_eq!(worker.executions(), usize::from(expected == "forwarded"));
    }
}

#[test]
fn shadow_mode_only_counts() {
    for store in STORES {
        let mut worker = WorkerWithStore::open(store, &json!({"mode": "shadow"}));
        // The two old keys would get 424, the new one would run, and the one from the future is
        // invalid.
        for born in [START - TTL, START - TTL, START, START + TTL] {
            assert_eq!(worker.pay(&key_of(born)), "201 paid");
        }

        let counters = [
            Counter::ShadowFailedReplies,
            Counter::ShadowExecuted,
            Counter::ShadowRejected,
        ];
        assert_eq!(
            counters.map(|counter| worker.proxy.count(counter)),
            [2, 1, 1],
            "{store:?}"
        );
    }
}

/// An earlier release has kept such a rule's failures for only 24 hours, so a key of that age may
/// have run although it has no record.
#[test]
fn an_unwritten_failed_ttl_limits_the_age_of_a_key_to_a_day() {
    let week = json!({"key": {"format": "uuid7"}, "record_ttl": "7d"});
    let mut written = week.clone();
    written["failed_ttl"] = json!("7d");

    for (rule, hours, expected, executions) in [
        (&week, 23, "201 paid", 1),
        (&week, 25, "424 forgotten", 0),
        (&written, 25, "201 paid", 1),
    ] {
        let mut worker = WorkerWithStore::open(Store::Embedded, &json!({}));
        worker.proxy = Proxy::new(&worker.memory, &configuration(&json!({}), rule));
        worker.set_clock(START);

        assert_eq!(worker.pay(&key_of(START - hours * 60 * MINUTE)), expected);
        assert_eq!(worker.proxy.executions.len(), executions);
    }
}
