//! Which gRPC calls are unary, and so are claimed. A unary call has one message and then ends. A
//! message is framed by five bytes: a flag and its length.
//!
//! A refusal such as `14 in-flight` has gRPC's status (3 invalid argument, 8 exhausted, 12
//! unimplemented, 14 unavailable) and the kind of refusal.

use idempotency::metrics::Counter;
use idempotency::worker::body_reader::STATE;
use idempotency::worker::host::StreamId;
use serde_json::{Value, json};
use simulation::proxy::{Memory, Proxy, Request, grpc_frame};

use crate::{LAST_PIECE, MORE_FOLLOWS, SECOND, configuration};

/// Returns two workers that protect gRPC calls under `rule`: one reads bodies itself, and the other
/// uses the body reader.
pub(super) fn proxies(mut rule: Value) -> [Proxy; 2] {
    rule["grpc"] = json!("protect");
    [json!({}), json!({"body_from": "reader"})]
        .map(|top| Proxy::new(&Memory::default(), &configuration(&top, &rule)))
}

/// Like [`proxies`], for each kind of rule that reads or executes a call in its own way.
fn all_kinds() -> impl Iterator<Item = Proxy> {
    let rules = [
        json!({}),
        json!({"fingerprint": {"body": {"as": "value"}}}),
        json!({"execution": "detached_direct", "execute_timeout": "60s"}),
    ];
    rules.into_iter().flat_map(proxies)
}

/// Counts the calls that reached the service, inline or detached.
pub(super) fn executions(proxy: &mut Proxy) -> usize {
    proxy.executions.len() + proxy.host().callouts.len()
}

/// Returns the body of the first call that reached the service, detached or inline.
fn body_at_service(proxy: &mut Proxy) -> Vec<u8> {
    if let Some(callout) = proxy.host().callouts.first() {
        return callout.body.clone();
    }
    proxy.forwarded[&proxy.executions[0]].body.clone()
}

/// Sends the head and these parts of a body, without its end.
fn open<'a>(
    proxy: &mut Proxy,
    request: &Request,
    parts: impl IntoIterator<Item = &'a [u8]>,
) -> StreamId {
    let id = proxy.begin(request);
    parts
        .into_iter()
        .for_each(|part| proxy.request_body(id, part, MORE_FOLLOWS));
    id
}

/// A call with the key `k`, whose body [`open`] sends separately.
fn call() -> Request {
    Request::grpc("k", "")
}

/// The gRPC status and the kind of a refusal, or `held` or `forwarded`.
pub(super) fn verdict(proxy: &Proxy, id: StreamId) -> String {
    let Some(response) = proxy.received.get(&id) else {
        return proxy.outcome(id);
    };
    format!(
        "{} {}",
        response.grpc_status().unwrap(),
        response.line("x-idempotency-refusal").unwrap()
    )
}

/// Asserts that the call is refused as a stream, with a message that names `cause`.
#[track_caller]
fn assert_not_unary(proxy: &Proxy, id: StreamId, cause: &str) {
    assert_eq!(verdict(proxy, id), "12 grpc-not-protected");
    let message = proxy.received[&id].line("grpc-message").unwrap();
    assert!(message.contains(cause), "{message}");
}

#[test]
fn a_unary_call_runs_once_however_its_body_is_cut_and_ended() {
    let body = grpc_frame("\x0a\x03pay");
    for mut proxy in all_kinds() {
        for size in 1..=body.len() {
            let pieces: Vec<_> = body.chunks(size).collect();
            let (last, before_last) = pieces.split_last().unwrap();

            // The same call is sent three times. It ends with its last piece, with an empty piece,
            // or with trailers.
            let ends_with_data = open(&mut proxy, &call(), before_last.iter().copied());
            proxy.request_body(ends_with_data, last, LAST_PIECE);
            let ends_empty = open(&mut proxy, &call(), body.chunks(size));
            let ends_with_trailers = open(&mut proxy, &call(), body.chunks(size));
            proxy.request_body(ends_empty, "", LAST_PIECE);
            proxy.request_trailers(ends_with_trailers, &[("checksum", "1")]);

            // The first call of the first round runs. All later ones are its duplicates.
            if size > 1 {
                assert_eq!(verdict(&proxy, ends_with_data), "14 in-flight");
            }
            assert_eq!(verdict(&proxy, ends_empty), "14 in-flight");
            assert_eq!(verdict(&proxy, ends_with_trailers), "14 in-flight");
        }

        assert_eq!(executions(&mut proxy), 1);
        assert_eq!(body_at_service(&mut proxy), body);
    }
}

#[test]
fn the_first_byte_of_a_second_message_is_refused_before_any_claim() {
    let (one, two) = (grpc_frame("a"), [grpc_frame("a"), grpc_frame("b")].concat());
    for mut proxy in all_kinds() {
        // The first message and one more byte arrive, in pieces of each size.
        for size in 1..=one.len() + 1 {
            let id = open(&mut proxy, &call(), two[..=one.len()].chunks(size));
            assert_not_unary(&proxy, id, "second message");
        }

        let finished = proxy.begin(&call());
        proxy.request_body(finished, &two, LAST_PIECE);
        assert_not_unary(&proxy, finished, "second message");
        assert_eq!(executions(&mut proxy), 0);

        // The first message has six bytes, so there were seven piece sizes, plus the finished call.
        assert_eq!(proxy.count(Counter::RejectedGrpc), 8);
        proxy.send(&Request::grpc("k", "c"));
        assert_eq!(executions(&mut proxy), 1, "the key is still free");
    }
}

#[test]
fn a_call_may_stay_open_for_a_second_after_its_whole_message() {
    let body = grpc_frame("slow");
    for mut proxy in all_kinds() {
        // The message lacks its last two bytes, so these three seconds don't count.
        let (start, last_two) = body.split_at(body.len() - 2);
        let id = open(&mut proxy, &call(), start.chunks(3));
        proxy.pass(3 * SECOND);

        // Now it is whole. An empty piece after 0.9 s doesn't restart the second.
        proxy.request_body(id, last_two, MORE_FOLLOWS);
        proxy.pass(SECOND * 9 / 10);
        proxy.request_body(id, "", MORE_FOLLOWS);
        assert_eq!(verdict(&proxy, id), "held");
        proxy.pass(SECOND / 5);
        assert_not_unary(&proxy, id, "stayed open");
        assert_eq!(executions(&mut proxy), 0);
    }
}

#[test]
fn body_timeout_applies_until_the_message_is_whole() {
    let body = grpc_frame("a");
    for mut proxy in proxies(json!({"body_timeout": "2s", "grpc_end_timeout": "5s"})) {
        // The calls have sent nothing, only the frame's five bytes, and the whole message.
        let [silent, cut, whole] =
            [0, 5, 6].map(|size| open(&mut proxy, &call(), body[..size].chunks(6)));
        proxy.pass(3 * SECOND);
        assert_eq!(
            [silent, cut].map(|id| verdict(&proxy, id)),
            ["14 body-timeout"; 2]
        );
        proxy.request_body(whole, "", LAST_PIECE);
        assert_eq!(proxy.executions, [whole]);
    }
}

/// Begins `request`, and counts the words of the instruction that the filter leaves for the body
/// reader in the attribute `STATE`.
fn words_for_the_reader(proxy: &mut Proxy, request: &Request) -> usize {
    let id = proxy.begin(request);
    let instruction = idempotency::worker::host::Host::attribute(proxy.host(), id, &[STATE])
        .unwrap()
        .unwrap();
    instruction.split(|byte| *byte == b' ').count()
}

/// The usual instruction has six words. A seventh asks the reader to report the start of the body.
#[test]
fn a_reader_is_asked_for_the_start_of_calls_only() {
    let [_, mut with_reader] = proxies(json!({}));
    assert_eq!(words_for_the_reader(&mut with_reader, &call()), 7);
    assert_eq!(
        words_for_the_reader(&mut with_reader, &Request::post("k", "")),
        6
    );
}

#[test]
fn a_body_that_is_not_one_whole_message_is_refused() {
    for mut proxy in all_kinds() {
        for (body, expected) in [
            (&b""[..], "12 grpc-not-protected"),
            // The five bytes in front of the message are incomplete.
            (b"\0\0\0", "3 invalid-request"),
            // Two bytes are announced, and one follows.
            (b"\0\0\0\0\x02a", "3 invalid-request"),
            // The flag 2 doesn't exist.
            (b"\x02\0\0\0\x01a", "3 invalid-request"),
            (b"{\"id\": 1}", "3 invalid-request"),
            // The announced length is 4 GiB.
            (b"\0\xff\xff\xff\xffa", "8 payload-too-large"),
        ] {
            let whole = proxy.begin(&call());
            proxy.request_body(whole, body, LAST_PIECE);
            let in_parts = open(&mut proxy, &call(), body.chunks(2));
            proxy.request_trailers(in_parts, &[("checksum", "1")]);
            assert_eq!(
                [whole, in_parts].map(|id| verdict(&proxy, id)),
                [expected; 2],
                "{body:?}"
            );
        }

        let head_only =
            proxy.send(&Request::post("k", "").with("content-type", "application/grpc"));
        assert_not_unary(&proxy, head_only, "no message");
        assert_eq!(executions(&mut proxy), 0);
    }
}

#[test]
fn an_announced_length_over_the_limit_is_refused_at_once() {
    for mut proxy in proxies(json!({"max_request_body_bytes": 1024})) {
        // Only the five bytes of the prefix are sent. With them, a message of 1,019 bytes just
        // fits.
        let ids =
            [1019, 1020].map(|size| open(&mut proxy, &call(), [&grpc_frame(vec![0; size])[..5]]));
        assert_eq!(
            ids.map(|id| verdict(&proxy, id)),
            ["held", "8 payload-too-large"]
        );
        assert_eq!(executions(&mut proxy), 0);
    }
}

#[test]
fn a_stream_without_a_key_passes_untouched_if_the_rule_says_so() {
    let from = json!([{"header": "idempotency-key"}, {"body": "/id"}]);
    let rules = [
        json!({"missing_key": "pass"}),
        json!({"missing_key": "pass", "key": {"from": from}}),
    ];
    for mut proxy in rules.into_iter().flat_map(proxies) {
        // Two messages make a stream.
        let message = grpc_frame("a");
        let id = open(
            &mut proxy,
            &call().without("idempotency-key"),
            [&message[..]; 2],
        );
        proxy.pass(60 * SECOND);
        assert_eq!(
            (verdict(&proxy, id), &proxy.forwarded[&id].body),
            ("forwarded".into(), &message.repeat(2))
        );

        // The same stream with a key is refused.
        let with_key = open(&mut proxy, &call(), [&message[..]; 2]);
        assert_not_unary(&proxy, with_key, "second message");
        assert_eq!(proxy.executions, [id]);
    }
}

#[test]
fn grpc_web_is_refused_unless_envoy_has_converted_it() {
    let [mut proxy, _] = proxies(json!({}));
    for kind in [
        "application/grpc-web",
        "application/grpc-web+proto",
        "Application/GRPC-Web-Text",
    ] {
        let id = proxy.send(&call().with("content-type", kind));
        assert_not_unary(&proxy, id, "grpc_web filter");
    }
    let converted = proxy.send(&call().through_grpc_web());
    assert_eq!(proxy.executions, [converted]);
}

#[test]
fn a_client_cannot_make_envoy_retry_its_call() {
    let [mut proxy, _] = proxies(json!({}));
    let id = proxy.send(
        &call()
            .with("x-envoy-retry-grpc-on", "unavailable")
            .with("grpc-timeout", "1S"),
    );
    let lines =
        ["x-envoy-retry-grpc-on", "grpc-timeout"].map(|name| proxy.forwarded[&id].line(name));
    assert_eq!(lines, [None, Some("1S")]);
}

#[test]
fn shadow_mode_counts_the_calls_that_would_be_refused_and_passes_them() {
    let message = grpc_frame("a");
    for mut proxy in proxies(json!({"mode": "shadow"})) {
        // A second message would be refused.
        open(&mut proxy, &call(), [&message[..]; 2]);
        assert_eq!(proxy.count(Counter::ShadowRejected), 1);

        // So would a call that stays open after its message.
        open(&mut proxy, &call(), [&message[..]]);
        proxy.pass(2 * SECOND);
        assert_eq!(proxy.count(Counter::ShadowRejected), 2);

        // So would a call that ends after three bytes.
        let cut_off = open(&mut proxy, &call(), message[..3].chunks(2));
        proxy.request_body(cut_off, "", LAST_PIECE);

        // Of two whole calls, the first would run and the second would be refused as in flight.
        for _ in 0..2 {
            let whole = open(&mut proxy, &call(), message.chunks(2));
            proxy.request_body(whole, "", LAST_PIECE);
        }
        assert_eq!(proxy.count(Counter::ShadowRejected), 3);
        assert_eq!(proxy.count(Counter::ShadowExecuted), 1);
        assert_eq!(proxy.count(Counter::ShadowConflicts), 1);

        // All five went to the service, and the filter answered none.
        assert_eq!((proxy.executions.len(), proxy.received.len()), (5, 0));
    }
}
