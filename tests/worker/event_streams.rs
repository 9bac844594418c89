//! `event_streams`: a stream passes as it is written, and is replayed in one piece.
//!
//! `Scenario::each` gives a simulated worker on the embedded store and one on Redis, whose service
//! has received the request `first`. `assert_retry` sends that again, and checks that it `runs`, is
//! `replayed`, or gets the named refusal. `failed.REASON` is a 424 with that reason in the access
//! log. Here the response is a stream of server-sent events.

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

#[test]
fn the_last_event_waits_for_the_record_and_nothing_after_it_counts() {
    for ending in ["open", "end", "disconnect", "reset"] {
        for mut stream in streams(&until_done(), "identity") {
            let id = stream.first;
            // The last event comes in two pieces, and a comment follows it.
            let (begin, rest) = DONE.split_at(9);
            stream.proxy.response_body(id, begin, MORE_FOLLOWS);
            stream
                .proxy
                .response_body(id, format!("{rest}: bye"), MORE_FOLLOWS);

            // The filter holds back the second piece until the record is stored. Redis confirms that
            // only in `serve`, whereas the embedded store does so at once.
            assert_eq!(seen(&stream).ends_with(begin), stream.is_on_redis);
            stream.serve();
            assert_eq!(seen(&stream), format!("{TEXT}{DONE}: bye"));

            // However the stream ends now, the replay stops at the last event.
            match ending {
                "end" => stream.proxy.response_body(id, "\n\n", LAST_PIECE),
                "disconnect" => stream.proxy.disconnect(id),
                "reset" => {
                    stream
                        .proxy
                        .cut(id, "upstream_reset_after_response_started{remote_reset}", 0)
                }
                _ => {}
            }

            let retry = stream.assert_retry("replayed", ending);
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

#[test]
#[rustfmt::skip]
fn only_a_complete_stream_is_kept_and_none_runs_again() {
    let (any, off) = (json!({"event_streams": {}}), json!({}));
    let mut short = until_done();
    short["max_response_body_bytes"] = json!(TEXT.len() + DONE.len() - 1);

    // A row has the rule, the encoding, the stream's last piece, how it ends, and what the retry
    // gets.
    for (rule, coding, last, ending, expected) in [
        (&until_done(), "identity", "data: {\"error\": 1}\n\n", "end", "response-not-kept"),
        (&until_done(), "identity", "data: say\ndata: [DONE]\n\n", "end", "response-not-kept"),
        (&until_done(), "identity", "data: [DONE]\n", "end", "replayed"),
        (&until_done(), "identity", "data: [DO", "disconnect", "failed.client_gone"),
        (&until_done(), "identity", "data: [DONE]\n", "disconnect", "response-not-kept"),
        // The last event can't be found in a compressed stream.
        (&until_done(), "gzip", DONE, "disconnect", "failed.client_gone"),
        (&until_done(), "identity", "data: [DO", "reset", "failed.truncated"),
        (&until_done(), "gzip", DONE, "end", "response-not-kept"),
        // The limit is one byte too small.
        (&short, "identity", DONE, "open", "response-not-kept"),
        // Without `last_event`, only the end of the response completes a stream.
        (&any, "identity", DONE, "end", "replayed"),
        (&any, "gzip", DONE, "end", "replayed"),
        (&any, "identity", DONE, "open", "in-flight"),
        (&any, "identity", DONE, "disconnect", "response-not-kept"),
        (&any, "identity", DONE, "reset", "failed.truncated"),
        (&off, "identity", DONE, "end", "response-not-kept"),
    ] {
        for mut stream in streams(rule, coding) {
            let id = stream.first;
            stream.proxy.response_body(id, last, ending == "end");
            match ending {
                "disconnect" => stream.proxy.disconnect(id),
                "reset" => {
                    stream
                        .proxy
                        .cut(id, "upstream_reset_after_response_started{remote_reset}", 0)
                }
                _ => {}
            }

            stream.assert_retry(expected, &format!("{rule} {coding} {last:?} {ending}"));
            assert_eq!(seen(&stream), format!("{TEXT}{last}"));
        }
    }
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
