//! Stalls, outages and replaced workers, which must neither lose an execution nor run it twice.
//!
//! `proxy.pass` advances the shared clock and runs only that worker's timer, so
//! `pass(Duration::ZERO)` lets a worker catch up. `memory.pass` runs no timer. Dropping a worker
//! crashes it, and `end` stops it gracefully.
//!
//! A lease lasts 60 s by default, and is renewed after a third. A worker takes over only if its
//! store has been answering it. So a test often sends an unrelated payment, with the key `another`,
//! through the worker that might take over.

use std::time::Duration;

use idempotency::metrics::Counter;
use idempotency::store::redis::script::Script;
use idempotency::store::redis::{Answer, SCRIPTS};
use serde_json::{Value, json};
use simulation::proxy::{Call, Memory, Proxy, carry_out};
use simulation::reference::ReferenceStore;

use crate::redis::on_redis;
use crate::{SECOND, configuration, proxy, with_remote_store};

/// A rule with this lease, under which an abandoned request runs again.
fn taking_over(lock_ttl: &str) -> Value {
    json!({"lock_ttl": lock_ttl, "on_abandoned": "takeover"})
}

/// A worker that ends hands at most 32 MiB of responses to its successor. Beyond that, it records
/// only that they ran.
#[test]
fn a_replaced_worker_forgets_no_execution_however_long_the_responses_are() {
    let keys = ["a", "b", "c"];
    let rule =
        json!({"lock_ttl": "3s", "on_abandoned": "takeover", "max_response_body_bytes": 16 << 20});
    let (mut old, mut redis) = on_redis(json!({}), rule);
    let mut new = old.another();

    redis.is_full = true;
    for key in keys {
        let id = old.post(key, "b");
        redis.serve(&mut old);
        old.respond(id, 201, "x".repeat(15_000_000));
        redis.pass(&mut old, SECOND);
    }

    old.end();
    redis.is_full = false;
    redis.pass(&mut new, SECOND * 5);

    for key in keys {
        new.post(key, "b");
        redis.serve(&mut new);
    }
    assert!(new.executions.is_empty(), "it ran twice");
    // Two responses of 15 MB fit, and the third becomes a tombstone.
    assert_eq!(
        (
            old.count(Counter::OutboxSpilled),
            old.count(Counter::Tombstones)
        ),
        (3, 1)
    );
}

/// The worker repeats a failed renewal early. If it waited another 20 s each time, the third try
/// would come only as the lease ends.
#[test]
fn a_lease_survives_two_renewals_that_fail() {
    let (mut owner, mut redis) = on_redis(json!({}), taking_over("60s"));
    // Redis always answers this worker, so no outage keeps it from taking over.
    let mut other = owner.another();
    assert_eq!(redis.retry(&mut owner, "b"), "forwarded");

    // From the first renewal on, Redis refuses the owner's writes until two have failed.
    for second in 1..=70 {
        redis.pass(&mut other, SECOND);
        redis.retry(&mut other, "b");
        redis.is_read_only = second >= 20 && owner.count(Counter::StoreErrors) < 2;
        owner.pass(Duration::ZERO);
        redis.serve(&mut owner);
        redis.is_read_only = false;
    }

    assert_eq!(
        (owner.executions.len(), other.executions.len()),
        (1, 0),
        "it ran twice"
    );
    assert_eq!(owner.count(Counter::StoreErrors), 2);
}

/// After the outage the record looks abandoned, but its owner is about to write the response. A 424
/// would wrongly tell the client to stop retrying.
#[test]
fn under_retain_a_retry_right_after_an_outage_gets_409_and_then_the_replay() {
    let (mut owner, mut redis) = on_redis(json!({}), json!({"on_abandoned": "retain"}));
    let mut other = owner.another();
    let id = owner.post("k", "b");
    redis.serve(&mut owner);

    // The outage outlasts the lease, and the owner can't write its response.
    redis.is_down = true;
    owner.respond(id, 201, "paid");
    for _ in 0..65 {
        redis.pass(&mut other, SECOND);
        redis.retry(&mut other, "b");
        owner.pass(Duration::ZERO);
        redis.serve(&mut owner);
    }

    // The retries reach Redis before the owner does.
    redis.is_down = false;
    let mut answers = Vec::new();
    for _ in 0..30 {
        redis.pass(&mut other, SECOND / 20);
        answers.push(redis.retry(&mut other, "b"));
    }
    redis.pass(&mut owner, SECOND * 2);
    answers.push(redis.retry(&mut other, "b"));

    // Apart from 503s and repeats, the client sees only these two answers.
    answers.retain(|answer| !answer.starts_with("503"));
    answers.dedup();
    assert_eq!(answers, ["409 in-flight", "replayed 201 paid"]);
    assert_eq!((owner.executions.len(), other.executions.len()), (1, 0));
}

/// The new worker sends nothing during the outage, so only the shared data can tell it of that.
#[test]
fn under_retain_a_new_worker_calls_no_running_payment_abandoned_after_an_outage() {
    let (mut owner, mut redis) = on_redis(json!({}), json!({"on_abandoned": "retain"}));
    let id = owner.post("k", "b");
    redis.pass(&mut owner, SECOND);

    // The outage outlasts the lease.
    let mut new = owner.another();
    redis.is_down = true;
    for _ in 0..65 {
        new.pass(SECOND);
        owner.pass(Duration::ZERO);
        redis.serve(&mut owner);
    }

    // The retry reaches Redis before the owner's renewal does.
    redis.is_down = false;
    assert_eq!(redis.retry(&mut new, "b"), "409 in-flight");

    owner.respond(id, 201, "paid");
    redis.pass(&mut owner, SECOND * 2);
    assert_eq!(redis.retry(&mut new, "b"), "replayed 201 paid");
    assert_eq!((owner.executions.len(), new.executions.len()), (1, 0));
}

#[test]
fn under_retain_a_worker_that_starts_late_in_an_outage_calls_no_running_payment_abandoned() {
    let (mut owner, mut redis) = on_redis(json!({}), json!({"on_abandoned": "retain"}));
    let id = owner.post("k", "b");
    redis.pass(&mut owner, SECOND);

    redis.is_down = true;
    redis.pass(&mut owner, SECOND * 65);
    let mut late = owner.another();
    late.pass(SECOND);

    redis.is_down = false;
    assert_eq!(redis.retry(&mut late, "b"), "409 in-flight");

    owner.respond(id, 201, "paid");
    redis.pass(&mut owner, SECOND * 2);
    assert_eq!(redis.retry(&mut late, "b"), "replayed 201 paid");
    assert_eq!((owner.executions.len(), late.executions.len()), (1, 0));
}

#[test]
fn a_claim_that_is_answered_after_its_lease_ended_is_not_forwarded() {
    let (mut slow, mut store) = (
        with_remote_store(taking_over("60s")),
        ReferenceStore::default(),
    );
    let mut other = slow.another();
    slow.post("k", "b");
    let claim = slow.next_request().unwrap();
    let answer = carry_out(&mut store, &claim.operation, slow.memory.now());

    // The answer is on its way while the lease ends and the other worker takes over.
    slow.memory.pass(SECOND * 61);
    for key in ["another", "k"] {
        other.post(key, "b");
        other.answer_from(&mut store);
        other.pass(SECOND * 3);
    }
    assert_eq!(other.executions.len(), 2);

    slow.answer(claim.ticket, answer);
    assert!(slow.executions.is_empty(), "it ran twice");
}

/// Envoy follows a redirect by sending the request through the filter a second time. The lease ends
/// between these two passes, and another worker takes over.
#[test]
fn a_redirected_request_whose_lease_ended_is_not_forwarded_again() {
    let (mut slow, mut store) = (
        with_remote_store(taking_over("60s")),
        ReferenceStore::default(),
    );
    let mut other = slow.another();
    let first = slow.claim_from(&mut store, "b");

    // For 59 s no renewal gets through, while the other worker's store answers.
    for second in 0..59 {
        slow.pass(SECOND);
        while let Some(request) = slow.next_request() {
            slow.answer(request.ticket, Answer::NotSent);
        }
        if second % 10 == 0 {
            other.post(&format!("another-{second}"), "b");
            other.answer_from(&mut store);
        }
    }

    let next = slow.redirect(first);
    // 1.9 s more end the lease of 60 s, but not the 2 s for which a claim waits for its next pass.
    slow.memory.pass(SECOND * 19 / 10);
    other.claim_from(&mut store, "b");
    // The other worker has run the six payments of the loop, and now the takeover of `k`.
    assert_eq!(other.executions.len(), 7, "it was taken over");

    slow.send(&next);
    assert_eq!(slow.executions, [first], "it ran beside the takeover");
}

/// The worker is blocked between its claim and the callback in which it may send the request.
#[test]
fn a_detached_request_whose_lease_ended_does_not_leave() {
    let detached =
        json!({"execution": "detached", "execute_timeout": "30s", "on_abandoned": "takeover"});
    let configuration = configuration(&json!({"execute_cluster": "executions"}), &detached);
    let mut slow = Proxy::new(&Memory::default(), &configuration);
    let mut other = slow.another();

    // A detached request is sent in a later callback than its claim. Envoy refuses to schedule that
    // callback, so the request waits for the worker's timer.
    slow.host().refused = vec![Call::Wake];
    slow.post("k", "b");
    slow.memory.pass(SECOND * 61);
    other.post("k", "b");
    assert_eq!(
        (slow.host().callouts_sent, other.host().callouts_sent),
        (0, 1),
        "it was taken over"
    );

    slow.pass(SECOND);
    assert_eq!(slow.host().callouts_sent, 0, "it ran beside the takeover");
}

/// Only this response's write times out. Its retries must not starve the lease renewals.
#[test]
fn a_response_that_redis_never_answers_for_keeps_its_lease() {
    let (mut owner, mut redis) = on_redis(json!({"timeout": "4s"}), taking_over("16s"));
    let mut other = owner.another();
    other.post("another", "b");
    redis.serve(&mut other);

    assert_eq!(redis.retry(&mut owner, "b"), "forwarded");
    let id = owner.executions[0];
    redis.pass(&mut owner, SECOND * 5);
    owner.respond(id, 201, "x".repeat(2000));

    // For a minute, Redis answers everything but the writes of the response.
    for _ in 0..1200 {
        while let Some((pipe, commands)) = redis.take(&mut owner) {
            if !redis
                .scripts(&commands)
                .iter()
                .any(|script| [SCRIPTS.complete, SCRIPTS.upload].contains(script))
            {
                let replies = redis.answer(&commands, owner.memory.now());
                owner.receive_from(pipe, &replies);
            }
        }
        owner.pass(SECOND / 20);
        other.pass(Duration::ZERO);
        redis.serve(&mut other);
        assert_eq!(redis.retry(&mut other, "b"), "409 in-flight");
    }
}

/// The worker must hold back a release until its pending renewal is answered. A renewal that
/// reached the store after the release would create the record anew, and block the retry.
#[test]
fn an_end_waits_for_the_renewal_of_the_pass_before() {
    let (mut proxy, mut store) = (
        with_remote_store(json!({"on_failure": "release"})),
        ReferenceStore::default(),
    );
    let first = proxy.claim_from(&mut store, "b");
    // The first renewal is due after 20 s, and is held back.
    proxy.pass(SECOND * 21);
    let renewal = proxy.next_request().unwrap();

    // Envoy follows a redirect, and the second pass fails, which releases the key.
    let next = proxy.redirect(first);
    let second = proxy.send(&next);
    proxy.respond(second, 500, "x");

    // The renewal arrives after all other pending operations.
    let mut late = Some(renewal);
    while let Some(request) = proxy.next_request().or_else(|| late.take()) {
        proxy.answer(
            request.ticket,
            carry_out(&mut store, &request.operation, proxy.memory.now()),
        );
    }

    let retry = proxy.post("k", "b");
    proxy.answer_from(&mut store);
    assert_eq!(proxy.executions, [first, second, retry]);
}

/// A service may pass on the refusal headers of a call that it made itself. Unless they identify
/// this request, the filter must assume that the request ran.
#[test]
fn a_response_with_the_refusal_of_another_call_is_no_refusal() {
    let mark = ("x-idempotency-refusal", "in-flight");
    for (status, lines) in [
        (200, &[mark][..]),
        (409, &[mark]),
        (409, &[mark, ("x-idempotency-refused-key", "00000000")]),
    ] {
        let mut proxy = proxy();
        let id = proxy.post("k", "b");
        proxy.respond_with(id, status, lines, "charged");
        proxy.post("k", "b");
        assert_eq!(
            proxy.executions.len(),
            1,
            "it ran twice after {status} {lines:?}"
        );
    }
}

/// A new worker has had no reply yet, so it cannot know of the outage.
#[test]
fn a_new_worker_takes_nothing_over_right_after_an_outage() {
    let (mut owner, mut store) = (
        with_remote_store(taking_over("60s")),
        ReferenceStore::default(),
    );
    let mut new = owner.another();
    owner.claim_from(&mut store, "b");

    // For longer than the lease, no operation reaches the store.
    for _ in 0..70 {
        owner.pass(SECOND);
        new.pass(Duration::ZERO);
        for worker in [&mut owner, &mut new] {
            while let Some(request) = worker.next_request() {
                worker.answer(request.ticket, Answer::NotSent);
            }
        }
    }

    new.claim_from(&mut store, "b");
    assert!(new.executions.is_empty(), "it ran twice");
}

/// Each configuration creates new workers. If they did not share the store's health, frequent
/// updates would prevent all takeovers.
#[test]
fn a_new_worker_knows_from_others_that_the_store_answers() {
    let (mut gone, mut redis) = on_redis(json!({}), taking_over("6s"));
    let mut other = gone.another();
    gone.post("k", "b");
    redis.serve(&mut gone);
    drop(gone);

    // The other worker hears from Redis until the lease of the crashed one has ended.
    other.post("another", "b");
    redis.pass(&mut other, SECOND * 7);
    let mut new = other.another();
    assert_eq!(redis.retry(&mut new, "b"), "forwarded");
}

/// Workers resume one by one, and the first must not assume that the others are dead.
#[test]
fn a_process_that_slept_takes_nothing_over_from_itself() {
    let (mut owner, mut redis) = on_redis(json!({}), taking_over("6s"));
    let mut other = owner.another();
    owner.post("k", "b");
    redis.serve(&mut owner);
    other.post("another", "b");
    redis.pass(&mut other, SECOND * 4);

    // The whole process sleeps for ten leases.
    owner.memory.pass(SECOND * 60);
    assert_eq!(redis.retry(&mut other, "b"), "409 in-flight");

    redis.pass(&mut owner, SECOND);
    redis.pass(&mut other, SECOND * 4);
    assert_eq!(
        redis.retry(&mut other, "b"),
        "409 in-flight",
        "its owner has renewed the lease"
    );
}

/// A client disconnects during its claim, and the worker is replaced. However late Redis applies
/// the claim, and however soon another worker adopts the release, the key must not stay blocked.
#[test]
fn a_claim_of_a_replaced_worker_never_comes_after_its_release() {
    // The claim is delayed by 0 to 225 ms, which is within the store's timeout, or by 2 s.
    let short_delays = (0..250).step_by(25).map(Duration::from_millis);
    for claim_delay in short_delays.chain([SECOND * 2]) {
        for timer_offset in (0..500).step_by(50).map(Duration::from_millis) {
            assert_late_claim_blocks_nothing(claim_delay, timer_offset);
        }
    }
}

/// `timer_offset` shifts the end of the old worker against the timer of the new one.
fn assert_late_claim_blocks_nothing(claim_delay: Duration, timer_offset: Duration) {
    let (mut old, mut redis) = on_redis(json!({}), json!({}));
    let mut new = old.another();

    // Both workers have used Redis before, and the old one has no request left.
    for worker in [&mut old, &mut new] {
        worker.post("another", "b");
        redis.serve(worker);
    }
    let other = old.executions[0];
    old.respond(other, 201, "paid");
    redis.serve(&mut old);
    redis.pass(&mut new, SECOND + timer_offset);

    // The claim is held back on its way to Redis.
    let gone = old.post("k", "b");
    let (_, claim) = redis.take(&mut old).expect("a claim");
    old.disconnect(gone);
    old.end();

    redis.pass(&mut new, claim_delay);
    redis.answer(&claim, new.memory.now());
    redis.pass(&mut new, SECOND * 2);
    assert_eq!(
        redis.retry(&mut new, "b"),
        "forwarded",
        "a claim that came {claim_delay:?} late"
    );
}

/// When Redis recovers, the leases have expired but their owners are alive.
#[test]
fn an_outage_longer_than_a_lease_makes_nobody_take_over() {
    // The service answers during the outage, or is still running after it.
    for (is_running, timeout, lock_ttl) in [
        (false, "250ms", "6s"),
        (true, "250ms", "6s"),
        (true, "4s", "16s"),
    ] {
        let (mut owner, mut redis) = on_redis(json!({"timeout": timeout}), taking_over(lock_ttl));
        let mut other = owner.another();
        let id = owner.post("k", "b");
        redis.serve(&mut owner);
        other.post("another", "b");
        redis.serve(&mut other);
        assert_eq!(
            (owner.outcome(id).as_str(), other.executions.len()),
            ("forwarded", 1)
        );

        // Redis serves nobody for 20 seconds, which is longer than the lease.
        let steps = 400;
        for step in 0..steps {
            owner.pass(SECOND / 20);
            other.pass(Duration::ZERO);
            if step == steps / 2 && !is_running {
                owner.respond(id, 201, "paid");
            }
        }

        assert_eq!(redis.retry(&mut other, "b"), "409 in-flight");
        redis.pass(&mut owner, SECOND * 2);
        if is_running {
            assert_eq!(redis.retry(&mut other, "b"), "409 in-flight");
            owner.respond(id, 201, "paid");
            redis.pass(&mut owner, SECOND * 2);
        }

        assert_eq!(redis.retry(&mut other, "b"), "replayed 201 paid");
        assert_eq!(
            (owner.executions.len(), other.executions.len()),
            (1, 1),
            "it ran twice"
        );
    }
}

/// Each request refused in an outage queues a release. Renewals must not wait behind them.
#[test]
fn a_renewal_goes_ahead_of_the_releases_that_an_outage_left() {
    let (mut proxy, mut redis) = on_redis(json!({}), taking_over("6s"));
    assert_eq!(redis.retry(&mut proxy, "b"), "forwarded");

    // Redis answers nothing from here on, so these requests are refused and each leaves a release.
    for number in 0..300 {
        proxy.post(&format!("refused {number}"), "b");
    }

    // For 10 s, the test collects the scripts that each message to Redis calls.
    let mut messages = Vec::new();
    for _ in 0..200 {
        proxy.pass(SECOND / 20);
        messages.extend(
            redis
                .take(&mut proxy)
                .map(|(_, commands)| redis.scripts(&commands)),
        );
    }

    // Each message that has both a renewal and a release begins with the renewal.
    let has = |message: &[Script], script| message.contains(&script);
    let both = messages
        .iter()
        .filter(|message| has(message, SCRIPTS.renew) && has(message, SCRIPTS.release));
    let first: Vec<Script> = both.map(|message| message[0]).collect();
    assert!(!first.is_empty(), "no message has both");
    assert!(first.iter().all(|script| *script == SCRIPTS.renew));
}

/// A dead owner is still detected after an outage.
#[test]
fn a_takeover_after_an_outage_is_only_delayed() {
    let (mut owner, mut redis) = on_redis(json!({}), taking_over("6s"));
    let mut other = owner.another();
    owner.post("k", "b");
    redis.serve(&mut owner);
    drop(owner);
    other.post("another", "b");
    redis.serve(&mut other);

    // Redis is silent for 20 s. Afterwards, a live owner would get a few seconds to renew.
    other.pass(SECOND * 20);
    assert_eq!(redis.retry(&mut other, "b"), "409 in-flight");
    redis.pass(&mut other, SECOND * 4);
    assert_eq!(redis.retry(&mut other, "b"), "forwarded");
}

/// Leases expire by Redis's clock. Renewals come early enough to survive a jump of half a lease.
#[test]
fn a_jump_of_redis_clock_by_half_a_lease_makes_nobody_take_over() {
    // Redis's clock starts this far ahead, so that it can also jump back.
    const AHEAD: Duration = Duration::from_secs(10_000);
    for (ahead_after_jump, expected_runs) in [
        (AHEAD + SECOND * 30, 1),
        (AHEAD - SECOND * 30, 1),
        // A jump by more than the whole lease does cause a takeover.
        (AHEAD + SECOND * 61, 2),
    ] {
        let mut most_runs = 0;
        // The jump comes at five moments of the first minute.
        for second_of_jump in (0..60).step_by(12) {
            let (mut owner, mut redis) = on_redis(json!({}), taking_over("60s"));
            redis.ahead = AHEAD;
            let mut other = owner.another();
            other.post("another", "b");
            redis.serve(&mut other);
            redis.retry(&mut owner, "b");

            for second in 0..120 {
                if second == second_of_jump {
                    redis.ahead = ahead_after_jump;
                }
                other.pass(Duration::ZERO);
                redis.serve(&mut other);
                redis.retry(&mut other, "b");
                redis.pass(&mut owner, SECOND);
            }

            // One execution of the other worker is that of the key `another`.
            most_runs = most_runs.max(owner.executions.len() + other.executions.len() - 1);
        }
        assert_eq!(
            most_runs, expected_runs,
            "after a jump to {ahead_after_jump:?}"
        );
    }
}

/// During the fault the other worker only replays, which needs no write, so it sees no error. It
/// must still not take over the lease that the owner could not renew.
#[test]
fn no_request_is_taken_over_after_redis_has_refused_only_writes() {
    let (mut owner, mut redis) = on_redis(json!({}), taking_over("6s"));
    let mut other = owner.another();
    assert_eq!(redis.retry(&mut owner, "b"), "forwarded");
    let finished = other.post("another", "b");
    redis.serve(&mut other);
    other.respond(finished, 201, "paid");
    redis.serve(&mut other);

    // For 10 s the owner can't renew its lease of 6 s.
    redis.is_read_only = true;
    for _ in 0..100 {
        redis.pass(&mut owner, SECOND / 10);
        other.pass(Duration::ZERO);
        let replay = other.post("another", "b");
        redis.serve(&mut other);
        assert_eq!(other.outcome(replay), "replayed 201 paid");
    }

    redis.is_read_only = false;
    assert_eq!(redis.retry(&mut other, "b"), "409 in-flight");
    owner.respond(owner.executions[0], 201, "paid");
    redis.pass(&mut owner, SECOND * 2);
    assert_eq!(redis.retry(&mut other, "b"), "replayed 201 paid");
    assert_eq!((owner.executions.len(), other.executions.len()), (1, 1));
}
