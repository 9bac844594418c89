//! `event_streams`: a stream of server-sent events passes as it is written, and is replayed in one
//! piece.

use idempotency::metrics::Counter;
use serde_json::{Value, json};
use simulation::proxy::Request;

use crate::both_stores::Scenario;
use crate::{LAST_PIECE, MORE_FOLLOWS};

const TEXT: &str = "data: one\n\ndata: two\n\n";
const DONE: &str = "data: [DONE]\n\n";

/// A rule under which a stream is complete at the event [`DONE`].
fn until_done() -> Value {
    json!({"event_streams": {"last_event": "data: [DONE]"}})
}

/// Begins a stream on each store with [`TEXT`], which the client gets at once. `coding` is its
/// `content-encoding`.
fn streams(rule: &Value, coding: &str) -> [Scenario; 2] {
    Scenario::each(rule, &Request::post("k", "b")).map(|mut stream| {
        let lines = [
            ("content-type", "text/event-stream; charset=utf-8"),
            ("content-encoding", coding),
        ];
        stream
            .proxy
            .response_head(stream.first, 200, &lines, MORE_FOLLOWS);
        stream.proxy.response_body(stream.first, TEXT, MORE_FOLLOWS);
        assert_eq!(seen(&stream), TEXT);
        stream
    })
}

/// Returns what the first client has received so far.
fn seen(stream: &Scenario) -> &str {
    std::str::from_utf8(&stream.proxy.received[&stream.first].body).unwrap()
}

/// What happens to a stream after the last piece that a test sends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ending {
    StaysOpen,
    ServiceEnds,
    ClientLeaves,
    ServiceResets,
}
use Ending::{ClientLeaves, ServiceEnds, ServiceResets, StaysOpen};

/// The service resets the stream in the middle of its response.
fn reset(stream: &mut Scenario) {
    let details = "upstream_reset_after_response_started{remote_reset}";
    stream.proxy.cut(stream.first, details, 0);
}

#[test]
fn the_last_event_waits_for_the_record_and_nothing_after_it_counts() {
    for ending in [StaysOpen, ServiceEnds, ClientLeaves, ServiceResets] {
        for mut stream in streams(&until_done(), "identity") {
            let id = stream.first;
            // The last event comes in two pieces, and a comment follows it.
            let (begin, rest) = DONE.split_at("data: [DO".len());
            stream.proxy.response_body(id, begin, MORE_FOLLOWS);
            stream
                .proxy
                .response_body(id, format!("{rest}: bye"), MORE_FOLLOWS);

            // The filter holds back the second piece until the record is stored. Redis confirms
            // that only in `serve`, whereas the embedded store does so at once.
            assert_eq!(seen(&stream).ends_with(begin), stream.is_on_redis);
            stream.serve();
            assert_eq!(seen(&stream), format!("{TEXT}{DONE}: bye"));

            // However the stream ends now, the replay stops at the last event.
            match ending {
                ServiceEnds => stream.proxy.response_body(id, "\n\n", LAST_PIECE),
                ClientLeaves => stream.proxy.disconnect(id),
                ServiceResets => reset(&mut stream),
                StaysOpen => {}
            }

            let retry = stream.assert_retry("replayed", &format!("{ending:?}"));
            assert_eq!(
                stream.proxy.received[&retry].body,
                format!("{TEXT}{DONE}").as_bytes()
            );
        }
    }
}

#[test]
fn a_last_frame_that_is_too_large_to_hold_passes_and_is_kept() {
    // The filter holds back at most 16 KiB.
    let frame = format!("data: {}\n\n{DONE}", "a".repeat(20_000));
    for mut stream in streams(&until_done(), "identity") {
        stream
            .proxy
            .response_body(stream.first, &frame, MORE_FOLLOWS);
        assert!(seen(&stream).ends_with(DONE));
        stream.proxy.disconnect(stream.first);
        stream.assert_retry("replayed", "");
    }
}

/// How a stream that began with [`TEXT`] goes on, and what its retry is expected to get.
struct Case {
    last_piece: &'static str,
    ending: Ending,
    retry: &'static str,
}

/// Plays the case on each store, and asserts that the first client got all that was sent.
fn assert_case(rule: &Value, coding: &str, case: Case) {
    let Case {
        last_piece,
        ending,
        retry,
    } = case;
    for mut stream in streams(rule, coding) {
        let id = stream.first;
        stream
            .proxy
            .response_body(id, last_piece, ending == ServiceEnds);
        match ending {
            ClientLeaves => stream.proxy.disconnect(id),
            ServiceResets => reset(&mut stream),
            StaysOpen | ServiceEnds => {}
        }

        stream.assert_retry(retry, &format!("{rule} {coding} {last_piece:?} {ending:?}"));
        assert_eq!(seen(&stream), format!("{TEXT}{last_piece}"));
    }
}

#[test]
#[rustfmt::skip]
fn only_a_complete_stream_is_kept_and_none_runs_again() {
    for case in [
        // The stream ends with another event. The second one only contains the line of `DONE`.
        Case { last_piece: "data: {\"error\": 1}\n\n", ending: ServiceEnds, retry: "response-not-kept" },
        Case { last_piece: "data: say\ndata: [DONE]\n\n", ending: ServiceEnds, retry: "response-not-kept" },
        // The last event lacks its closing empty line, which only the response's end can replace.
        Case { last_piece: "data: [DONE]\n", ending: ServiceEnds, retry: "replayed" },
        Case { last_piece: "data: [DONE]\n", ending: ClientLeaves, retry: "response-not-kept" },
        // The stream breaks in the middle of the last event.
        Case { last_piece: "data: [DO", ending: ClientLeaves, retry: "failed.client_gone" },
        Case { last_piece: "data: [DO", ending: ServiceResets, retry: "failed.truncated" },
    ] {
        assert_case(&until_done(), "identity", case);
    }
}

#[test]
#[rustfmt::skip]
fn the_last_event_is_not_found_in_a_compressed_stream() {
    for case in [
        Case { last_piece: DONE, ending: ClientLeaves, retry: "failed.client_gone" },
        Case { last_piece: DONE, ending: ServiceEnds, retry: "response-not-kept" },
    ] {
        assert_case(&until_done(), "gzip", case);
    }
}

#[test]
fn a_stream_one_byte_over_the_limit_is_not_kept() {
    let mut rule = until_done();
    rule["max_response_body_bytes"] = json!(TEXT.len() + DONE.len() - 1);
    let case = Case {
        last_piece: DONE,
        ending: StaysOpen,
        retry: "response-not-kept",
    };
    assert_case(&rule, "identity", case);
}

#[test]
#[rustfmt::skip]
fn without_last_event_only_the_end_of_the_response_completes_a_stream() {
    for (coding, case) in [
        ("identity", Case { last_piece: DONE, ending: ServiceEnds, retry: "replayed" }),
        ("gzip", Case { last_piece: DONE, ending: ServiceEnds, retry: "replayed" }),
        ("identity", Case { last_piece: DONE, ending: StaysOpen, retry: "in-flight" }),
        ("identity", Case { last_piece: DONE, ending: ClientLeaves, retry: "response-not-kept" }),
        ("identity", Case { last_piece: DONE, ending: ServiceResets, retry: "failed.truncated" }),
    ] {
        assert_case(&json!({"event_streams": {}}), coding, case);
    }
}

#[test]
fn a_rule_without_event_streams_keeps_no_stream() {
    let case = Case {
        last_piece: DONE,
        ending: ServiceEnds,
        retry: "response-not-kept",
    };
    assert_case(&json!({}), "identity", case);
}

#[test]
fn a_stream_whose_client_leaves_before_the_last_event_follows_on_unknown() {
    for (on_unknown, expected) in [("retain", "failed.client_gone"), ("release", "runs")] {
        let mut rule = until_done();
        rule["on_unknown"] = json!(on_unknown);
        for mut stream in streams(&rule, "identity") {
            stream.proxy.disconnect(stream.first);
            stream.assert_retry(expected, on_unknown);
        }
    }
}

#[test]
fn another_response_needs_no_last_event() {
    for mut exchange in Scenario::each(&until_done(), &Request::post("k", "b")) {
        exchange.proxy.respond_with(
            exchange.first,
            200,
            &[("content-type", "application/json")],
            "{}",
        );
        exchange.assert_retry("replayed", "");
    }
}

#[test]
fn shadow_mode_holds_nothing_and_counts_the_replay() {
    let mut rule = until_done();
    rule["mode"] = json!("shadow");
    for (last, counter) in [
        // The client leaves after the last event, so the retry would be replayed.
        (DONE, Counter::ShadowReplayed),
        // It leaves without having seen that event, so the retry would get 424.
        (TEXT, Counter::ShadowFailedReplies),
    ] {
        for mut stream in streams(&rule, "identity") {
            stream.proxy.response_body(stream.first, last, MORE_FOLLOWS);
            assert_eq!(seen(&stream), format!("{TEXT}{last}"));
            stream.proxy.disconnect(stream.first);
            stream.assert_retry("runs", last);
            assert_eq!(stream.proxy.count(counter), 1, "{last}");
        }
    }
}
