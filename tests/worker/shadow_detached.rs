//! Shadow mode under a detached rule counts what `enforce` would do with a request that outlives
//! its client.
//!
//! In shadow mode every request runs inline, so the filter can't see how a request ends if its
//! client leaves, and has to infer that. `ShadowUnchecked` counts what the filter could not judge.
//! Here `execute_timeout` is 10 s.

use idempotency::metrics::Counter;
use idempotency::worker::host::StreamId;
use serde_json::{Value, json};
use simulation::proxy::{Memory, Proxy, Request};
use simulation::reference::ReferenceStore;

use crate::detached::{Executions, KINDS, Kind};
use crate::{LAST_PIECE, MORE_FOLLOWS, SECOND};

/// The counters that say what a retry would have got, and those that warn that `enforce` might
/// break a request.
const OF_RETRIES: [Counter; 7] = [
    Counter::ShadowReplayed,
    Counter::ShadowConflicts,
    Counter::ShadowFailedReplies,
    Counter::ShadowNotKeptReplies,
    Counter::ShadowOtherStatus,
    Counter::ShadowOverLimits,
    Counter::ShadowUnchecked,
];

fn worker(kind: Kind, rule: &Value) -> Proxy {
    Proxy::new(&Memory::default(), &kind.configuration(&json!({}), rule))
}

fn in_shadow(kind: Kind) -> Proxy {
    worker(kind, &json!({"mode": "shadow"}))
}

/// Returns those of [`OF_RETRIES`] that are above zero.
fn risen(proxy: &mut Proxy) -> Vec<Counter> {
    let mut counters = OF_RETRIES.to_vec();
    counters.retain(|counter| proxy.count(*counter) > 0);
    counters
}

/// Sends the payment again, and the service answers it with `status`.
fn retry_with_status(proxy: &mut Proxy, status: u16) {
    let retry = proxy.post("k", "b");
    proxy.respond(retry, status, "x");
}

fn pass_seconds(proxy: &mut Proxy, seconds: u32) {
    for _ in 0..seconds {
        proxy.pass(SECOND);
    }
}

#[test]
fn the_retry_of_a_client_that_left_is_a_replay() {
    for kind in KINDS {
        for on_unknown in ["retain", "release"] {
            let [mut shadow, mut enforce] = ["shadow", "enforce"]
                .map(|mode| worker(kind, &json!({"mode": mode, "on_unknown": on_unknown})));
            for proxy in [&mut shadow, &mut enforce] {
                let first = proxy.post("k", "b");
                proxy.disconnect(first);
            }

            retry_with_status(&mut shadow, 201);
            enforce.finish_execution("201", "x");

            assert_eq!(enforce.retry("b"), "replayed 201 x");
            assert_eq!((shadow.executions.len(), enforce.runs()), (2, 1));
            assert_eq!(risen(&mut shadow), [Counter::ShadowReplayed]);
        }
    }
}

#[test]
fn a_client_may_leave_before_the_store_answers() {
    let configuration = Kind::Listener.configuration(&json!({}), &json!({"mode": "shadow"}));
    let mut proxy = Proxy::with_remote_store(&Memory::default(), &configuration);
    let mut store = ReferenceStore::default();

    let first = proxy.post("k", "b");
    proxy.disconnect(first);
    proxy.serve_from(&mut store);
    retry_with_status(&mut proxy, 201);
    proxy.serve_from(&mut store);

    assert_eq!(risen(&mut proxy), [Counter::ShadowReplayed]);
}

/// The filter cannot detach these two kinds of request, so their keys fail when the client leaves.
#[test]
fn a_request_that_would_run_inline_fails_with_its_client() {
    type Begin = fn(&mut Proxy) -> StreamId;
    let requests: [(&str, Begin); 2] = [
        ("a header that is not UTF-8", |proxy| {
            proxy.send(&Request::post("k", "b").with("x-name", b"Jos\xe9"))
        }),
        ("trailers", |proxy| {
            let id = proxy.begin(&Request::post("k", ""));
            proxy.request_body(id, "b", MORE_FOLLOWS);
            proxy.request_trailers(id, &[("x-checksum", "1")]);
            id
        }),
    ];

    for kind in KINDS {
        for (case, send) in requests {
            let [mut shadow, mut enforce] =
                ["shadow", "enforce"].map(|mode| worker(kind, &json!({"mode": mode})));
            for proxy in [&mut shadow, &mut enforce] {
                let first = send(proxy);
                proxy.disconnect(first);
            }

            retry_with_status(&mut shadow, 201);

            assert_eq!(enforce.retry("b"), "424 failed", "{case}");
            assert_eq!(risen(&mut shadow), [Counter::ShadowFailedReplies], "{case}");
        }
    }
}

#[test]
fn a_client_that_leaves_within_the_response_is_judged_by_its_head() {
    for (status, length, expected) in [
        (201, "4", Some(Counter::ShadowReplayed)),
        // This length is above what the rule keeps.
        (201, "20000000", Some(Counter::ShadowNotKeptReplies)),
        (500, "4", Some(Counter::ShadowFailedReplies)),
        // A 429 releases the key, so the retry would simply run.
        (429, "4", None),
    ] {
        let mut proxy = in_shadow(Kind::Listener);
        let first = proxy.post("k", "b");
        proxy.response_head(first, status, &[("content-length", length)], MORE_FOLLOWS);
        proxy.disconnect(first);

        retry_with_status(&mut proxy, 201);

        assert_eq!(risen(&mut proxy), expected.as_slice(), "{status}, {length}");
    }
}

#[test]
fn a_close_that_the_client_has_not_caused_is_a_failure() {
    let mut proxy = in_shadow(Kind::Listener);
    let first = proxy.post("k", "b");
    let no_response_flags = 0;
    proxy.cut(
        first,
        "upstream_reset_after_response_started{remote_reset}",
        no_response_flags,
    );

    retry_with_status(&mut proxy, 201);

    assert_eq!(risen(&mut proxy), [Counter::ShadowFailedReplies]);
}

/// Shadow mode assumes that a request whose client left would have succeeded. If its retry gets a
/// 500, that assumption is doubtful, and `ShadowUnchecked` counts it.
#[test]
fn a_retry_that_fails_casts_doubt_on_a_first_try_whose_end_was_not_seen() {
    let mut proxy = in_shadow(Kind::Listener);
    let first = proxy.post("k", "b");
    proxy.disconnect(first);

    // A retry that has no answer either tells nothing.
    let impatient = proxy.post("k", "b");
    proxy.disconnect(impatient);
    assert_eq!(proxy.count(Counter::ShadowUnchecked), 0);

    retry_with_status(&mut proxy, 500);
    assert_eq!(proxy.count(Counter::ShadowUnchecked), 1);
}

/// The route's timeout ends the request, which a detached execution might have finished. The retry
/// counts as a replay, and also as unchecked.
#[test]
fn a_retry_after_a_route_timeout_is_counted_as_unchecked() {
    let mut proxy = in_shadow(Kind::Listener);
    let first = proxy.post("k", "b");
    proxy.respond_as(first, ("response_timeout", Some(1)), 504);

    retry_with_status(&mut proxy, 201);

    assert_eq!(
        risen(&mut proxy),
        [Counter::ShadowReplayed, Counter::ShadowUnchecked]
    );
}

#[test]
fn an_execution_that_outlasts_its_timeout_would_have_failed() {
    // The request ends with a success, or with its client leaving.
    type End = fn(&mut Proxy, StreamId);
    let ends: [End; 2] = [|proxy, id| proxy.respond(id, 201, "x"), Proxy::disconnect];
    let failed = [Counter::ShadowFailedReplies, Counter::ShadowOverLimits];

    // `execute_timeout` is 10 s.
    for (seconds, expected) in [(9, &[Counter::ShadowReplayed][..]), (11, &failed)] {
        for end in ends {
            let mut proxy = in_shadow(Kind::Listener);
            let first = proxy.post("k", "b");
            pass_seconds(&mut proxy, seconds);
            end(&mut proxy, first);

            retry_with_status(&mut proxy, 201);

            assert_eq!(risen(&mut proxy), expected, "after {seconds} s");
        }
    }
}

/// A detached execution accepts a response of up to 32 MiB. One byte more is over that limit.
#[test]
fn a_response_above_32_mib_would_have_failed() {
    let mebibyte = vec![b'x'; 1 << 20];

    for (after_32_mib, over_limits) in [("", 0), ("x", 1)] {
        let mut proxy = in_shadow(Kind::Listener);
        let first = proxy.post("k", "b");
        proxy.response_head(first, 200, &[], MORE_FOLLOWS);
        for _ in 0..32 {
            proxy.response_body(first, &mebibyte, MORE_FOLLOWS);
        }
        proxy.response_body(first, after_32_mib, LAST_PIECE);

        assert_eq!(proxy.count(Counter::ShadowOverLimits), over_limits);
    }
}
