//! Many requests, large responses, stalls and outages between a simulated Envoy worker (`Proxy`)
//! and Redis.
//!
//! Nothing moves on the network between them except in `path.pass` and `pass_until`. The store's
//! timeout is 250 ms, and a lease lasts 60 s. A large response is written in two steps: first its
//! outcome is stored, and then its bytes are uploaded.

use std::collections::BTreeMap;
use std::time::Duration;

use idempotency::metrics::{Counter, Gauge};
use idempotency::record::RecordState;
use idempotency::request::key::StoreKey;
use idempotency::store::redis::slot::slot_of;
use idempotency::worker::host::{CalloutError, StreamId};
use serde_json::json;
use simulation::Rng;
use simulation::proxy::{Call, Memory, Proxy, Request};

use crate::path::Path;
use crate::redis::{Redis, on_redis};
use crate::{SECOND, configuration, crash, with_rule};

/// The bandwidth of each path in Mbit/s, and its delay in milliseconds.
const PATHS: [(u32, u32); 4] = [(10, 20), (10, 0), (100, 5), (1000, 20)];

/// A worker that has completed two payments, and so has measured how fast its path is.
fn on_path(megabits: u32, delay_millis: u32) -> (Proxy, Path) {
    let (mut proxy, redis) = on_redis(json!({}), json!({}));
    let mut path = Path::new(redis, megabits, delay_millis);
    for key in ["first", "second"] {
        proxy.post(key, "b");
        path.pass(&mut proxy, SECOND);
    }

    for id in proxy.executions.clone() {
        proxy.respond(id, 201, "paid");
    }
    path.pass(&mut proxy, SECOND);
    (proxy, path)
}

/// A payment of `caller` with this key.
fn payment_of(caller: &str, key: &str) -> Request {
    Request::post(key, "").with("x-account-id", caller)
}

/// A text of about `size` bytes in which no part repeats.
fn body(size: usize) -> String {
    (0..size / 8).map(|at| format!("{at:07} ")).collect()
}

/// Waits until each request is forwarded or answered, and fails if that takes longer than `time`.
fn decide(proxy: &mut Proxy, path: &mut Path, ids: &[StreamId], time: Duration) {
    let mut open = ids.to_vec();
    let is_decided = path.pass_until(proxy, time, |proxy, _| {
        open.retain(|id| !proxy.received.contains_key(id) && !proxy.forwarded.contains_key(id));
        open.is_empty()
    });
    assert!(
        is_decided,
        "{} requests have no answer after {time:?}",
        open.len()
    );
}

/// Starts `count` executions of the caller `heavy`, with the keys `k0`, `k1` and so on.
fn start(proxy: &mut Proxy, path: &mut Path, count: usize) -> Vec<StreamId> {
    let ids: Vec<_> = (0..count)
        .map(|key| proxy.send(&payment_of("heavy", &format!("k{key}"))))
        .collect();
    decide(proxy, path, &ids, 2 * SECOND);
    assert!(ids.iter().all(|id| proxy.forwarded.contains_key(id)));
    ids
}

/// A payment of another caller, `light`, runs, and its retry is replayed, each within a second.
fn assert_light_caller_is_served(proxy: &mut Proxy, path: &mut Path, key: &str) {
    let id = proxy.send(&payment_of("light", key));
    decide(proxy, path, &[id], SECOND);
    assert_eq!(proxy.outcome(id), "forwarded", "{key}");

    proxy.respond(id, 201, body(3_000));
    assert!(
        path.pass_until(proxy, SECOND, |proxy, _| !proxy.is_open(id)),
        "{key}"
    );

    let retry = proxy.send(&payment_of("light", key));
    decide(proxy, path, &[retry], SECOND);
    assert!(
        proxy.outcome(retry).starts_with("replayed 201"),
        "{key}: {}",
        proxy.outcome(retry)
    );
}

/// Whether nothing is in flight or waits to be written, at the worker and in Redis.
fn is_drained(proxy: &mut Proxy, redis: &Redis) -> bool {
    (
        proxy.gauge(Gauge::Outbox),
        proxy.gauge(Gauge::InFlight),
        redis.unfinished(),
    ) == (0, 0, (0, 0))
}

#[test]
fn a_stall_under_700_requests_refuses_each_and_loses_no_payment() {
    let (mut proxy, mut path) = on_path(1000, 0);
    let [payment] = start(&mut proxy, &mut path, 1)[..] else {
        panic!()
    };

    // Redis stands still for twice the timeout.
    path.stall(&proxy, SECOND / 2);
    let ids: Vec<_> = (0..700)
        .map(|caller| proxy.send(&payment_of(&format!("c{caller}"), "k")))
        .collect();
    decide(&mut proxy, &mut path, &ids, SECOND / 3);
    assert!(
        ids.iter()
            .all(|id| proxy.outcome(*id) == "503 store-unavailable")
    );

    // The payment that ran before the stall is still recorded.
    proxy.respond(payment, 201, "paid");
    assert!(path.pass_until(&mut proxy, 3 * SECOND, is_drained));
    let retry = proxy.send(&payment_of("heavy", "k0"));
    decide(&mut proxy, &mut path, &[retry], SECOND);
    assert_eq!(proxy.outcome(retry), "replayed 201 paid");
}

#[test]
fn a_stall_shorter_than_the_timeout_refuses_no_request() {
    for stall in [130, 160, 190] {
        let (mut proxy, mut path) = on_path(1000, 1);
        path.stall(&proxy, Duration::from_millis(stall));

        let ids: Vec<_> = (0..200)
            .map(|caller| proxy.send(&payment_of(&format!("c{caller}"), "k")))
            .collect();
        decide(&mut proxy, &mut path, &ids, SECOND);
        let forwarded = ids
            .iter()
            .filter(|id| proxy.forwarded.contains_key(id))
            .count();
        assert_eq!(forwarded, ids.len(), "{stall} ms");
    }
}

#[test]
fn hundreds_of_waiters_and_late_bodies_end_in_one_tick() {
    let mut proxy = with_rule(json!({"in_flight": "wait"}));
    let first = proxy.post("k", "b");
    let waiters: Vec<_> = (0..400).map(|_| proxy.post("k", "b")).collect();
    // These requests never send their bodies.
    let late: Vec<_> = (0..400)
        .map(|key| proxy.begin(&Request::post(&format!("k{key}"), "b")))
        .collect();

    proxy.respond(first, 201, "paid");
    proxy.pass(60 * SECOND);

    assert!(
        waiters
            .iter()
            .all(|id| proxy.outcome(*id) == "replayed 201 paid")
    );
    assert!(late.iter().all(|id| proxy.outcome(*id).starts_with("408")));
    assert_eq!(proxy.executions, [first]);
}

/// How many large responses the next test sends at once. Their keys are `k0` to `k39`.
const LARGE_RESPONSES: usize = 40;

fn assert_outcomes_arrive_within_half_a_second(proxy: &mut Proxy, path: &mut Path) {
    let has_outcomes = path.pass_until(proxy, SECOND / 2, |_, redis| {
        let (in_flight, _uploading) = redis.unfinished();
        in_flight == 0
    });
    assert!(has_outcomes, "{:?}", path.redis.unfinished());
}

/// A retry gets 409 while its response is being uploaded. Above 100 Mbit/s the upload may be over.
fn assert_last_upload_is_unfinished_on_a_slow_path(
    proxy: &mut Proxy,
    path: &mut Path,
    megabits: u32,
) {
    let retry = proxy.send(&payment_of("heavy", "k39"));
    decide(proxy, path, &[retry], SECOND);
    if megabits <= 100 {
        assert_eq!(proxy.outcome(retry), "409 in-flight");
    }
}

/// Asserts that at least `min_replays` of the retries got `response`, and all others got 503.
fn assert_replayed_or_refused(
    proxy: &Proxy,
    retries: &[StreamId],
    response: &str,
    min_replays: usize,
) {
    let replay = format!("replayed 201 {}", response.trim_end());
    let replays = count_outcomes(proxy, retries, &replay);
    let refusals = count_outcomes(proxy, retries, "503 store-unavailable");
    assert_eq!(replays + refusals, retries.len());
    assert!(
        replays >= min_replays,
        "{replays} replays, {refusals} refusals"
    );
}

fn count_outcomes(proxy: &Proxy, ids: &[StreamId], outcome: &str) -> usize {
    ids.iter()
        .filter(|id| proxy.outcome(**id) == outcome)
        .count()
}

#[test]
fn large_responses_on_a_slow_path_hold_up_no_outcome_and_no_other_caller() {
    let response = body(200_000);
    for (megabits, delay) in PATHS {
        // The output of a failed test names its path in the last of these lines.
        println!("{megabits} Mbit/s, {delay} ms");
        let (mut proxy, mut path) = on_path(megabits, delay);
        let ids = start(&mut proxy, &mut path, LARGE_RESPONSES);
        let began = proxy.memory.now();
        let transfer_time = path.time_for(LARGE_RESPONSES * response.len());
        let time_limit = transfer_time + 5 * SECOND;

        ids.iter().for_each(|id| proxy.respond(*id, 201, &response));
        assert_outcomes_arrive_within_half_a_second(&mut proxy, &mut path);
        assert_last_upload_is_unfinished_on_a_slow_path(&mut proxy, &mut path, megabits);
        assert_light_caller_is_served(&mut proxy, &mut path, "during-the-upload");

        assert!(path.pass_until(&mut proxy, 60 * SECOND, is_drained));
        let upload_time = proxy.memory.now().since(began);
        assert!(upload_time < time_limit, "{upload_time:?}");

        let retries: Vec<_> = (0..LARGE_RESPONSES)
            .map(|key| proxy.send(&payment_of("heavy", &format!("k{key}"))))
            .collect();
        assert_light_caller_is_served(&mut proxy, &mut path, "during-the-download");
        decide(&mut proxy, &mut path, &retries, time_limit);
        // At 10 Mbit/s, the worker may refuse most of the downloads.
        let min_replays = if megabits > 10 { LARGE_RESPONSES } else { 5 };
        assert_replayed_or_refused(&proxy, &retries, &response, min_replays);

        // The worker never puts more on the path than it carries in 100 ms.
        let queue = path.time_for(path.largest_backlog);
        assert!(queue < SECOND / 10, "{queue:?}");
    }
}

#[test]
fn a_crash_during_an_upload_loses_the_response_and_not_the_outcome() {
    let (mut proxy, mut path) = on_path(10, 5);
    let [id] = start(&mut proxy, &mut path, 1)[..] else {
        panic!()
    };
    proxy.respond_with(id, 201, &[("location", "/payments/1")], body(250_000));
    // The response needs 200 ms at 10 Mbit/s, so only its start gets through.
    path.pass(&mut proxy, SECOND / 20);

    let (mut proxy, mut redis) = (crash(proxy), path.redis);
    let mut retry = |proxy: &mut Proxy| {
        let id = proxy.send(&payment_of("heavy", "k0"));
        redis.pass(proxy, 10 * SECOND);
        id
    };

    // The record waits for the rest for a while, and then counts as a tombstone.
    let early = retry(&mut proxy);
    assert_eq!(proxy.outcome(early), "409 in-flight");
    let late = retry(&mut proxy);
    assert_eq!(proxy.outcome(late), "409 response-not-kept");
    assert_eq!(
        (
            proxy.received[&late].line("location"),
            proxy.executions.len()
        ),
        (Some("/payments/1"), 0)
    );
}

#[test]
fn a_stall_adds_no_copies_of_large_responses_to_the_path() {
    let (mut proxy, mut path) = on_path(100, 0);
    let ids = start(&mut proxy, &mut path, 50);

    path.stall(&proxy, 5 * SECOND);
    ids.iter()
        .for_each(|id| proxy.respond(*id, 201, body(250_000)));
    path.pass(&mut proxy, 5 * SECOND);
    // All clients have their answers, and less than one response was ever on the path.
    assert!(
        ids.iter().all(|id| !proxy.is_open(*id)) && path.largest_backlog < 250_000,
        "{}",
        path.largest_backlog
    );

    assert!(path.pass_until(&mut proxy, 5 * SECOND, is_drained));
    assert_eq!(proxy.count(Counter::Tombstones), 0);
}

/// After 25 s, a lease of 60 s has 55 s left if it was renewed at 20 s, and 35 s if it wasn't.
fn assert_healthy_leases_were_renewed(proxy: &Proxy, redis: &Redis) {
    // These slots are safely above those of the hung shard.
    let is_healthy = |key: &StoreKey| slot_of(format!("idem:{}", key.hex()).as_bytes()) >= 12_100;
    let now = proxy.memory.now();
    for (_, record) in redis.store.0.iter().filter(|(key, _)| is_healthy(key)) {
        if let RecordState::InFlight { lease_until } = record.state {
            let remaining = lease_until.since(now);
            assert!(remaining > 50 * SECOND, "{remaining:?}");
        }
    }
}

/// Of 200 new keys, about 50 belong to the healthy shard. At least 40 must run.
fn assert_healthy_shard_takes_new_claims(proxy: &mut Proxy, path: &mut Path) {
    let new: Vec<_> = (0..200)
        .map(|key| proxy.send(&payment_of("heavy", &format!("new{key}"))))
        .collect();
    decide(proxy, path, &new, SECOND);
    let forwarded = new
        .iter()
        .filter(|id| proxy.forwarded.contains_key(id))
        .count();
    assert!(
        forwarded >= 40,
        "a quarter of the keys is on the healthy shard, and {forwarded} ran"
    );
}

/// In a Redis Cluster, each key belongs to one of 16,384 slots, and each shard serves a range of
/// slots. The worker sends the commands for all shards over one stream.
#[test]
fn the_backlog_of_a_hung_shard_delays_no_lease_and_no_claim_of_another_on_its_stream() {
    let (mut proxy, mut path) = on_path(1000, 0);
    let ids = start(&mut proxy, &mut path, 800);

    // The shard with about three quarters of the slots hangs. Then 780 executions end, and the
    // first 20 keep running, so their leases need renewals.
    path.hung_slots = 0..12_000;
    ids[20..]
        .iter()
        .for_each(|id| proxy.respond(*id, 201, "paid"));

    path.pass(&mut proxy, 25 * SECOND);

    assert_healthy_leases_were_renewed(&proxy, &path.redis);
    assert_healthy_shard_takes_new_claims(&mut proxy, &mut path);

    // The shard recovers.
    path.hung_slots = 0..0;
    assert!(path.pass_until(
        &mut proxy,
        2 * SECOND,
        |proxy, _| proxy.gauge(Gauge::Outbox) == 0
    ));
}

#[test]
fn a_worker_that_was_busy_for_longer_than_the_timeout_still_serves_its_queue() {
    let (mut proxy, mut path) = on_path(1000, 0);
    let mut ids = vec![proxy.send(&payment_of("heavy", "first"))];

    proxy.pass(SECOND / 30);
    ids.extend((0..500).map(|key| proxy.send(&payment_of("heavy", &format!("k{key}")))));
    // The clock moves by twice the timeout without a callback, as for a busy worker.
    proxy.memory.pass(SECOND / 2);
    proxy.pass(SECOND / 20);

    decide(&mut proxy, &mut path, &ids, SECOND);
    let forwarded = ids
        .iter()
        .filter(|id| proxy.forwarded.contains_key(id))
        .count();
    assert!(
        forwarded > 400,
        "only the claims sent before the pause may time out, but just {forwarded} of 501 ran"
    );
}

/// The worker repeats the write after the stall, and must not report that it has lost its claim.
#[test]
fn a_completion_whose_reply_was_lost_before_an_outage_is_no_lost_claim() {
    let (mut proxy, mut path) = on_path(1000, 0);
    let [id] = start(&mut proxy, &mut path, 1)[..] else {
        panic!()
    };

    // Redis carries the completion out, but its reply never reaches the worker.
    proxy.respond(id, 201, "paid");
    let (_, completion) = path.redis.take(&mut proxy).unwrap();
    path.redis.answer(&completion, proxy.memory.now());

    path.stall(&proxy, 8 * SECOND);
    assert!(
        path.pass_until(&mut proxy, 12 * SECOND, |proxy, redis| !proxy.is_open(id)
            && is_drained(proxy, redis))
    );
    assert_eq!(proxy.count(Counter::ClaimsLost), 0);
}

/// Envoy cannot connect to Redis, so no claim can exist there, and no release enters the outbox.
#[test]
fn a_claim_that_was_never_sent_is_not_released() {
    let (mut proxy, _) = on_redis(json!({}), json!({}));
    proxy.host().refused = vec![Call::Callout(CalloutError::Unreachable)];
    let ids: Vec<_> = (0..100)
        .map(|key| proxy.post(&format!("k{key}"), "b"))
        .collect();
    proxy.pass(SECOND);
    assert!(
        ids.iter()
            .all(|id| proxy.outcome(*id) == "503 store-unavailable")
    );
    assert_eq!(proxy.count(Counter::OutboxQueued), 0);
}

#[test]
fn the_writes_of_a_long_outage_are_retried_at_a_fixed_pace_and_all_arrive_after_it() {
    for (on_store_error, max_commands_per_second) in [("deny", 100), ("allow", 1_100)] {
        let top = json!({"store": {"redis": {"cluster": "redis-link"}}, "on_store_error": on_store_error});
        let mut proxy = Proxy::new(&Memory::default(), &configuration(&top, &json!({})));
        let mut redis = Redis::default();
        redis.is_down = true;

        // 3,000 requests each leave a write: a release under `deny`, and a response under `allow`.
        for round in 0..30 {
            let ids: Vec<_> = (0..100)
                .map(|key| proxy.post(&format!("k{round}-{key}"), "b"))
                .collect();
            redis.pass(&mut proxy, SECOND / 4);
            if on_store_error == "allow" {
                for id in ids {
                    proxy.respond(id, 201, "paid");
                }
            }
        }

        redis.pass(&mut proxy, 5 * SECOND);
        assert_eq!(proxy.gauge(Gauge::Outbox), 3_000);

        let before = redis.commands;
        redis.pass(&mut proxy, 4 * SECOND);
        // The worker retries 40 releases or 500 responses a second. Each retry has two attempts,
        // which makes 80 or 1,000 commands, and the limits leave a margin.
        assert!(
            redis.commands - before <= 4 * max_commands_per_second,
            "{on_store_error}: {}",
            redis.commands - before
        );

        redis.is_down = false;
        redis.pass(&mut proxy, 2 * SECOND);
        assert_eq!(
            (proxy.gauge(Gauge::Outbox), redis.store.0.len()),
            (0, proxy.executions.len())
        );
    }
}

/// `on_store_error: allow` forwards requests while Redis fails, but not one that is known to be a
/// duplicate.
#[test]
fn a_duplicate_that_has_seen_its_key_is_not_forwarded_when_redis_fails() {
    let top = json!({"store": {"redis": {"cluster": "redis-link"}}, "on_store_error": "allow"});
    let mut proxy = Proxy::new(
        &Memory::default(),
        &configuration(&top, &json!({"in_flight": "wait"})),
    );
    let mut redis = Redis::default();
    assert_eq!(redis.retry(&mut proxy, "b"), "forwarded");

    assert_waiter_is_refused_when_redis_falls_silent(&mut proxy, &mut redis);

    // Redis answers again, and stores a response that is too large for the reply to a claim.
    redis.pass(&mut proxy, 2 * SECOND);
    proxy.respond(proxy.executions[0], 201, body(200_000));
    redis.pass(&mut proxy, 2 * SECOND);

    assert_retry_is_refused_when_its_download_fails(&mut proxy, &mut redis);
}

/// Redis tells a duplicate that the key is in flight, and doesn't answer when it asks again.
fn assert_waiter_is_refused_when_redis_falls_silent(proxy: &mut Proxy, redis: &mut Redis) {
    let waiter = proxy.post("k", "b");
    redis.serve(proxy);
    proxy.pass(SECOND);
    assert_eq!(proxy.outcome(waiter), "409 in-flight");
    assert_eq!(proxy.executions.len(), 1);
}

/// Redis tells a retry that the record is completed, and doesn't send the response.
fn assert_retry_is_refused_when_its_download_fails(proxy: &mut Proxy, redis: &mut Redis) {
    let retry = proxy.post("k", "b");
    let (pipe, claim) = redis.take(proxy).unwrap();
    let reply = redis.answer(&claim, proxy.memory.now());
    proxy.receive_from(pipe, &reply);
    proxy.pass(SECOND);
    assert_eq!(proxy.outcome(retry), "503 store-unavailable");
    assert_eq!(proxy.executions.len(), 1);
}

/// The worker crashes before or after it has renewed its lease, and leaves an abandoned record.
#[test]
fn a_retained_claim_lives_as_long_as_a_failure() {
    let rule = json!({"on_abandoned": "retain", "lock_ttl": "3s", "record_ttl": "10s", "failed_ttl": "168h"});
    for running in [Duration::ZERO, 5 * SECOND] {
        let mut proxy = with_rule(rule.clone());
        proxy.post("k", "b");
        proxy.pass(running);
        let mut proxy = crash(proxy);
        // An hour before `failed_ttl` ends, and long after `record_ttl`, the record still exists.
        proxy.memory.pass(167 * 3600 * SECOND);
        assert_eq!(
            (proxy.retry("b").as_str(), proxy.executions.len()),
            ("424 abandoned", 0)
        );
    }
}

#[test]
fn a_failure_waits_in_the_outbox_for_as_long_as_it_would_live() {
    let rule = json!({"lock_ttl": "3s", "record_ttl": "10s", "failed_ttl": "168h"});
    let (mut proxy, mut redis) = on_redis(json!({}), rule);
    assert_eq!(redis.retry(&mut proxy, "b"), "forwarded");

    // The outage lasts three times as long as `record_ttl`.
    redis.is_down = true;
    proxy.respond(proxy.executions[0], 500, "half paid");
    redis.pass(&mut proxy, 30 * SECOND);

    redis.is_down = false;
    redis.pass(&mut proxy, 2 * SECOND);
    assert_eq!(
        (
            redis.retry(&mut proxy, "b").as_str(),
            proxy.executions.len()
        ),
        ("424 failed", 1)
    );
}

/// Sends random bursts of requests over a path that stalls, and checks that no key runs twice.
fn storm(rng: &mut Rng) {
    let (mut proxy, mut path) = on_path(rng.pick(&[10, 100, 1000]), rng.below(21) as u32);
    let (keys, callers) = (20 + rng.below(200), rng.pick(&[1, 3, 200]));
    let request = |key: usize| payment_of(&format!("c{}", key % callers), &format!("k{key}"));
    let sizes: Vec<_> = (0..keys)
        .map(|_| rng.pick(&[200, 200, 2_000, 20_000, 200_000]))
        .collect();
    let mut key_of = BTreeMap::new();
    let mut runs = BTreeMap::new();
    let mut answered = proxy.executions.len();

    // This answers each request that has newly reached the service, and notes the run of its key.
    let mut respond = |proxy: &mut Proxy, key_of: &BTreeMap<StreamId, usize>| {
        while let Some(id) = proxy.executions.get(answered).copied() {
            answered += 1;
            assert!(
                runs.insert(key_of[&id], id).is_none(),
                "k{} ran twice",
                key_of[&id]
            );
            proxy.respond(id, 201, body(sizes[key_of[&id]]));
        }
    };

    // Each of four bursts is followed by three stretches of time, some of them with a stall.
    for _ in 0..4 {
        for _ in 0..rng.below(200) {
            let key = rng.below(keys);
            key_of.insert(proxy.send(&request(key)), key);
        }
        for _ in 0..3 {
            if rng.one_in(4) {
                path.stall(&proxy, Duration::from_millis(100 + rng.below(4_900) as u64));
            }
            path.pass(&mut proxy, Duration::from_millis(rng.below(600) as u64));
            respond(&mut proxy, &key_of);
        }
    }

    // The stalls end, and every request gets an answer in the time that the backlog needs.
    path.stall(&proxy, Duration::ZERO);
    let time = 2 * path.time_for(sizes.iter().sum()) + 5 * SECOND;
    let is_calm = path.pass_until(&mut proxy, time, |proxy, redis| {
        respond(proxy, &key_of);
        proxy.worker.exchanges() == 0 && is_drained(proxy, redis)
    });

    assert!(
        is_calm,
        "{} exchanges, {:?}",
        proxy.worker.exchanges(),
        path.redis.unfinished()
    );
    assert!(key_of.keys().all(|id| proxy.received.contains_key(id)));

    // After more than a lease, each key that ran is still replayed with its whole response.
    path.redis.pass(&mut proxy, 70 * SECOND);
    for key in runs.into_keys() {
        let retry = proxy.send(&request(key));
        path.redis.serve(&mut proxy);
        assert!(
            proxy.received[&retry].body == body(sizes[key]).as_bytes(),
            "k{key}"
        );
    }
}

/// `make test` leaves these tests to `make test-rest`, because of their sizes.
mod large {
    use super::*;

    /// `MODEL_RUNS` and `MODEL_SEED` choose more storms, or others.
    #[test]
    fn no_storm_runs_a_request_twice_or_outlasts_its_backlog() {
        // A storm costs far more than a run of the model, so there is one for each 100 runs.
        let setting = |name, default: u64| {
            std::env::var(name).map_or(default, |value| value.parse().unwrap())
        };
        let first = setting("MODEL_SEED", 0);
        for seed in first..first + (setting("MODEL_RUNS", 0) / 100).max(12) {
            println!("storm {seed}");
            storm(&mut Rng::new(seed));
        }
    }
}
