//! What a request gets for each state of its record, and how a claim is kept alive.
//!
//! A lease lasts 60 s.

use std::time::Duration;

use idempotency::metrics::{Counter, Gauge};
use idempotency::record::Reason;
use idempotency::record::codec::ResponseEncoder;
use idempotency::request::fingerprint::Fingerprint;
use idempotency::store::redis::{Answer, Operation};
use idempotency::store::{ClaimReply, StoreError, Write, WriteReply};
use serde_json::json;
use simulation::proxy::{Memory, Proxy, carry_out};
use simulation::reference::ReferenceStore;

use crate::{SECOND, configuration, crash, proxy, with_remote_store, with_rule};

#[test]
fn the_first_request_runs_and_the_retry_is_replayed() {
    let mut proxy = proxy();
    let first = proxy.execute(201, "paid");
    assert_eq!(proxy.outcome(first), "201 paid");

    let retry = proxy.post("k", "b");
    assert_eq!(proxy.outcome(retry), "replayed 201 paid");
    assert_eq!(
        proxy.received[&retry].line("cache-control"),
        Some("no-store")
    );
    assert!(proxy.log(retry).starts_with("replayed rule=payments"));
    assert_eq!(
        (proxy.executions.as_slice(), proxy.worker.exchanges()),
        (&[first][..], 0)
    );
}

#[test]
fn a_duplicate_of_a_live_execution_gets_409_with_retry_after() {
    let mut proxy = proxy();
    let first = proxy.post("k", "b");
    let duplicate = proxy.post("k", "b");
    assert_eq!(proxy.outcome(duplicate), "409 in-flight");
    assert_eq!(proxy.received[&duplicate].line("retry-after"), Some("1"));
    assert_eq!(proxy.executions, [first]);
}

#[test]
fn retry_after_follows_the_usual_execution_time() {
    let mut proxy = proxy();
    // Ten executions take 10 s each.
    for key in ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j"] {
        let id = proxy.post(key, "b");
        proxy.pass(SECOND * 10);
        proxy.respond(id, 200, "x");
    }

    proxy.post("k", "b");
    proxy.pass(SECOND * 2);
    let duplicate = proxy.post("k", "b");
    // The expected time starts at 1 s, and each execution moves it an eighth of the way to 10 s.
    // After ten, it is 7.6 s. The first request has run for 2 s, and 5.6 s round up to 6.
    assert_eq!(proxy.received[&duplicate].line("retry-after"), Some("6"));
}

#[test]
fn the_fingerprint_is_compared_first_whatever_the_records_state() {
    let mut proxy = proxy();
    let first = proxy.post("k", "b");
    assert_eq!(proxy.retry("other"), "422 mismatch", "in flight");
    proxy.respond(first, 200, "x");
    assert_eq!(proxy.retry("other"), "422 mismatch", "completed");
    assert_eq!(proxy.retry("b"), "replayed 200 x");

    let mut proxy = with_rule(json!({}));
    proxy.execute(500, "no");
    assert_eq!(proxy.retry("other"), "422 mismatch", "failed");

    for on_abandoned in ["takeover", "retain"] {
        let mut proxy = with_rule(json!({"on_abandoned": on_abandoned}));
        proxy.post("k", "b");
        let mut next = crash(proxy);
        next.pass(SECOND * 61);
        assert_eq!(
            next.retry("other"),
            "422 mismatch",
            "abandoned, {on_abandoned}"
        );
    }
}

#[test]
fn a_crash_heals_after_the_lease_and_not_after_the_records_life() {
    let mut proxy = with_rule(json!({"on_abandoned": "takeover"}));
    proxy.post("k", "b");
    let mut next = crash(proxy);

    next.pass(SECOND * 59);
    assert_eq!(next.retry("b"), "409 in-flight");

    next.pass(SECOND * 2);
    let second = next.post("k", "b");
    assert_eq!(
        next.forwarded[&second].line("x-idempotency-attempt"),
        Some("2")
    );
    assert_eq!(next.count(Counter::Takeovers), 1);

    next.respond(second, 201, "second");
    assert_eq!(next.retry("b"), "replayed 201 second");
}

#[test]
fn the_409_after_a_crash_promises_no_response() {
    let mut proxy = with_rule(json!({"on_abandoned": "retain"}));
    proxy.post("k", "b");
    let mut next = crash(proxy);

    let early = next.post("k", "b");
    next.pass(SECOND * 61);

    assert_eq!(next.outcome(early), "409 in-flight");
    let problem = String::from_utf8_lossy(&next.received[&early].body).into_owned();
    assert!(
        problem.contains("to learn how the first one has ended"),
        "{problem}"
    );
    assert_eq!(next.retry("b"), "424 abandoned");
}

/// The first attempt may have run, so releasing the second must not delete the record.
#[test]
fn a_released_takeover_keeps_the_fingerprint_and_the_attempt_count() {
    let mut proxy = with_rule(json!({"on_abandoned": "takeover"}));
    proxy.post("k", "b");
    let mut next = crash(proxy);
    next.pass(SECOND * 61);

    // The takeover is released by a 503. The record stays, with its fingerprint and its count of
    // attempts.
    next.execute(503, "busy");
    assert_eq!(next.retry("other"), "422 mismatch");

    let third = next.post("k", "b");
    assert_eq!(
        next.forwarded[&third].line("x-idempotency-attempt"),
        Some("3")
    );
}

#[test]
fn a_slow_execution_keeps_its_lease_while_its_exchange_lives() {
    let mut proxy = with_rule(json!({"lock_ttl": "3s"}));
    let slow = proxy.post("k", "b");
    // A duplicate comes every 0.7 s, for 63 s, which are 21 leases.
    for _ in 0..90 {
        proxy.pass(SECOND * 7 / 10);
        assert_eq!(proxy.retry("b"), "409 in-flight");
    }
    proxy.respond(slow, 200, "late");
    assert_eq!(proxy.retry("b"), "replayed 200 late");
    assert_eq!(proxy.executions, [slow]);
}

#[test]
fn an_owner_that_lost_its_lease_says_so_and_never_overwrites() {
    let mut slow = with_rule(json!({"on_abandoned": "takeover"}));
    let first = slow.post("k", "b");

    let mut other = slow.another();
    // The first worker hangs meanwhile.
    other.pass(SECOND * 61);
    let second = other.post("k", "b");
    assert_eq!(other.outcome(second), "forwarded");

    // The first worker wakes up, and its renewal is stale.
    slow.pass(Duration::ZERO);
    assert!(slow.host().warnings[0].contains("lock_ttl is too short"));

    other.respond(second, 201, "second");
    slow.respond(first, 201, "first");
    assert_eq!(other.retry("b"), "replayed 201 second");
    // The renewal and the completion were both stale.
    assert_eq!(slow.count(Counter::StaleWrites), 2);
}

/// Returns what a request gets if the store answers its claim like this.
fn outcome_after(on_store_error: &str, answer: StoreAnswer) -> String {
    let (top, rule) = (
        json!({"on_store_error": on_store_error}),
        json!({"on_abandoned": "retain"}),
    );
    let configuration = configuration(&top, &rule);
    let mut proxy = Proxy::with_remote_store(&Memory::default(), &configuration);

    let id = proxy.post("k", "b");
    let asked = proxy.next_request().unwrap();
    let Operation::Claim(claim) = &asked.operation else {
        panic!("{asked:?}")
    };
    proxy.answer(asked.ticket, Answer::Claim(answer(claim.terms.fingerprint)));

    // A mismatch makes the filter ask whether this request was redirected before. It was not.
    if let Some(asked) = proxy.next_request() {
        proxy.answer(asked.ticket, Answer::Write(Ok(WriteReply::Applied)));
    }
    proxy.outcome(id)
}

/// Makes the store's answer to a claim, given the request's own fingerprint.
type StoreAnswer = fn(Fingerprint) -> Result<ClaimReply, StoreError>;

/// An encoded 201 without headers or body.
fn empty_201() -> Vec<u8> {
    ResponseEncoder::begin(201, [], None)
        .map(ResponseEncoder::finish)
        .unwrap()
}

#[test]
fn every_answer_to_a_claim_has_its_reaction() {
    #[rustfmt::skip]
    let cases: [(StoreAnswer, &str); 9] = [
        (|_| Ok(ClaimReply::Claimed { attempt: 1 }), "forwarded"),
        (|fingerprint| Ok(ClaimReply::InFlight { fingerprint, elapsed: Duration::ZERO, remaining: SECOND }), "409 in-flight"),
        (|fingerprint| Ok(ClaimReply::Abandoned { fingerprint, request: String::new() }), "424 abandoned"),
        (|fingerprint| Ok(ClaimReply::Failed { fingerprint, reason: Reason::Reset, request: String::new() }), "424 failed"),
        (|fingerprint| Ok(ClaimReply::Completed { fingerprint, response: empty_201() }), "replayed 201"),
        // The record has another request's fingerprint.
        (|_| Ok(ClaimReply::Completed { fingerprint: Fingerprint::from_bytes([0; 32]), response: empty_201() }), "422 mismatch"),
        // These bytes are no encoded response. That must not count as a missing record.
        (|fingerprint| Ok(ClaimReply::Completed { fingerprint, response: vec![99; 9] }), "503 store-unavailable"),
        (|_| Err(StoreError::Unreadable), "503 store-unavailable"),
        (|_| Err(StoreError::Full), "503 store-full"),
    ];

    // `on_store_error` decides only if the store is unavailable.
    for (on_store_error, if_unavailable) in
        [("deny", "503 store-unavailable"), ("allow", "forwarded")]
    {
        for (row, (answer, expected)) in cases.into_iter().enumerate() {
            assert_eq!(
                outcome_after(on_store_error, answer),
                expected,
                "{on_store_error}, row {row}"
            );
        }
        assert_eq!(
            outcome_after(on_store_error, |_| Err(StoreError::Unavailable)),
            if_unavailable
        );
    }
}

#[test]
fn a_store_that_does_not_answer_denies_or_allows_as_configured() {
    assert_a_failing_store_denies_by_default();
    assert_a_failing_store_allows_if_configured();
}

fn assert_a_failing_store_denies_by_default() {
    let mut deny = proxy();
    // The embedded store fails from its next step on.
    deny.shared_data().die_at(0);
    let refused = deny.post("k", "b");
    assert_eq!(deny.outcome(refused), "503 store-unavailable");
    assert!(deny.received[&refused].line("retry-after").is_some());
}

/// The request runs and is marked as unprotected. Its response is still stored.
fn assert_a_failing_store_allows_if_configured() {
    let mut allow = Proxy::new(
        &Memory::default(),
        &configuration(&json!({"on_store_error": "allow"}), &json!({})),
    );
    allow.shared_data().die_at(0);
    let unprotected = allow.post("k", "b");
    assert_eq!(
        allow.forwarded[&unprotected].line("idempotency-protection"),
        Some("none")
    );

    // The store is back before the service answers.
    allow.shared_data().reset();
    allow.respond(unprotected, 200, "x");
    assert_eq!(
        allow.received[&unprotected].line("idempotency-protection"),
        Some("none")
    );
    assert_eq!(allow.count(Counter::Unprotected), 1);
    assert_eq!(
        allow.retry("b"),
        "replayed 200 x",
        "the response is stored although the claim had failed"
    );
}

#[test]
fn a_full_table_takes_no_new_key_and_keeps_the_old_ones() {
    let store = json!({"shared_data": {"max_records": 1}});
    let mut proxy = Proxy::new(
        &Memory::default(),
        &configuration(&json!({"store": store}), &json!({})),
    );
    proxy.execute(200, "x");
    let other = proxy.post("other", "b");
    assert_eq!(
        (proxy.outcome(other).as_str(), proxy.retry("b").as_str()),
        ("503 store-full", "replayed 200 x")
    );
}

/// See the dispatcher of proxy-wasm/proxy-wasm-rust-sdk.
#[test]
fn a_claim_that_is_answered_after_its_client_left_is_released() {
    for is_answered_again in [false, true] {
        let (mut proxy, mut store) = (with_remote_store(json!({})), ReferenceStore::default());
        let gone = proxy.post("k", "b");
        let claim = proxy.next_request().unwrap();
        proxy.disconnect(gone);
        assert_eq!(
            proxy.worker.exchanges(),
            1,
            "the worker keeps the exchange until the store answers its claim"
        );

        // The store grants the claim to a request that is gone. The answer may even arrive twice.
        let answer = carry_out(&mut store, &claim.operation, proxy.memory.now());
        proxy.answer(claim.ticket, answer.clone());
        if is_answered_again {
            proxy.answer(claim.ticket, answer);
        }

        assert_eq!(proxy.worker.exchanges(), 0);
        assert_eq!(proxy.executions.len(), 0);
        assert_eq!(store.0.len(), 1, "the store still has the claim's record");

        // The release goes through the outbox, and deletes the record.
        proxy.pass(SECOND);
        proxy.answer_from(&mut store);
        assert_eq!((store.0.len(), proxy.gauge(Gauge::Outbox)), (0, 0));
        assert_eq!(
            (
                proxy.count(Counter::ReleasedNotSent),
                proxy.next_request().is_none()
            ),
            (1, true)
        );
    }
}

#[test]
fn an_end_waits_for_the_renewal_that_is_out() {
    let (mut proxy, mut store) = (with_remote_store(json!({})), ReferenceStore::default());
    let id = proxy.claim_from(&mut store, "b");
    // A renewal is due after a third of the lease.
    proxy.pass(SECOND * 21);
    proxy.respond(id, 200, "x");

    // The client's response ends only after the store has answered both, one after the other.
    for _ in ["renewal", "end"] {
        assert!(
            !proxy
                .received
                .get(&id)
                .is_some_and(|response| response.is_whole)
        );
        proxy.answer_from(&mut store);
    }
    assert_eq!(proxy.outcome(id), "200 x");

    proxy.post("k", "b");
    assert!(
        matches!(proxy.next_request().unwrap().operation, Operation::Claim(_)),
        "no write is waiting before this claim"
    );
}

/// A lease that is too short lets another worker run the request a second time.
#[test]
fn a_renewal_asks_for_the_whole_lease() {
    let (mut proxy, mut store) = (with_remote_store(json!({})), ReferenceStore::default());
    proxy.claim_from(&mut store, "b");
    // A renewal is due after a third of the lease.
    proxy.pass(SECOND * 21);
    let renewal = proxy.next_request().unwrap();
    // The defaults: a minute, after which an abandoned record lasts for a day.
    let (lock_ttl, record_ttl) = (SECOND * 60, SECOND * (60 + 86_400));
    assert!(
        matches!(&renewal.operation, Operation::Write(_, write) if *write == Write::Renew { lock_ttl, record_ttl })
    );
}

#[test]
fn gauges_show_the_age_of_running_executions() {
    let mut proxy = proxy();
    let gauges = [
        Gauge::RunningOver1s,
        Gauge::RunningOver10s,
        Gauge::RunningOver60s,
    ];

    // At the end, the executions are 62, 12 and 2 seconds old.
    // Each row has a key, and the seconds that pass after its request.
    let running = [("a", 50), ("b", 10), ("c", 2)].map(|(key, seconds)| {
        let id = proxy.post(key, "b");
        proxy.pass(SECOND * seconds);
        id
    });
    assert_eq!(gauges.map(|gauge| proxy.gauge(gauge)), [3, 2, 1]);

    running
        .into_iter()
        .for_each(|id| proxy.respond(id, 200, ""));
    proxy.end();
    assert_eq!(gauges.map(|gauge| proxy.gauge(gauge)), [0; 3]);
}
