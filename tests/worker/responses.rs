//! What is kept of a response, and when its end reaches the client.
//!
//! The filter captures a copy of a response, and holds back the response's end until its record is
//! written.

use idempotency::metrics::Counter;
use serde_json::json;
use simulation::proxy::{Memory, Proxy, Request};
use simulation::reference::ReferenceStore;

use crate::attacks::{EMBEDDED, REDIS, Target};
use crate::limits::payment;
use crate::{LAST_PIECE, MORE_FOLLOWS, SECOND, configuration, proxy, with_remote_store, with_rule};

/// The default of `max_response_body_bytes`.
const MAX_KEPT_BYTES: usize = 256 << 10;

#[test]
fn a_replay_has_the_lines_that_were_kept_and_no_others() {
    let mut proxy = proxy();
    for (key, lines, body) in [
        (
            "typed",
            &[("content-type", "a/b"), ("x-made", "1"), ("x-made", "2")][..],
            "x",
        ),
        ("untyped", &[("x-made", "1")], "x"),
        ("empty", &[("content-type", "a/b")], ""),
    ] {
        let id = proxy.post(key, "b");
        proxy.respond_with(id, 200, lines, body);

        let retry = proxy.post(key, "b");
        let replayed = &proxy.received[&retry].lines;
        for name in ["content-type", "x-made"] {
            let kept = lines
                .iter()
                .filter(|(found, _)| *found == name)
                .map(|(_, value)| value.as_bytes());
            assert!(replayed.lines(name).eq(kept), "{key}: {name}");
        }
    }
}

#[test]
fn cors_headers_are_replayed_only_to_the_same_origin() {
    let mut proxy = proxy();
    let from = |origin: &str| Request::post("k", "b").with("origin", origin);
    let first = proxy.send(&from("https://a.example"));
    let cors = [
        ("access-control-allow-origin", "https://a.example"),
        ("vary", "origin"),
    ];
    proxy.respond_with(first, 200, &cors, "x");

    for (request, allowed) in [
        (from("https://a.example"), Some("https://a.example")),
        (from("https://b.example"), None),
        (Request::post("k", "b"), None),
    ] {
        let id = proxy.send(&request);
        assert_eq!(proxy.outcome(id), "replayed 200 x");
        assert_eq!(
            proxy.received[&id].line("access-control-allow-origin"),
            allowed
        );
    }
}

#[test]
fn what_was_not_kept_is_a_tombstone_with_status_and_location() {
    let too_long = "x".repeat(MAX_KEPT_BYTES + 1);
    let announced = too_long.len().to_string();
    for (lines, body) in [
        (
            &[("content-length", announced.as_str())][..],
            too_long.as_str(),
        ),
        (&[], &too_long),
        (&[("content-type", "text/event-stream")], "data: 1"),
        (&[("content-type", "Text/Event-Stream")], "data: 1"),
        // The body is shorter than announced, so the filter's copy may be incomplete.
        (&[("content-length", "9")], "short"),
    ] {
        let mut proxy = proxy();
        let id = proxy.post("k", "b");
        proxy.respond_with(id, 201, &[&[("location", "/pay/1")], lines].concat(), body);
        assert_eq!(proxy.received[&id].body, body.as_bytes());

        let retry = proxy.post("k", "b");
        assert_eq!(proxy.outcome(retry), "409 response-not-kept", "{lines:?}");
        let refusal = &proxy.received[&retry];
        assert_eq!(
            (refusal.line("location"), refusal.line("retry-after")),
            (Some("/pay/1"), None),
            "{lines:?}"
        );
        assert_eq!(proxy.count(Counter::Tombstones), 1, "{lines:?}");
    }
}

#[test]
fn a_tombstone_obeys_the_drop_list() {
    let mut proxy =
        with_rule(json!({"drop_response_headers": ["location"], "max_response_body_bytes": 10}));
    let id = proxy.post("k", "b");
    proxy.respond_with(
        id,
        201,
        &[("location", "/secret"), ("content-length", "20")],
        "01234567890123456789",
    );

    let retry = proxy.post("k", "b");
    assert_eq!(proxy.outcome(retry), "409 response-not-kept");
    assert_eq!(proxy.received[&retry].line("location"), None);
}

#[test]
fn the_largest_body_that_is_kept_is_kept_whole() {
    let body = "x".repeat(MAX_KEPT_BYTES);
    let mut proxy = proxy();
    proxy.execute(200, &body);
    assert_eq!(proxy.retry("b"), format!("replayed 200 {body}"));
}

#[test]
fn captures_beyond_the_workers_budget_are_tombstones_and_give_their_bytes_back() {
    let top = json!({"limits": {"captured_bytes": 4096}});
    let mut proxy = Proxy::new(&Memory::default(), &configuration(&top, &json!({})));
    for (key, length, outcome) in [
        ("a", 5000, "409 response-not-kept"),
        ("b", 3000, "replayed 200"),
        // This fits only because the second capture has given its bytes back.
        ("c", 3000, "replayed 200"),
    ] {
        let id = proxy.post(key, "b");
        proxy.respond(id, 200, "x".repeat(length));
        let retry = proxy.post(key, "b");
        assert!(proxy.outcome(retry).starts_with(outcome), "{key}");
    }
}

#[test]
fn the_frame_that_completes_the_length_waits_for_the_end() {
    let mut proxy = proxy();
    let id = proxy.post("k", "b");
    proxy.response_head(id, 200, &[("content-length", "4")], MORE_FOLLOWS);
    proxy.response_body(id, "wh", MORE_FOLLOWS);
    proxy.response_body(id, "ol", MORE_FOLLOWS);
    // The piece that completes `content-length` is held back, or the client would be done before
    // the record.
    assert_eq!(proxy.received[&id].body, b"wh");

    proxy.response_body(id, "", LAST_PIECE);
    assert_eq!(
        (proxy.outcome(id).as_str(), proxy.retry("b").as_str()),
        ("200 whol", "replayed 200 whol")
    );
}

/// The largest piece of a body that the filter holds back until the record is written.
const MAX_HELD_BYTES: usize = 16 * 1024;

/// A response whose whole body comes in one piece, under a rule with this `commit`.
#[derive(Debug, Clone, Copy)]
struct Piece {
    commit: &'static str,
    length: usize,
    /// If not, an empty piece follows and ends the response.
    is_last_piece: bool,
    has_content_length: bool,
}

/// Asserts that the client gets the whole body, and a large one before the store has answered. A
/// retry gets it too, if the rule keeps that much.
fn assert_piece_is_delivered(case: Piece) {
    const KEPT_BYTES: usize = 100_000;

    let body = "x".repeat(case.length);
    let rule = json!({"commit": case.commit, "max_response_body_bytes": KEPT_BYTES});
    let (mut proxy, mut store) = (with_remote_store(rule), ReferenceStore::default());
    let id = proxy.claim_from(&mut store, "b");

    let announced = case.length.to_string();
    let header = case
        .has_content_length
        .then_some(("content-length", announced.as_str()));
    proxy.response_head(id, 201, header.as_slice(), MORE_FOLLOWS);
    proxy.response_body(id, &body, case.is_last_piece);
    if case.length > MAX_HELD_BYTES {
        assert!(proxy.received[&id].body == body.as_bytes(), "{case:?}");
    }

    if !case.is_last_piece {
        proxy.response_body(id, "", LAST_PIECE);
    }
    proxy.answer_from(&mut store);
    let response = &proxy.received[&id];
    assert!(
        response.is_whole && response.body == body.as_bytes(),
        "{case:?}"
    );

    let retry = proxy.claim_from(&mut store, "b");
    let expected = if case.length <= KEPT_BYTES {
        format!("replayed 201 {body}")
    } else {
        "409 response-not-kept".to_owned()
    };
    assert!(proxy.outcome(retry) == expected, "{case:?}");
    assert_eq!(proxy.executions.len(), 1, "{case:?}");
    assert_eq!(
        proxy.worker.exchanges(),
        0,
        "a request is still open: {case:?}"
    );
}

/// Envoy resets a response that overflows its buffer, after the service has run.
#[test]
fn a_piece_that_may_not_fit_envoys_buffer_is_never_held() {
    for commit in ["before_response_end", "after_response"] {
        // The last two lengths are above 64 KiB, and above what the rule keeps.
        for length in [1, MAX_HELD_BYTES, MAX_HELD_BYTES + 1, 66_000, 1 << 20] {
            for is_last_piece in [false, true] {
                for has_content_length in [false, true] {
                    assert_piece_is_delivered(Piece {
                        commit,
                        length,
                        is_last_piece,
                        has_content_length,
                    });
                }
            }
        }
    }
}

/// A large response from another filter of Envoy also reaches the client before the store answers.
#[test]
fn a_large_reply_in_the_upstreams_place_is_not_held_either() {
    let (mut proxy, mut store) = (with_remote_store(json!({})), ReferenceStore::default());
    let id = proxy.claim_from(&mut store, "b");
    // Envoy's authorization filter refuses the request, so the claim is released.
    proxy.respond_locally(id, ("ext_authz_denied", None), 403, "x".repeat(66_000));
    assert_eq!(proxy.received[&id].body.len(), 66_000);

    proxy.answer_from(&mut store);
    assert_eq!(
        (
            proxy.received[&id].is_whole,
            proxy.worker.exchanges(),
            store.0.len()
        ),
        (true, 0, 0)
    );
}

#[test]
fn a_last_frame_whose_end_does_not_come_is_let_go_and_kept() {
    let mut proxy = proxy();
    let id = proxy.post("k", "b");
    proxy.response_head(id, 200, &[("content-length", "4")], MORE_FOLLOWS);
    proxy.response_body(id, "whol", MORE_FOLLOWS);

    // The filter holds the last piece for at most a second.
    proxy.pass(SECOND * 2);
    assert_eq!(proxy.received[&id].body, b"whol");
    proxy.disconnect(id);
    assert_eq!(proxy.retry("b"), "replayed 200 whol");
}

/// Trailers that Envoy adds itself, whose names begin with `x-envoy-`, are not stored.
#[test]
fn trailers_after_the_announced_length_are_kept_unless_they_are_envoys_remarks() {
    for (wait, name, kept) in [
        (0, "x-sum", Some("1")),
        // After 2 s the filter has stopped holding the last piece of the body.
        (2, "x-sum", Some("1")),
        (0, "x-envoy-decompressor-gzip-compressed-bytes", None),
    ] {
        let mut proxy = proxy();
        let id = proxy.post("k", "b");
        proxy.response_head(id, 200, &[("content-length", "4")], MORE_FOLLOWS);
        proxy.response_body(id, "whol", MORE_FOLLOWS);
        proxy.pass(SECOND * wait);
        proxy.response_trailers(id, &[(name, "1")]);

        let retry = proxy.post("k", "b");
        assert_eq!(
            [id, retry].map(|id| proxy.outcome(id)),
            ["200 whol", "replayed 200 whol"],
            "{wait} {name}"
        );
        assert_eq!(
            (proxy.received[&retry].trailer(name), proxy.executions.len()),
            (kept, 1),
            "{wait} {name}"
        );
    }
}

/// The client can disconnect while the response's end waits for the record.
#[test]
fn what_the_client_does_after_the_responses_end_changes_nothing() {
    let (mut proxy, mut store) = (with_remote_store(json!({})), ReferenceStore::default());
    let id = proxy.claim_from(&mut store, "b");
    proxy.respond(id, 200, "whole");
    proxy.disconnect(id);
    proxy.answer_from(&mut store);
    let retry = proxy.claim_from(&mut store, "b");
    assert_eq!(
        (proxy.outcome(retry).as_str(), proxy.executions.len()),
        ("replayed 200 whole", 1)
    );
}

#[test]
fn after_response_never_holds_a_response() {
    let mut proxy = with_remote_store(json!({"commit": "after_response"}));
    let id = proxy.post("k", "b");
    proxy.answer_from(&mut ReferenceStore::default());
    proxy.response_head(id, 200, &[("content-length", "1")], MORE_FOLLOWS);
    proxy.response_body(id, "x", MORE_FOLLOWS);
    assert_eq!(proxy.received[&id].body, b"x");
    proxy.response_body(id, "", LAST_PIECE);
    // The response is over although the store has not answered its write.
    assert!(
        !proxy.is_open(id),
        "the response must not wait for the store"
    );
}

/// Headers such as a nonce, a cookie or a date are valid only in the first response.
#[test]
fn a_replay_has_no_line_that_belongs_to_the_first_exchange() {
    let own = [
        ("authentication-info", "nextnonce=\"n1\""),
        ("authentication-control", "Basic realm=\"a\""),
        ("proxy-authentication-info", "nextnonce=\"n1\""),
        ("replay-nonce", "n1"),
        ("dpop-nonce", "n1"),
        ("server-timing", "db;dur=53"),
        ("via", "1.1 a"),
        ("warning", "110 - \"Response is Stale\""),
        ("date", "Mon, 01 Jan 2001 00:00:00 GMT"),
        ("age", "17"),
        ("server", "first"),
        ("x-request-id", "first"),
        (
            "traceparent",
            "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
        ),
        ("x-envoy-upstream-service-time", "4711"),
        ("set-cookie", "session=first"),
        ("www-authenticate", "Basic realm=first"),
        ("proxy-status", "first"),
        ("alt-svc", "h3=\":443\""),
        ("retry-after", "17"),
        ("ratelimit-remaining", "1"),
        ("x-ratelimit-remaining", "1"),
        ("keep-alive", "timeout=5"),
        ("connection", "x-hop"),
        ("x-hop", "first"),
    ];

    let mut proxy = proxy();
    let id = proxy.post("k", "b");
    proxy.respond_with(id, 201, &[&[("x-made", "1")], &own[..]].concat(), "x");

    let retry = proxy.post("k", "b");
    assert_eq!(
        (proxy.outcome(retry).as_str(), proxy.executions.len()),
        ("replayed 201 x", 1)
    );
    assert_eq!(proxy.received[&retry].line("x-made"), Some("1"));
    for (name, _) in own {
        assert!(
            proxy.received[&id].line(name).is_some() && proxy.received[&retry].line(name).is_none(),
            "{name}"
        );
    }
}

#[test]
fn a_rule_keeps_and_drops_lines_and_names_the_mark_of_a_replay() {
    let mut proxy = with_rule(json!({
        "keep_response_headers": ["Set-Cookie"], "drop_response_headers": ["X-Made"], "replay_header": "X-Again",
    }));
    let id = proxy.post("k", "b");
    let lines = [
        ("set-cookie", "a=1"),
        ("set-cookie", "b=2"),
        ("x-made", "1"),
        ("idempotent-replayed", "maybe"),
    ];
    proxy.respond_with(id, 201, &lines, "x");

    let retry = proxy.post("k", "b");
    let replayed = &proxy.received[&retry];
    assert_eq!(
        replayed.lines.lines("set-cookie").collect::<Vec<_>>(),
        [b"a=1", b"b=2"]
    );
    assert_eq!(
        (replayed.line("x-made"), replayed.line("x-again")),
        (None, Some("true"))
    );
    // With a custom replay header, this is an ordinary upstream header.
    assert_eq!(replayed.line("idempotent-replayed"), Some("maybe"));
}

/// The mark is set when a replay is sent, and never kept.
#[test]
fn a_service_that_marks_its_response_as_a_replay_is_not_believed() {
    let mut proxy = proxy();
    let id = proxy.post("k", "b");
    proxy.respond_with(id, 201, &[("idempotent-replayed", "maybe")], "x");
    assert_eq!(
        proxy.received[&id].line("idempotent-replayed"),
        Some("maybe")
    );

    let retry = proxy.post("k", "b");
    let marks: Vec<_> = proxy.received[&retry]
        .lines
        .lines("idempotent-replayed")
        .collect();
    assert_eq!(marks, [b"true"]);
}

/// The store has not answered yet, so the worker holds every response that it keeps.
#[test]
fn responses_count_towards_the_budget_until_the_store_has_them() {
    const BYTES: usize = 100_000;
    const ROOM_FOR_HEADERS: usize = 10_000;
    for head in [&[("content-length", "100000")][..], &[]] {
        let mut target = Target::new(
            REDIS,
            json!({"captured_bytes": 10 * BYTES + ROOM_FOR_HEADERS}),
            json!({}),
        );

        // Fifty responses arrive before `settle` lets the store answer, and the budget has room for
        // ten.
        let streams: Vec<_> = (0..50)
            .map(|number| target.send(&payment(number)).0)
            .collect();
        for id in streams {
            target.proxy.respond_with(id, 201, head, vec![b'x'; BYTES]);
        }
        target.settle();

        let kept = (0..50)
            .filter(|number| target.is_replayed(&payment(*number)))
            .count();
        assert_eq!((kept, target.proxy.executions.len()), (10, 50), "{head:?}");
        assert!(
            target.pay(&payment(50), BYTES) && target.is_replayed(&payment(50)),
            "a further response is kept, because the written ones no longer count"
        );
    }
}

#[test]
fn a_capture_counts_with_its_announced_length_from_the_start() {
    let mut target = Target::new(EMBEDDED, json!({"captured_bytes": 150_000}), json!({}));
    let streams = [0, 1].map(|number| target.send(&payment(number)).0);

    // Both responses announce 100,000 bytes, and the budget has room for only the first.
    for id in streams {
        target
            .proxy
            .response_head(id, 201, &[("content-length", "100000")], MORE_FOLLOWS);
    }
    for id in streams {
        target
            .proxy
            .response_body(id, vec![b'x'; 100_000], LAST_PIECE);
    }

    assert_eq!(
        [0, 1].map(|number| target.is_replayed(&payment(number))),
        [true, false]
    );
    assert_eq!(target.proxy.executions.len(), 2);
}
