//! Rules with `max_request_body_bytes: "unlimited"`, whose bodies wait in Envoy's flow control and
//! then stream.
//!
//! A caller's share is three quarters of `held_bytes`, which is 256 MiB by default.

use idempotency::metrics::Counter;
use idempotency::worker::host::StreamId;
use serde_json::{Value, json};
use simulation::proxy::{Memory, Proxy, Request};
use simulation::reference::ReferenceStore;

use crate::{SECOND, configuration, with_remote_store, with_rule};

/// The settings, in a rule that takes any size.
fn any_size(mut rule: Value) -> Value {
    rule["max_request_body_bytes"] = json!("unlimited");
    rule["fingerprint"] = json!({"body": false});
    rule
}

/// Sends a head and the first part of its body.
fn begin_upload(proxy: &mut Proxy) -> StreamId {
    let id = proxy.begin(&Request::post("k", ""));
    proxy.request_body(id, "first", false);
    id
}

#[test]
fn a_body_streams_once_its_claim_is_granted_however_small_the_memory() {
    for body_from in ["envoy", "reader"] {
        let top = json!({"body_from": body_from, "limits": {"held_bytes": 1 << 20}});
        let whole = configuration(&top, &any_size(json!({})));
        let mut proxy = Proxy::with_remote_store(&Memory::default(), &whole);
        // The first part alone is twice `held_bytes`, and the announced length is a terabyte.
        let (part, length) = (vec![7; 2 << 20], 1_u64 << 40);
        let id = proxy.begin(&Request::post("k", "").with("content-length", length.to_string()));
        proxy.request_body(id, &part, false);
        assert_eq!(proxy.outcome(id), "held", "{body_from}");
        proxy.answer_from(&mut ReferenceStore::default());
        assert_eq!(proxy.executions, [id], "{body_from}");
        assert!(proxy.forwarded[&id].body == part, "{body_from}");
        proxy.request_body(id, "more", false);
        // The new part follows the last byte of the first, a 7.
        assert!(
            proxy.forwarded[&id].body.ends_with(b"\x07more"),
            "{body_from}"
        );
    }
}

#[test]
fn a_request_that_ends_before_its_claim_is_granted_goes_on_whole() {
    for has_trailers in [false, true] {
        let (mut proxy, mut store) = (
            with_remote_store(any_size(json!({}))),
            ReferenceStore::default(),
        );
        let id = begin_upload(&mut proxy);
        proxy.request_body(id, " last", !has_trailers);
        if has_trailers {
            proxy.request_trailers(id, &[("checksum", "1")]);
        }
        proxy.answer_from(&mut store);
        assert_eq!(
            (&*proxy.forwarded[&id].body, proxy.forwarded[&id].is_whole),
            (&b"first last"[..], true)
        );
    }
}

#[test]
fn a_slow_upload_has_no_deadline_by_default_and_keeps_its_claim() {
    let (mut proxy, mut store) = (
        with_remote_store(any_size(json!({}))),
        ReferenceStore::default(),
    );
    let id = begin_upload(&mut proxy);
    // The client sends one byte each second, for an hour.
    for _ in 0..3600 {
        proxy.serve_from(&mut store);
        proxy.pass(SECOND);
        proxy.request_body(id, ".", false);
    }

    let duplicate = begin_upload(&mut proxy);
    proxy.serve_from(&mut store);
    assert_eq!(
        [proxy.outcome(id), proxy.outcome(duplicate)],
        ["forwarded", "409 in-flight"]
    );
    // The body has the 5 bytes of "first", and 3,600 dots.
    assert_eq!(
        (proxy.forwarded[&id].body.len(), proxy.executions.len()),
        (3605, 1)
    );
}

#[test]
fn an_upload_that_misses_the_deadline_of_its_rule_ends_with_an_unknown_outcome() {
    // Each row has the rule's `on_unknown`, what a retry gets, and how often the service has run.
    for (on_unknown, outcome, executions) in
        [(None, "424 failed", 1), (Some("release"), "forwarded", 2)]
    {
        let mut rule = any_size(json!({"body_deadline": "10s"}));
        if let Some(value) = on_unknown {
            rule["on_unknown"] = json!(value);
        }
        let mut proxy = with_rule(rule);
        let id = begin_upload(&mut proxy);
        for _ in 0..10 {
            assert_eq!(proxy.outcome(id), "forwarded");
            proxy.request_body(id, ".", false);
            proxy.pass(SECOND);
        }

        // The deadline has passed. The upload itself gets 504, and its retry what `on_unknown`
        // says.
        let retry = proxy.post("k", "whole");
        assert_eq!(
            (&*proxy.outcome(retry), proxy.executions.len()),
            (outcome, executions)
        );
        assert_eq!(proxy.outcome(id), "504 failed");
    }
}

#[test]
fn the_deadline_ends_with_the_body() {
    // The body ends before or after the claim is granted, by its last part or by trailers.
    for (ends_early, has_trailers) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut proxy = with_remote_store(any_size(json!({"body_deadline": "1s"})));
        let mut store = ReferenceStore::default();
        let id = begin_upload(&mut proxy);
        if !ends_early {
            proxy.serve_from(&mut store);
        }
        proxy.request_body(id, " last", !has_trailers);
        if has_trailers {
            proxy.request_trailers(id, &[("checksum", "1")]);
        }
        proxy.serve_from(&mut store);

        // Twice the deadline passes, and the request is still running.
        proxy.pass(2 * SECOND);
        assert_eq!(
            (&*proxy.outcome(id), proxy.executions.len()),
            ("forwarded", 1)
        );
    }
}

#[test]
fn uploads_that_wait_for_the_store_take_only_their_callers_share() {
    let (mut proxy, mut store) = (
        with_remote_store(any_size(json!({}))),
        ReferenceStore::default(),
    );
    let upload = |key: usize| Request::post(&format!("k{key}"), "");
    // Each upload reserves 1 MiB. The share of 192 MiB admits the one that crosses it, so 193 are
    // held.
    let ids: Vec<_> = (0..200).map(|key| proxy.begin(&upload(key))).collect();
    assert_eq!(
        [proxy.outcome(ids[192]), proxy.outcome(ids[193])],
        ["held", "429 over-share"]
    );

    let other = proxy.begin(&upload(0).with("x-account-id", "other"));
    assert_eq!(proxy.outcome(other), "held");

    // Once the store has answered, there is room again. The 193, the other caller's and this one
    // have run.
    proxy.serve_from(&mut store);
    let later = proxy.begin(&upload(199));
    proxy.serve_from(&mut store);
    assert_eq!(
        (&*proxy.outcome(later), proxy.executions.len()),
        ("forwarded", 195)
    );
}

/// An upload usually reserves 1 MiB while it waits for the store, which is more than there is here.
#[test]
fn the_uploads_of_four_callers_fit_into_a_small_memory_together() {
    let top = json!({"limits": {"held_bytes": "64KiB"}});
    let whole = configuration(&top, &any_size(json!({})));
    let mut proxy = Proxy::with_remote_store(&Memory::default(), &whole);

    let mut uploads = Vec::new();
    for account in ["alice", "bob", "carol", "dave"] {
        let id = proxy.begin(&Request::post("k", "").with("x-account-id", account));
        assert_eq!(proxy.outcome(id), "held", "{account}");
        uploads.push(id);
    }

    proxy.serve_from(&mut ReferenceStore::default());
    assert_eq!(proxy.executions, uploads);
}

#[test]
fn duplicates_wait_only_while_their_caller_has_room_for_their_bodies() {
    // Each row has the announced length, and how many of 20 duplicates wait. A duplicate reserves
    // its length, at most 32 MiB, of the share of 192 MiB.
    for (length, waiting) in [
        (None, 6),
        (Some(1_u64 << 40), 6),
        (Some(16 << 20), 12),
        (Some(10_000), 20),
    ] {
        let mut proxy = with_rule(any_size(json!({"in_flight": "wait"})));
        let mut duplicate = Request::post("k", "");
        if let Some(length) = length {
            duplicate = duplicate.with("content-length", length.to_string());
        }

        proxy.post("k", "first");
        for _ in 0..20 {
            proxy.begin(&duplicate);
        }
        let counts = [Counter::Waited, Counter::Conflicts].map(|counter| proxy.count(counter));
        assert_eq!(counts, [waiting, 20 - waiting], "{length:?}");

        // Another caller's request with that key is a first request, and runs.
        let other = proxy.begin(&duplicate.with("x-account-id", "other"));
        assert_eq!(
            (&*proxy.outcome(other), proxy.executions.len()),
            ("forwarded", 2)
        );
    }
}

#[test]
fn a_duplicate_that_waits_in_mid_upload_gets_the_replay_or_takes_over() {
    // A 503 releases the key, so the duplicate runs with the part that it has sent.
    for (status, outcome, executions) in [(201, "replayed 201 done", 1), (503, "forwarded", 2)] {
        let mut proxy = with_rule(any_size(json!({"in_flight": "wait"})));
        let first = proxy.post("k", "first");
        let duplicate = begin_upload(&mut proxy);
        assert_eq!(proxy.outcome(duplicate), "held");
        proxy.respond(first, status, "done");
        proxy.pass(SECOND);
        assert_eq!(
            (&*proxy.outcome(duplicate), proxy.executions.len()),
            (outcome, executions)
        );
        assert!(
            proxy
                .forwarded
                .values()
                .all(|request| request.body == b"first")
        );
    }
}

#[test]
fn a_reply_waits_for_the_end_of_an_upload_but_not_for_a_silent_or_slow_client() {
    struct Upload {
        bytes_per_tenth: usize,
        tenths_until_reply: u32,
    }
    // The body has a million bytes, and the client sends a part every tenth of a second.
    #[rustfmt::skip]
    let uploads = [
        // These two clients are answered when they have sent the whole body.
        Upload { bytes_per_tenth: 100_000, tenths_until_reply: 10 },
        Upload { bytes_per_tenth: 250_000, tenths_until_reply: 4 },
        // A silent client is answered after 1 s, and a slow one after 5 s.
        Upload { bytes_per_tenth: 0, tenths_until_reply: 10 },
        Upload { bytes_per_tenth: 1, tenths_until_reply: 50 },
    ];
    for Upload {
        bytes_per_tenth,
        tenths_until_reply,
    } in uploads
    {
        for (key, outcome) in [("k", "replayed 201 done"), ("", "400 invalid-key")] {
            let mut proxy = with_rule(any_size(json!({})));
            let upload =
                |key| Request::post(key, vec![0; 1_000_000]).with("content-length", "1000000");
            let first = proxy.send(&upload("k"));
            proxy.respond(first, 201, "done");

            // This upload is a retry or has an empty key, so the filter answers it itself.
            let id = proxy.begin(&upload(key));
            for _ in 0..tenths_until_reply {
                assert_eq!(proxy.outcome(id), "held", "{bytes_per_tenth}");
                proxy.request_body(id, vec![0; bytes_per_tenth], false);
                proxy.pass(SECOND / 10);
            }
            assert_eq!(
                (&*proxy.outcome(id), proxy.executions.len()),
                (outcome, 1),
                "{bytes_per_tenth}"
            );
        }
    }
}

#[test]
fn a_client_that_waits_for_100_continue_gets_its_replay_at_once() {
    let mut proxy = with_rule(any_size(json!({})));
    let upload = Request::post("k", vec![0; 100_000]).with("content-length", "100000");
    let first = proxy.send(&upload);
    proxy.respond(first, 201, "done");
    let id = proxy.begin(&upload.with("expect", "100-continue"));
    assert_eq!(
        (&*proxy.outcome(id), proxy.executions.len()),
        ("replayed 201 done", 1)
    );
}

#[test]
fn a_client_that_leaves_in_mid_upload_frees_its_key_only_if_nothing_was_forwarded() {
    // Either the retry runs or the first request did, so the service runs once in both cases.
    for (was_first_forwarded, retry_outcome) in [(false, "forwarded"), (true, "424 failed")] {
        let (mut proxy, mut store) = (
            with_remote_store(any_size(json!({}))),
            ReferenceStore::default(),
        );
        let id = begin_upload(&mut proxy);
        if was_first_forwarded {
            proxy.serve_from(&mut store);
        }

        // The time lets the filter release the claim, or write the failure.
        proxy.disconnect(id);
        proxy.serve_from(&mut store);
        proxy.pass(SECOND);
        proxy.serve_from(&mut store);

        let retry = proxy.claim_from(&mut store, "first");
        assert_eq!(
            (&*proxy.outcome(retry), proxy.executions.len()),
            (retry_outcome, 1)
        );
    }
}

#[test]
fn the_next_pass_of_an_internal_redirect_keeps_the_claim() {
    let (mut proxy, mut store) = (
        with_remote_store(any_size(json!({}))),
        ReferenceStore::default(),
    );
    let first = proxy.claim_from(&mut store, "b");
    // Envoy follows the service's redirect by passing the request through the filter again.
    let next = proxy.redirect(first);
    let second = proxy.send(&next);
    proxy.respond(second, 200, "redirected");
    proxy.serve_from(&mut store);

    let retry = proxy.claim_from(&mut store, "b");
    assert_eq!(proxy.outcome(retry), "replayed 200 redirected");
    assert_eq!(
        (proxy.executions.clone(), proxy.count(Counter::Executed)),
        (vec![first, second], 1)
    );
}

#[test]
fn shadow_mode_lets_an_upload_pass_without_waiting_for_the_store() {
    let mut proxy = with_remote_store(any_size(json!({"mode": "shadow"})));
    let id = begin_upload(&mut proxy);
    assert_eq!(proxy.forwarded[&id].body, b"first");
    // The claim is still unanswered.
    assert!(proxy.next_request().is_some());
}
