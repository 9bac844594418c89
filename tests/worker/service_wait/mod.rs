//! `wait_for_service`: a detached request waits for a service that is down, and runs at most once.

mod outages;
mod pacing;
mod shop;

use std::time::Duration;

use idempotency::http::header_names::PAUSED_HEADER;
use idempotency::metrics::{Counter, Gauge};
use idempotency::store::StoreError;
use idempotency::store::redis::Answer;
use idempotency::worker::host::StreamId;
use serde_json::{Value, json};
use simulation::proxy::{Memory, Proxy, carry_out};
use simulation::reference::ReferenceStore;

use crate::SECOND;
use crate::detached::{ATTEMPTS, DETAILS, Executions, KINDS, Kind};

const TICK: Duration = Duration::from_millis(25);
const REFUSED: &str =
    "upstream_reset_before_response_started{remote_connection_failure|delayed_connect_error}";
const REFUSED_TEXT: &str = "upstream connect error or disconnect/reset before headers. reset reason: remote connection failure";
const RESET: &str = "upstream_reset_before_response_started{connection_termination}";
const RESET_TEXT: &str = "upstream connect error or disconnect/reset before headers. reset reason: connection termination";
const OVERFLOW: &str = "upstream_reset_before_response_started{overflow}";
const OVERFLOW_TEXT: &str =
    "upstream connect error or disconnect/reset before headers. reset reason: overflow";

fn configuration(kind: Kind, top: &Value) -> Value {
    let rule = json!({"wait_for_service": "5s", "respond_timeout": "7s", "in_flight": "wait", "scope": "shared"});
    kind.configuration(top, &rule)
}

fn proxy(kind: Kind) -> Proxy {
    Proxy::new(&Memory::default(), &configuration(kind, &json!({})))
}

/// Fails the connection of each execution and probe that is under way.
fn refuse_connections(proxy: &mut Proxy) {
    while let Some(callout) = proxy.host().callouts.first() {
        let mut headers = vec![(":status", "503")];
        if callout.cluster == "execute" {
            headers.extend([(DETAILS, REFUSED), (ATTEMPTS, "1")]);
        }
        proxy.answer_callout(&headers, REFUSED_TEXT);
    }
}

fn keep_service_down(proxy: &mut Proxy, time: Duration) {
    refuse_connections(proxy);
    for _ in 0..time.as_millis() / TICK.as_millis() {
        proxy.pass(TICK);
        refuse_connections(proxy);
    }
}

/// Answers the probes of a service that is up, until a request tries it or `time` has passed.
fn answer_probes(proxy: &mut Proxy, time: Duration) {
    for _ in 0..time.as_millis() / TICK.as_millis() {
        match proxy.host().callouts.first() {
            Some(callout) if callout.is_probe() => proxy.answer_callout(&[(":status", "405")], ""),
            Some(_) => return,
            None => proxy.pass(TICK),
        }
    }
}

#[test]
fn a_request_waits_without_a_claim_and_runs_once_when_the_service_is_back() {
    for kind in KINDS {
        let mut proxy = proxy(kind);
        let id = proxy.post("k", "amount=1");

        keep_service_down(&mut proxy, 2 * SECOND + 4 * TICK);
        assert_eq!(proxy.outcome(id), "held");
        assert_eq!(proxy.gauge(Gauge::InFlight), 0);
        assert_eq!(proxy.gauge(Gauge::WaitingForService), 1);

        assert_eq!(proxy.runs(), 1);
        answer_probes(&mut proxy, 3 * SECOND);
        assert_eq!(proxy.host().callouts[0].body, b"amount=1");
        proxy.finish_execution("201", "paid");
        proxy.pass(5 * SECOND);

        assert_eq!(proxy.outcome(id), "201 paid");
        assert_eq!(proxy.retry("amount=1"), "replayed 201 paid");
        assert_eq!(proxy.runs(), 2);
        assert_eq!(proxy.count(Counter::ServiceWaitFailures), 0);
        assert_eq!(proxy.count(Counter::Executed), 1);
        assert_eq!(proxy.count(Counter::ReleasedNotSent), 0);
        assert_eq!(proxy.count(Counter::ExecutionUnavailable), 0);
        assert_eq!(proxy.gauge(Gauge::WaitingForService), 0);
        assert_eq!(proxy.worker.exchanges(), 0);
    }
}

#[test]
fn the_wait_does_not_make_a_prompt_503_a_slow_one() {
    for kind in KINDS {
        let mut proxy = proxy(kind);
        proxy.post("k", "amount=1");
        keep_service_down(&mut proxy, 3 * SECOND);
        answer_probes(&mut proxy, 2 * SECOND);
        proxy.finish_execution("503", "starting");

        assert_eq!(proxy.count(Counter::ReleasedStatus), 1);
        assert_eq!(proxy.retry("amount=1"), "held");
    }
}

#[test]
fn after_its_time_a_request_gets_the_same_answer_as_without_the_setting() {
    for kind in KINDS {
        let mut impatient = Proxy::new(
            &Memory::default(),
            &kind.configuration(&json!({}), &json!({})),
        );
        let refused_at_once = impatient.post("k", "amount=1");
        refuse_connections(&mut impatient);

        let mut proxy = proxy(kind);
        let id = proxy.post("k", "amount=1");
        keep_service_down(&mut proxy, 5 * SECOND - TICK);
        assert_eq!(proxy.outcome(id), "held");
        keep_service_down(&mut proxy, 2 * TICK);

        assert!(proxy.outcome(id).starts_with("503 "));
        assert_eq!(proxy.outcome(id), impatient.outcome(refused_at_once));
        assert_eq!(proxy.received[&id].line("retry-after"), Some("1"));
        assert_eq!(proxy.runs(), 1);
        assert_eq!(proxy.count(Counter::ReleasedNotSent), 1);
        assert_eq!(proxy.count(Counter::ServiceWaitFailures), 1);
        assert_eq!(
            proxy.count(Counter::ExecutionUnavailable),
            impatient.count(Counter::ExecutionUnavailable)
        );
    }
}

#[test]
fn only_a_service_that_is_down_or_paused_gets_a_request_again() {
    let paused = Some((PAUSED_HEADER, "true"));
    let no_bytes = Some((ATTEMPTS, "bytes=0"));

    #[rustfmt::skip]
    let rows = [
        (REFUSED, "1", None, "", 2),
        (REFUSED, "1", no_bytes, "", 2),
        ("no_healthy_upstream", "0", None, "", 2),
        ("maintenance_mode", "0", None, "", 2),
        ("direct_response", "1", paused, "", 2),
        ("nothing_sent", "0", None, REFUSED_TEXT, 2),
        // Never sent, but for another reason.
        (OVERFLOW, "1", None, OVERFLOW_TEXT, 1),
        (OVERFLOW, "1", no_bytes, OVERFLOW_TEXT, 1),
        ("nothing_sent", "0", None, OVERFLOW_TEXT, 1),
        ("direct_response", "0", None, "", 1),
        ("ext_authz_denied", "0", paused, "", 1),
        ("route_not_found", "0", None, "", 1),
        // These may have run.
        ("via_upstream", "1", paused, "no healthy upstream", 1),
        (RESET, "1", None, "", 1),
        (REFUSED, "2", None, REFUSED_TEXT, 1),
        ("no_healthy_upstream", "2", None, "", 1),
        (REFUSED, "1", Some(("x-idempotency-execution-redirected", "1")), "", 1),
    ];

    for (details, attempts, extra_header, body, sends) in rows {
        // A release of an unknown outcome must not pass for one of a request that was never sent.
        let mut settings = configuration(Kind::Listener, &json!({}));
        settings["rules"][0]["on_unknown"] = json!("release");
        let mut proxy = Proxy::new(&Memory::default(), &settings);
        let mut headers = vec![(":status", "503"), (DETAILS, details), (ATTEMPTS, attempts)];
        headers.extend(extra_header);

        proxy.post("k", "amount=1");
        proxy.answer_callout(&headers, body);
        answer_probes(&mut proxy, 2 * SECOND);

        assert_eq!(proxy.runs(), sends, "{headers:?} {body}");
    }
}

#[test]
fn nothing_runs_after_the_client_has_left_or_got_envoys_own_answer() {
    let time_out = |proxy: &mut Proxy, id| proxy.respond_as(id, ("stream_idle_timeout", None), 408);
    let endings: [fn(&mut Proxy, StreamId); 2] = [Proxy::disconnect, time_out];

    for end in endings {
        for is_waiting in [false, true] {
            let mut proxy = proxy(Kind::Listener);
            let id = proxy.post("k", "b");
            if is_waiting {
                refuse_connections(&mut proxy);
            }

            end(&mut proxy, id);
            refuse_connections(&mut proxy);
            answer_probes(&mut proxy, 2 * SECOND);

            assert_eq!((proxy.runs(), proxy.worker.exchanges()), (1, 0));
            assert_eq!(
                proxy.count(Counter::ServiceWaitFailures),
                u64::from(is_waiting)
            );
        }
    }
}

#[test]
fn a_waiting_request_gets_the_response_of_a_retry_that_has_overtaken_it() {
    let mut proxy = proxy(Kind::Listener);
    let mut other_worker = proxy.another();
    let id = proxy.post("k", "b");
    refuse_connections(&mut proxy);

    other_worker.post("k", "b");
    answer_probes(&mut proxy, SECOND);
    other_worker.finish_execution("201", "paid");
    proxy.pass(SECOND);

    assert_eq!(proxy.outcome(id), "replayed 201 paid");
    assert_eq!((proxy.runs(), other_worker.runs()), (1, 1));
}

#[test]
fn half_of_the_waiting_slots_stay_free_for_duplicates() {
    let settings = configuration(Kind::Listener, &json!({"limits": {"waiters": 10}}));
    let mut proxy = Proxy::new(&Memory::default(), &settings);
    let count_held = |proxy: &Proxy, ids: &[StreamId]| {
        ids.iter()
            .filter(|id| proxy.outcome(**id) == "held")
            .count()
    };

    let payments: Vec<_> = (0..10)
        .map(|number| proxy.post(&format!("k{number}"), "b"))
        .collect();
    refuse_connections(&mut proxy);
    proxy.post("running", "b");
    let duplicates: Vec<_> = (0..10).map(|_| proxy.post("running", "b")).collect();

    assert_eq!(count_held(&proxy, &payments), 5);
    assert_eq!(count_held(&proxy, &duplicates), 5);
}

#[test]
fn a_rule_with_a_short_timeout_shortens_the_wait_that_it_inherits() {
    let defaults = json!({"defaults": {"wait_for_service": "20s"}});
    let settings = Kind::Listener.configuration(&defaults, &json!({"respond_timeout": "3s"}));
    let mut proxy = Proxy::new(&Memory::default(), &settings);
    let id = proxy.post("k", "b");

    keep_service_down(&mut proxy, 2 * SECOND - TICK);
    assert_eq!(proxy.outcome(id), "held");
    keep_service_down(&mut proxy, 2 * TICK);
    assert!(proxy.outcome(id).starts_with("503 "));
}

#[test]
fn respond_timeout_counts_from_the_first_claim() {
    let mut proxy = proxy(Kind::Listener);
    let id = proxy.post("k", "b");
    let first_claim = proxy.memory.now();
    keep_service_down(&mut proxy, 3 * SECOND);
    answer_probes(&mut proxy, 2 * SECOND);

    let waited = proxy.memory.now().since(first_claim);
    proxy.pass(7 * SECOND - waited - TICK);
    assert_eq!(proxy.outcome(id), "held");
    proxy.pass(2 * TICK);
    assert_eq!(proxy.outcome(id), "504 in-flight");

    proxy.finish_execution("201", "paid");
    assert_eq!(proxy.retry("b"), "replayed 201 paid");
}

/// A request under `on_store_error: allow` whose first try has failed, and whose release is
/// pending.
fn with_pending_release() -> (Proxy, ReferenceStore, StreamId) {
    let settings = configuration(Kind::Listener, &json!({"on_store_error": "allow"}));
    let mut proxy = Proxy::with_remote_store(&Memory::default(), &settings);
    let mut store = ReferenceStore::default();

    let id = proxy.claim_from(&mut store, "b");
    refuse_connections(&mut proxy);
    (proxy, store, id)
}

#[test]
fn a_request_whose_release_is_not_confirmed_does_not_wait() {
    let (mut proxy, _, id) = with_pending_release();

    let release = proxy.next_request().unwrap();
    proxy.answer(release.ticket, Answer::Write(Err(StoreError::Unavailable)));

    assert!(proxy.outcome(id).starts_with("503 "));
    assert_eq!(proxy.runs(), 1);
}

#[test]
fn the_next_claim_has_a_new_owner_and_its_failure_never_lets_the_request_run_unprotected() {
    let (mut proxy, mut store, id) = with_pending_release();
    let release = proxy.next_request().unwrap();
    let confirmation = carry_out(&mut store, &release.operation, proxy.memory.now());
    proxy.answer(release.ticket, confirmation);

    answer_probes(&mut proxy, SECOND);
    let claim = proxy.next_request().unwrap();
    assert_ne!(claim.operation.owner(), release.operation.owner());
    proxy.answer(claim.ticket, Answer::NotSent);

    assert_eq!(proxy.outcome(id), "503 store-unavailable");
    assert_eq!(proxy.runs(), 1);
}
