//! What the status of a gRPC response means for the claim.
//!
//! By default, 12 (unimplemented) and 16 (unauthenticated) release the key. 0 (OK) and errors such
//! as 5 (not found) are replayed. 1 (cancelled) and 4 (deadline exceeded) leave the outcome
//! unknown. 8 (exhausted), 13 (internal) and 14 (unavailable) are failures.

use idempotency::metrics::Counter;
use serde_json::{Value, json};
use simulation::proxy::{Request, grpc_frame};

use crate::both_stores::Scenario;
use crate::{LAST_PIECE, MORE_FOLLOWS};

type Lines<'a> = [(&'a str, &'a str)];

const GRPC: (&str, &str) = ("content-type", "application/grpc");
/// The *router's mark*: Envoy's router appends this header to each response that it has received
/// from a service.
const ROUTERS_MARK: (&str, &str) = ("x-envoy-upstream-service-time", "3");
const HEAD: [(&str, &str); 2] = [GRPC, ROUTERS_MARK];
/// The length of `grpc_frame("paid")`.
const FRAME_BYTES: usize = 9;
const CONTROL: &str = "x-idempotency-control";
/// With this header, a server asks for a retry after so many milliseconds.
const PUSHBACK: &str = "grpc-retry-pushback-ms";
const ENVOY: (&str, &str) = ("server", "envoy");
const RESET: &str = "upstream connect error or disconnect/reset before headers. reset reason:";

/// Whether the status is in the only head, or in trailers with or without a message before them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Form {
    TrailersOnly,
    WithoutMessage,
    WithMessage,
}
use Form::{TrailersOnly, WithMessage, WithoutMessage};

/// Starts a call on the embedded store and one on Redis, under `rule`.
fn calls(mut rule: Value) -> [Scenario; 2] {
    rule["grpc"] = json!("protect");
    Scenario::each(&rule, &Request::grpc("k", "pay"))
}

/// The service answers the first call in this form.
fn respond(call: &mut Scenario, form: Form, trailers: &Lines<'_>) {
    if form == TrailersOnly {
        // The router appends its mark.
        return call
            .proxy
            .response_head(call.first, 200, &[trailers, &HEAD].concat(), LAST_PIECE);
    }

    call.proxy
        .response_head(call.first, 200, &HEAD, MORE_FOLLOWS);
    if form == WithMessage {
        call.proxy
            .response_body(call.first, grpc_frame("paid"), MORE_FOLLOWS);
    }
    call.proxy.response_trailers(call.first, trailers);
}

/// Answers a call with `trailers` on each store, and asserts what its retry gets.
#[track_caller]
fn check(rule: &Value, form: Form, trailers: &Lines<'_>, expected: &str) {
    for mut call in calls(rule.clone()) {
        respond(&mut call, form, trailers);
        call.assert_retry(expected, &format!("{rule} {form:?} {trailers:?}"));
    }
}

/// grpcio, gRPC for Python, answers 8 when it is overloaded. `docs/guides/grpc.md` shows a
/// setting under which that status releases the key, and this test reads the setting from there.
#[test]
fn a_call_that_grpcio_sheds_runs_on_its_retry_with_the_setting_that_the_page_shows() {
    let page = testkit::files::read("docs/guides/grpc.md");
    let setting = page
        .lines()
        .find(|line| line.starts_with("grpc_release_statuses:"))
        .unwrap();
    let shed = [
        ("grpc-status", "8"),
        ("grpc-message", "Concurrent RPC limit exceeded!"),
    ];

    check(&json!({}), TrailersOnly, &shed, "failed.status");
    let rule = serde_saphyr::from_str(setting).unwrap();
    check(&rule, TrailersOnly, &shed, "runs");
    check(&rule, WithMessage, &shed, "failed.status");
}

#[test]
fn each_status_has_its_outcome_and_none_releases_after_a_message() {
    // A row has gRPC statuses, and what a retry gets if the status came without a message or after
    // one. A message shows that the handler has run.
    for (codes, without_message, after_message) in [
        (&[0, 3, 5, 6, 7, 9, 10, 11][..], "replayed", "replayed"),
        (&[12, 16], "runs", "failed.status"),
        (&[2, 8, 13, 14, 15, 17], "failed.status", "failed.status"),
        (&[1], "failed.reset", "failed.reset"),
        (&[4], "failed.timeout", "failed.timeout"),
    ] {
        for code in codes {
            let code = code.to_string();
            let status = [("grpc-status", code.as_str())];
            check(&json!({}), TrailersOnly, &status, without_message);
            check(&json!({}), WithoutMessage, &status, without_message);
            check(&json!({}), WithMessage, &status, after_message);
        }
    }
}

#[test]
#[rustfmt::skip]
fn the_lists_and_the_two_policies_decide() {
    for (rule, code, expected) in [
        (json!({"on_failure": "release"}), "13", "runs"),
        (json!({"on_failure": "release"}), "4", "failed.timeout"),
        (json!({"on_unknown": "release"}), "13", "failed.status"),
        (json!({"on_unknown": "release"}), "1", "runs"),
        (json!({"grpc_release_statuses": ["UNAVAILABLE"]}), "14", "runs"),
        (json!({"grpc_replay_statuses": ["OK", "INTERNAL"]}), "13", "replayed"),
    ] {
        check(&rule, TrailersOnly, &[("grpc-status", code)], expected);
    }
}

#[test]
fn a_missing_repeated_or_malformed_status_is_unknown() {
    let rule = json!({"on_failure": "release"});
    for values in [
        &[][..],
        &["0", "0"],
        &["12", "0"],
        &[""],
        &["OK"],
        &["+0"],
        &["12,0"],
        // This is 12 plus 2 to the 32nd.
        &["4294967308"],
    ] {
        let mut lines: Vec<_> = values.iter().map(|value| ("grpc-status", *value)).collect();
        // This keeps the trailers from being empty when there is no status.
        lines.push(("x-sum", "1"));
        for form in [TrailersOnly, WithMessage] {
            check(&rule, form, &lines, "failed.truncated");
        }
    }
}

#[test]
fn a_status_in_the_head_does_not_count_if_a_message_follows() {
    for mut call in calls(json!({"on_failure": "release"})) {
        call.proxy.respond_with(
            call.first,
            200,
            &[GRPC, ("grpc-status", "0")],
            grpc_frame("paid"),
        );
        call.assert_retry("failed.truncated", "a body that ends the stream");
    }
}

/// The statuses 14 and 8 release the key only if the response proves that the call didn't run. That
/// is either an Envoy's own error for a call that it never sent, or a `PUSHBACK` header. Both count
/// only in the form `TrailersOnly`.
#[test]
#[rustfmt::skip]
fn unavailable_and_exhausted_release_only_with_a_proof() {
    let overflow = format!("{RESET} overflow");
    for (form, code, lines, expected) in [
        (TrailersOnly, "14", &[("grpc-message", "no healthy upstream"), ENVOY][..], "runs"),
        (TrailersOnly, "14", &[("grpc-message", "no%20healthy%20upstream"), ("server", "istio-envoy")], "runs"),
        (TrailersOnly, "8", &[("grpc-message", &overflow), ENVOY], "runs"),
        // A handler passes on the error of a call of its own.
        (TrailersOnly, "14", &[("grpc-message", "no healthy upstream")], "failed.status"),
        // `server` comes after the router's mark, so the sender of the error didn't set it.
        (TrailersOnly, "14", &[("grpc-message", "no healthy upstream"), ROUTERS_MARK, ENVOY], "failed.status"),
        (TrailersOnly, "8", &[("grpc-message", &overflow), ("server", "nginx")], "failed.status"),
        (TrailersOnly, "14", &[(PUSHBACK, "0")], "runs"),
        (TrailersOnly, "8", &[(PUSHBACK, "250")], "runs"),
        (WithoutMessage, "8", &[(PUSHBACK, "250")], "failed.status"),
        (TrailersOnly, "14", &[("grpc-message", "the bank says: no healthy upstream"), ENVOY], "failed.status"),
        (WithoutMessage, "14", &[("grpc-message", "no healthy upstream"), ENVOY], "failed.status"),
        // A negative pushback forbids a retry.
        (TrailersOnly, "14", &[(PUSHBACK, "-1")], "failed.status"),
        (TrailersOnly, "14", &[(PUSHBACK, "1"), (PUSHBACK, "-1")], "failed.status"),
        (TrailersOnly, "13", &[(PUSHBACK, "1")], "failed.status"),
        (WithMessage, "14", &[(PUSHBACK, "1")], "failed.status"),
        (TrailersOnly, "14", &[(PUSHBACK, "1"), ("x-idempotency-refusal", "in-flight")], "failed.status"),
    ] {
        check(
            &json!({}),
            form,
            &[&[("grpc-status", code)], lines].concat(),
            expected,
        );
    }
}

#[test]
fn a_call_that_another_envoy_lost_is_never_released() {
    // The rule and each header below would release the key, but the text says that a proxy has lost
    // the call.
    let rule =
        json!({"grpc_release_statuses": ["UNAVAILABLE"], "on_failure": "release", "control": {}});
    for (code, text) in [
        ("14", format!("{RESET} connection termination").as_str()),
        ("14", &format!("{RESET} remote reset").replace('/', "%2F")),
        ("14", "upstream request timeout"),
        ("2", "stream timeout"),
    ] {
        for line in [("x", "1"), (PUSHBACK, "0"), (CONTROL, "outcome=release")] {
            let lines = [("grpc-status", code), ("grpc-message", text), line];
            check(&rule, TrailersOnly, &lines, "failed.intermediary");
        }
    }
}

/// Each response has the router's mark, but a release also needs Envoy's report that the service
/// answered at the first attempt.
#[test]
#[rustfmt::skip]
fn the_routers_mark_releases_nothing() {
    let not_processed = json!({"not_processed": {"header": "x-not-processed", "value": "1"}});

    // `made` is Envoy's report: who made the response (`via_upstream` is the service), and after
    // how many attempts.
    for (rule, made, trailers, expected) in [
        (&json!({}), ("lua_response", Some(1)), &[("grpc-status", "12")][..], "failed.truncated"),
        (&not_processed, ("via_upstream", Some(1)), &[("grpc-status", "13"), ("x-not-processed", "1")], "runs"),
        (&not_processed, ("via_upstream", Some(2)), &[("grpc-status", "13"), ("x-not-processed", "1")], "failed.intermediary"),
    ] {
        for mut call in calls(rule.clone()) {
            call.proxy
                .begin_response(call.first, made, 200, &HEAD, MORE_FOLLOWS);
            call.proxy.response_trailers(call.first, trailers);
            call.assert_retry(expected, &format!("{made:?} {trailers:?}"));
        }
    }
}

#[test]
fn envoys_report_and_the_http_status_come_first() {
    // `made` is Envoy's report: who made the response (`via_upstream` is the service), and after
    // how many attempts.
    for (made, status, code, expected) in [
        (("response_timeout", Some(1)), 200, "14", "failed.timeout"),
        (("lua_response", Some(1)), 200, "0", "failed.replaced"),
        (("no_healthy_upstream", Some(1)), 200, "14", "runs"),
        (("ext_authz_denied", None), 200, "7", "runs"),
        // An earlier attempt of the route may have run.
        (("via_upstream", Some(2)), 200, "12", "failed.intermediary"),
        (("via_upstream", Some(2)), 200, "5", "replayed"),
        (("via_upstream", Some(1)), 429, "13", "runs"),
        (("via_upstream", Some(1)), 502, "12", "failed.status"),
    ] {
        for mut call in calls(json!({})) {
            let mark = (made.0 == "via_upstream").then_some(ROUTERS_MARK);
            let head: Vec<_> = [GRPC, ("grpc-status", code)]
                .into_iter()
                .chain(mark)
                .collect();

            call.proxy
                .begin_response(call.first, made, status, &head, MORE_FOLLOWS);
            call.proxy
                .response_trailers(call.first, &[("grpc-status", code)]);
            call.assert_retry(expected, &format!("{made:?} {status} {code}"));
        }
    }
}

/// A second filter, nearer to the service, refuses a duplicate. The outer call always has the key
/// `k`.
#[test]
fn an_inner_hops_refusal_counts_only_for_its_own_call() {
    for (inner_key, inner_message, inner_status, expected) in [
        // The inner call is still running, so the duplicate has not run.
        ("k", "pay", None, "runs"),
        // The inner call has failed.
        ("k", "pay", Some("13"), "failed.intermediary"),
        // The refusal is about another call, so the service has run.
        ("other", "pay", None, "failed.status"),
        ("k", "charge", None, "failed.status"),
    ] {
        let request = Request::grpc(inner_key, inner_message);
        let [mut inner, _] = Scenario::each(&json!({"grpc": "protect"}), &request);
        if let Some(status) = inner_status {
            respond(&mut inner, TrailersOnly, &[("grpc-status", status)]);
        }

        // The headers of that refusal become the response to the outer call.
        let id = inner.proxy.send(&request);
        let text = |bytes| std::str::from_utf8(bytes).unwrap();
        let lines = inner.proxy.received[&id]
            .lines
            .iter()
            .map(|(name, value)| (text(name), text(value)));
        let lines: Vec<_> = lines
            .filter(|(name, _)| ![":status", "content-type"].contains(name))
            .collect();

        check(&json!({}), TrailersOnly, &lines, expected);
    }
}

/// Without the refusal's header, 16 would release the key, and 9 would be replayed.
#[test]
fn a_refusal_that_the_service_passes_on_is_a_failure_whatever_its_status() {
    for code in ["9", "14", "16"] {
        let trailers = [
            ("grpc-status", code),
            ("x-idempotency-refusal", "store-unavailable"),
            (PUSHBACK, "1000"),
        ];

        for form in [TrailersOnly, WithoutMessage] {
            check(&json!({}), form, &trailers, "failed.status");
        }
    }
}

/// Asserts that the retry is a replay of a response with the headers of an `in-flight` refusal.
fn assert_replayed(mut scenario: Scenario, case: &str) {
    // `assert_retry` names the retry after the copied header, so only `idempotent-replayed` shows
    // that it is a replay.
    let retry = scenario.assert_retry("in-flight", case);
    assert_eq!(
        scenario.proxy.received[&retry].line("idempotent-replayed"),
        Some("true"),
        "{case}"
    );
}

/// A service makes a call of its own, is refused, and copies that refusal's headers into its own
/// successful response.
#[test]
fn a_success_with_the_headers_of_an_inner_refusal_is_replayed() {
    let [mut inner, _] = calls(json!({}));
    let id = inner.proxy.send(&Request::grpc("k", "pay"));
    let copied = [
        "grpc-status",
        "x-idempotency-refusal",
        "x-idempotency-refused-key",
    ]
    .map(|name| (name, inner.proxy.received[&id].line(name).unwrap()));

    // The response is plain HTTP, with or without a body.
    for (status, end) in [(201, MORE_FOLLOWS), (201, LAST_PIECE), (200, LAST_PIECE)] {
        for mut post in Scenario::each(&json!({}), &Request::post("k", "b")) {
            post.proxy.response_head(post.first, status, &copied, end);
            if end == MORE_FOLLOWS {
                post.proxy.response_body(post.first, "paid", LAST_PIECE);
            }
            assert_replayed(post, &format!("{status} {end}"));
        }
    }

    // The response is gRPC.
    for mut call in calls(json!({})) {
        let head = [&HEAD[..], &copied].concat();
        call.proxy.respond_with_trailers(
            call.first,
            200,
            &head,
            grpc_frame("paid"),
            &[("grpc-status", "0")],
        );
        assert_replayed(call, "a call");
    }
}

#[test]
fn a_client_that_cancels_before_the_status_leaves_the_outcome_unknown() {
    let message = grpc_frame("paid");
    // The client has nothing, only the head, a part of the message, or all of it.
    for sent in [None, Some(0), Some(3), Some(message.len())] {
        for mut call in calls(json!({"on_failure": "release"})) {
            if let Some(sent) = sent {
                call.proxy.response_head(
                    call.first,
                    200,
                    &[GRPC, ("content-length", "9")],
                    MORE_FOLLOWS,
                );
                call.proxy
                    .response_body(call.first, &message[..sent], MORE_FOLLOWS);
            }

            call.proxy.cut(call.first, "http2.remote_reset", 0);
            call.assert_retry("failed.client_gone", &format!("{sent:?}"));
        }
    }
}

#[test]
fn the_status_waits_for_the_record_and_no_message_does() {
    // Before the record is stored, the client has nothing, or the message of an unfinished
    // response.
    let is_whole = false;
    for (form, expected) in [
        (TrailersOnly, None),
        (WithMessage, Some((FRAME_BYTES, is_whole))),
    ] {
        // This is the call on Redis, which confirms the write only in `serve`.
        let [_, mut call] = calls(json!({}));
        respond(&mut call, form, &[("grpc-status", "0")]);

        let seen = call
            .proxy
            .received
            .get(&call.first)
            .map(|seen| (seen.body.len(), seen.is_whole));
        assert_eq!(seen, expected);

        call.serve();
        assert_eq!(call.proxy.received[&call.first].grpc_status(), Some(0));
    }
}

#[test]
fn a_server_stream_runs_once_and_is_replayed_if_it_fits() {
    // Three messages of 9 bytes fit into the limit of 100, and twelve don't.
    for (messages, expected) in [(3, "replayed"), (12, "response-not-kept")] {
        for mut call in calls(json!({"max_response_body_bytes": 100})) {
            call.proxy
                .response_head(call.first, 200, &HEAD, MORE_FOLLOWS);
            for _ in 0..messages {
                call.proxy
                    .response_body(call.first, grpc_frame("paid"), MORE_FOLLOWS);
            }
            call.proxy
                .response_trailers(call.first, &[("grpc-status", "0"), ("x-sum", "1")]);

            let retry = call.assert_retry(expected, "");
            let [first, retry] = [call.first, retry].map(|id| &call.proxy.received[&id]);
            assert_eq!(first.body.len(), messages * FRAME_BYTES);
            if expected == "replayed" {
                assert_eq!(first.body, retry.body);
                assert_eq!(first.trailers, retry.trailers);
            }
        }
    }
}

#[test]
fn the_service_speaks_in_trailers_and_no_client_sees_its_control_header() {
    let rule = json!({"control": {}, "not_processed": {"header": "x-again", "value": "true"}});
    for (code, line, expected) in [
        ("13", (CONTROL, "outcome=release"), "runs"),
        ("13", (CONTROL, "outcome=complete"), "replayed"),
        ("0", (CONTROL, "outcome=release"), "replayed"),
        ("4", (CONTROL, "outcome=fail"), "failed.status"),
        ("0", (CONTROL, "response=omit"), "response-not-kept"),
        ("13", ("x-again", "true"), "runs"),
        ("0", ("x-again", "true"), "replayed"),
    ] {
        for form in [TrailersOnly, WithMessage] {
            for mut call in calls(rule.clone()) {
                respond(&mut call, form, &[("grpc-status", code), line]);
                call.assert_retry(expected, &format!("{code} {line:?} {form:?}"));
                assert!(
                    call.proxy
                        .received
                        .values()
                        .all(|seen| seen.line(CONTROL).or(seen.trailer(CONTROL)).is_none())
                );
            }
        }
    }
}

#[test]
fn the_control_header_is_removed_from_a_call_that_passes_without_a_key() {
    let keyless = Request::grpc("k", "pay").without("idempotency-key");
    for mut call in Scenario::each(
        &json!({"grpc": "protect", "control": {}, "missing_key": "pass"}),
        &keyless,
    ) {
        respond(
            &mut call,
            WithMessage,
            &[("grpc-status", "0"), (CONTROL, "ttl=600")],
        );
        let seen = &call.proxy.received[&call.first];
        assert_eq!((seen.grpc_status(), seen.trailer(CONTROL)), (Some(0), None));
    }
}

#[test]
fn a_control_header_in_the_head_waits_for_the_status() {
    for (control, code, expected) in [
        ("outcome=release", Some("13"), "runs"),
        ("outcome=release", Some("0"), "replayed"),
        ("outcome=release", None, "failed.client_gone"),
        ("outcome=complete", None, "response-not-kept"),
    ] {
        for mut call in calls(json!({"control": {}})) {
            call.proxy
                .response_head(call.first, 200, &[GRPC, (CONTROL, control)], MORE_FOLLOWS);
            match code {
                Some(code) => call
                    .proxy
                    .response_trailers(call.first, &[("grpc-status", code)]),
                None => call.proxy.disconnect(call.first),
            }

            call.assert_retry(expected, &format!("{control} {code:?}"));
        }
    }
}

#[test]
fn shadow_mode_counts_by_the_status() {
    for (code, counter) in [
        ("0", Counter::ShadowReplayed),
        ("13", Counter::ShadowFailedReplies),
    ] {
        for mut call in calls(json!({"mode": "shadow"})) {
            respond(&mut call, WithMessage, &[("grpc-status", code)]);
            assert!(call.proxy.received[&call.first].is_whole);
            call.assert_retry("runs", code);
            assert_eq!(call.proxy.count(counter), 1, "{code}");
        }
    }
}

#[test]
fn shadow_mode_compares_the_status_of_a_retry() {
    // The retry ends with OK, which differs from a first status of 5.
    for (form, first, count) in [(TrailersOnly, "5", 1), (WithMessage, "0", 0)] {
        for mut call in calls(json!({"mode": "shadow"})) {
            respond(&mut call, form, &[("grpc-status", first)]);
            let retry = call.assert_retry("runs", first);
            call.proxy.respond_grpc(retry, "paid");

            assert_eq!(call.proxy.count(Counter::ShadowOtherStatus), count);
            let has_status = call.proxy.log(retry).ends_with(" first_status=NOT_FOUND");
            assert_eq!(has_status, count == 1);
        }
    }
}
