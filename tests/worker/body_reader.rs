//! A filter that gets its bodies from a reader in front of it.
//!
//! The reader is a second instance of the module. It offers itself in a filter state (`STATE`),
//! holds the body that the filter asks for, and sends reports through a queue: the size of each
//! part, and at the end a copy.

use idempotency::metrics::Counter;
use idempotency::worker::body_reader::STATE;
use idempotency::worker::host::StreamId;
use serde_json::{Value, json};
use simulation::proxy::{Call, Memory, Proxy, Request};
use simulation::reference::ReferenceStore;

use crate::{SECOND, configuration};

/// A worker behind a reader, with these settings in its one rule.
fn with_reader(rule: Value) -> Proxy {
    Proxy::new(&Memory::default(), &behind_reader(json!({}), &rule))
}

fn behind_reader(limits: Value, rule: &Value) -> Value {
    configuration(&json!({"body_from": "reader", "limits": limits}), rule)
}

/// Sends the head and these parts of a body, without its end.
fn upload(proxy: &mut Proxy, request: &Request, parts: &[&str]) -> StreamId {
    let id = proxy.begin(request);
    for part in parts {
        proxy.request_body(id, part, false);
    }
    id
}

fn json_request(body: &str) -> Request {
    Request::post("k", body).with("content-type", "application/json")
}

#[test]
fn a_body_runs_once_and_shares_its_record_with_a_filter_without_a_reader() {
    // `hides_held_body` simulates an Envoy that doesn't show the filter a body while it holds the
    // request's head, as happens without `allow_on_headers_stop_iteration`.
    for hides_held_body in [true, false] {
        for has_trailers in [true, false] {
            let mut proxy = with_reader(json!({}));
            proxy.host().chain.hides_held_body = hides_held_body;

            let id = upload(&mut proxy, &Request::post("k", ""), &["a", "", "bc"]);
            assert_eq!(proxy.outcome(id), "held");
            if has_trailers {
                proxy.request_trailers(id, &[("checksum", "1")]);
            } else {
                proxy.request_body(id, "", true);
            }
            assert_eq!(proxy.forwarded[&id].body, b"abc");
            proxy.respond(id, 201, "paid");

            let mut ordinary = Proxy::new(&proxy.memory, &configuration(&json!({}), &json!({})));
            for proxy in [&mut proxy, &mut ordinary] {
                assert_eq!(
                    [proxy.retry("abc"), proxy.retry("abd")],
                    ["replayed 201 paid", "422 mismatch"]
                );
            }

            assert_eq!((proxy.executions.len(), ordinary.executions.len()), (1, 0));
            assert_eq!(proxy.count(Counter::UnexpectedEvents), 0);
        }
    }
}

#[test]
fn without_a_reader_in_front_a_body_is_refused_at_its_head() {
    // Each row has the filter state that the request comes with, and the cause that the log names.
    // No row has a valid offer: the state is missing, has the invalid version 0, or is past the
    // offer.
    for (state, cause) in [
        (None, "no body reader is in front"),
        (Some("offer 0 1"), "no body reader is in front"),
        (Some("passed"), "passed the body reader"),
        (Some("ask 1 1 2 3 4"), "passed the body reader"),
    ] {
        let mut proxy = with_reader(json!({}));
        proxy.host().chain.has_reader = false;
        // A client's header with the state's name is no offer either.
        let forged = Request::post("k", "b").with(STATE, "offer 1 1");
        let request = state.map_or(forged.clone(), |state| forged.attribute(STATE, state));

        // Both requests are refused and counted, but only one warning is logged.
        for _ in 0..2 {
            let id = proxy.begin(&request);
            assert_eq!(proxy.outcome(id), "500 misconfigured");
        }

        assert_eq!(proxy.executions, []);
        assert_eq!(
            [
                Counter::RejectedMisconfigured,
                Counter::StopIterationMissing
            ]
            .map(|counter| proxy.count(counter)),
            [2, 2]
        );
        assert!(
            matches!(&*proxy.host().warnings, [only] if only.contains(cause)),
            "{state:?}"
        );
    }
}

#[test]
#[rustfmt::skip]
fn what_the_filter_does_not_wait_for_streams_through_uncopied_and_needs_no_reader() {
    for has_reader in [true, false] {
        // The request is not covered, has no key, is only watched, or its body is not compared.
        for (rule, request) in [
            (json!({}), Request::post("k", "").with(":method", "PUT")),
            (json!({"missing_key": "pass"}), Request::post("k", "").without("idempotency-key")),
            (json!({"mode": "shadow"}), Request::post("k", "")),
            (json!({"fingerprint": {"body": false}}), Request::post("k", "")),
        ] {
            let mut proxy = with_reader(rule.clone());
            proxy.host().chain.has_reader = has_reader;
            proxy.host().chain.delays_reports = true;

            let id = upload(&mut proxy, &request, &["a"]);
            assert_eq!(proxy.forwarded[&id].body, b"a", "{rule}");
            proxy.request_body(id, "b", true);
            assert!(
                proxy.forwarded[&id].is_whole && proxy.host().reports.is_empty(),
                "{rule}"
            );
        }
    }
}

#[test]
fn an_empty_body_is_no_body() {
    let mut proxy = with_reader(json!({}));
    let id = proxy.post("k", "");
    proxy.respond(id, 201, "paid");
    // Two retries announce a body, and end without a byte of it.
    let [ended, with_trailers] = [(); 2].map(|()| proxy.begin(&Request::post("k", "")));
    proxy.request_body(ended, "", true);
    proxy.request_trailers(with_trailers, &[("checksum", "1")]);
    assert_eq!(
        [ended, with_trailers].map(|id| proxy.outcome(id)),
        ["replayed 201 paid"; 2]
    );
    assert_eq!(proxy.executions, [id]);
}

#[test]
fn a_body_over_the_limit_is_refused_before_its_end_and_never_copied() {
    let mut proxy = with_reader(json!({"max_request_body_bytes": 100}));
    let part = "x".repeat(100);
    let open = upload(&mut proxy, &Request::post("k", ""), &[&part, "x"]);
    assert_eq!(proxy.outcome(open), "413 payload-too-large");

    // The second body ends before the filter has heard of its size. No report holds a copy of it.
    proxy.host().chain.delays_reports = true;
    let ended = upload(&mut proxy, &Request::post("k", ""), &[&part, "x"]);
    proxy.request_body(ended, "x", true);
    assert!(
        proxy
            .host()
            .reports
            .iter()
            .all(|report| report.len() < part.len())
    );
    proxy.deliver_reports();
    assert_eq!(proxy.outcome(ended), "413 payload-too-large");

    let fits = proxy.post("k", &part);
    assert_eq!(proxy.executions, [fits]);
}

#[test]
fn unfinished_bodies_count_in_their_callers_share() {
    let limits = json!({"held_bytes": 1000});
    let mut proxy = Proxy::new(
        &Memory::default(),
        &behind_reader(limits, &json!({"max_request_body_bytes": 100})),
    );
    let part = "x".repeat(100);

    // Alice's share is 750 of the 1,000 bytes. Her eighth body of 100 crosses it and is still held.
    // Her ninth is refused.
    let uploads = [(); 9].map(|()| upload(&mut proxy, &Request::post("k", ""), &[&part]));
    assert_eq!(
        [uploads[7], uploads[8]].map(|id| proxy.outcome(id)),
        ["held", "429 over-share"]
    );

    // So is a body that comes whole.
    let at_once = proxy.post("k", &part);
    assert_eq!(proxy.outcome(at_once), "429 over-share");

    // Another caller has a share of its own, and a client that leaves frees its part.
    let of_bob = proxy.send(&Request::post("k", &part).with("x-account-id", "bob"));
    proxy.disconnect(uploads[0]);
    let after_one_left = proxy.post("k", &part);
    assert_eq!(proxy.executions, [of_bob, after_one_left]);
}

#[test]
fn a_slow_body_has_its_timeout_and_its_deadline() {
    let mut proxy = with_reader(json!({"body_timeout": "2s", "body_deadline": "5s"}));
    let [silent, slow] = [(); 2].map(|()| proxy.begin(&Request::post("k", "")));

    // After 4 s, only the silent one has missed the timeout between two parts.
    for _ in 0..4 {
        proxy.pass(SECOND);
        proxy.request_body(slow, "x", false);
    }
    assert_eq!(
        [silent, slow].map(|id| proxy.outcome(id)),
        ["408 body-timeout", "held"]
    );

    // After 5.5 s, the slow one has missed the deadline for the whole body.
    proxy.pass(SECOND * 3 / 2);
    assert_eq!(proxy.outcome(slow), "408 body-timeout");
    assert!(proxy.executions.is_empty() && proxy.host().warnings.is_empty());
}

#[test]
fn a_body_that_stalls_at_the_size_of_a_buffer_is_logged() {
    // 32 KiB is the least buffer that Envoy is expected to have.
    for (size, warnings) in [((32 << 10) - 1, 0), (32 << 10, 1)] {
        let mut proxy = with_reader(json!({"body_timeout": "2s"}));
        let id = upload(&mut proxy, &Request::post("k", ""), &[&"x".repeat(size)]);
        proxy.pass(3 * SECOND);
        assert_eq!(
            (proxy.outcome(id), proxy.executions.len()),
            ("408 body-timeout".to_owned(), 0)
        );
        assert_eq!(
            proxy
                .host()
                .warnings
                .iter()
                .filter(|line| line.contains("stalled"))
                .count(),
            warnings
        );
    }
}

#[test]
fn a_report_that_comes_too_late_or_without_its_body_claims_nothing() {
    let mut proxy = with_reader(json!({"body_timeout": "1s"}));
    proxy.host().chain.delays_reports = true;
    // Three requests end before their reports arrive: by their client, by Envoy's own 413, and by
    // the timeout.
    let [left, answered, timed_out] = [(); 3].map(|()| proxy.post("k", "b"));
    proxy.disconnect(left);
    proxy.respond_locally(
        answered,
        ("request_payload_too_large", None),
        413,
        "Payload Too Large",
    );

    assert!(matches!(&*proxy.host().warnings, [only] if only.contains("exceeds Envoy's buffer")));
    proxy.pass(2 * SECOND);
    proxy.deliver_reports();
    assert_eq!(proxy.outcome(timed_out), "408 body-timeout");

    // Envoy refuses the filter's call for the next request's body.
    proxy.host().refused.push(Call::Body);
    assert_eq!(proxy.retry("b"), "503 store-unavailable");
    assert_eq!((proxy.executions.len(), proxy.worker.exchanges()), (0, 0));

    // None of them has claimed the key, so it runs even with another body.
    proxy.host().refused.clear();
    assert_eq!(proxy.retry("another"), "forwarded");
}

#[test]
fn a_worker_that_ends_leaves_no_copy_in_its_queue() {
    let mut proxy = with_reader(json!({}));
    proxy.host().chain.delays_reports = true;
    let id = proxy.post("k", "b");
    proxy.disconnect(id);
    assert_eq!(proxy.host().reports.len(), 1);
    proxy.end();
    assert!(proxy.host().reports.is_empty());
}

#[test]
fn a_thousand_bodies_that_end_together_overflow_no_callback() {
    let mut proxy = with_reader(json!({}));
    proxy.host().chain.delays_reports = true;
    // Each key comes twice.
    let ids: Vec<_> = (0..1000)
        .map(|number| proxy.post(&format!("k{}", number / 2), "b"))
        .collect();
    proxy.deliver_reports();
    for pair in ids.chunks(2) {
        let (first, duplicate) = (pair[0], pair[1]);
        assert_eq!(
            [first, duplicate].map(|id| proxy.outcome(id)),
            ["forwarded", "409 in-flight"]
        );
    }
    assert_eq!(proxy.executions.len(), 500);
}

#[test]
fn keys_in_the_body_and_values_are_read_from_the_copy() {
    let rule = json!({"key": {"from": [{"body": "/id"}]}, "missing_key": "pass", "fingerprint": {"body": {"as": "value"}}});
    let mut proxy = with_reader(rule);

    let first = upload(
        &mut proxy,
        &json_request(""),
        &[r#"{"id": "e1","#, r#" "n": 1}"#],
    );
    proxy.request_body(first, "", true);
    proxy.respond(first, 201, "paid");

    // The same JSON in another order, another value under the same key, and a body without a key.
    let [same, other, keyless] = [r#"{"n":1,"id":"e1"}"#, r#"{"n":2,"id":"e1"}"#, r#"{"n":1}"#]
        .map(|body| proxy.send(&json_request(body)));
    assert_eq!(
        [same, other].map(|id| proxy.outcome(id)),
        ["replayed 201 paid", "422 mismatch"]
    );
    assert_eq!(proxy.executions, [first, keyless]);
}

#[test]
fn a_detached_execution_sends_the_copy_also_after_waiting() {
    let rule =
        json!({"execution": "detached_direct", "execute_timeout": "10s", "in_flight": "wait"});
    let mut proxy = Proxy::with_remote_store(&Memory::default(), &behind_reader(json!({}), &rule));
    let mut store = ReferenceStore::default();

    // The first request is sent as a callout, and its duplicate waits.
    let [_, waiter] = [(); 2].map(|()| proxy.claim_from(&mut store, "body"));
    assert_eq!(
        (proxy.host().callouts_sent, proxy.outcome(waiter)),
        (1, "held".to_owned())
    );

    // The service's 429 releases the key. The duplicate then claims it, and is sent with its body.
    proxy.answer_callout(
        &[(":status", "429"), ("x-envoy-upstream-service-time", "1")],
        "",
    );
    proxy.answer_from(&mut store);
    proxy.pass(SECOND / 10);
    proxy.answer_from(&mut store);

    assert_eq!(proxy.host().callouts[0].body, b"body");
    // `executions` counts only the requests that Envoy forwards itself, and no callouts.
    assert_eq!((proxy.host().callouts_sent, proxy.executions.len()), (2, 0));
}

#[test]
fn the_second_pass_of_a_redirect_has_the_claim_and_is_not_copied() {
    let mut proxy = with_reader(json!({}));
    let first = proxy.post("k", "b");
    // Envoy follows the service's redirect by passing the request through the filters again.
    let request = proxy.redirect(first);
    proxy.host().chain.delays_reports = true;
    let second = proxy.send(&request);
    assert!(proxy.host().reports.is_empty());
    proxy.deliver_reports();
    proxy.respond(second, 201, "paid");
    assert_eq!(proxy.retry("b"), "replayed 201 paid");
    assert_eq!(proxy.executions, [first, second]);
}
