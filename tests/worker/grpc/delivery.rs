//! How a replay with gRPC messages or trailers reaches its client.
//!
//! Envoy drops the body of a Wasm filter's own reply to a gRPC call. So a replay takes three steps:
//! the filter marks its reply with the header `NEEDS_BODY`, a Lua filter gives the reply a body,
//! and the filter replaces that body with the stored messages.
//!
//! The filter asks Envoy for a callback for each further step. If the host refuses `Call::Wake`,
//! replays wait half done.

use idempotency::http::header_names::NEEDS_BODY;
use idempotency::metrics::Counter;
use idempotency::worker::host::StreamId;
use serde_json::{Value, json};
use simulation::proxy::{Call, Memory, Proxy, Request, grpc_frame};

use crate::{LAST_PIECE, SECOND, configuration};

const MIB: usize = 1 << 20;

/// A worker on which the call `k` has run, with this message as its answer.
fn after_call(top: Value, mut rule: Value, message: &[u8]) -> Proxy {
    rule["grpc"] = json!("protect");
    rule["max_response_body_bytes"] = json!(2 * MIB);
    let mut proxy = Proxy::new(&Memory::default(), &configuration(&top, &rule));
    let first = proxy.send(&call());
    proxy.respond_grpc(first, message);
    proxy
}

fn call() -> Request {
    Request::grpc("k", "pay")
}

/// Asserts a whole replay of `message` with the status OK, without the headers of a refusal, and
/// that the service ran once.
fn assert_replay(proxy: &Proxy, id: StreamId, message: &[u8]) {
    let retry = &proxy.received[&id];
    assert!(retry.is_whole && retry.body == grpc_frame(message));
    assert_eq!(
        (retry.line("idempotent-replayed"), retry.grpc_status()),
        (Some("true"), Some(0))
    );
    for name in [
        NEEDS_BODY,
        "x-idempotency-refusal",
        "grpc-status",
        "grpc-message",
        "content-length",
        "link",
    ] {
        assert_eq!(retry.line(name), None, "{name}");
    }
    assert_eq!(proxy.executions.len(), 1);
}

#[test]
fn messages_beyond_envoys_buffer_are_replayed() {
    let message = vec![7; 100_000];
    for (top, rule) in [
        (json!({}), json!({"control": {}})),
        (json!({"body_from": "reader"}), json!({})),
    ] {
        let mut proxy = after_call(top, rule, &message);
        let retry = proxy.send(&call());
        assert_replay(&proxy, retry, &message);
        assert_eq!(
            [Counter::Replayed, Counter::NotKeptReplies].map(|counter| proxy.count(counter)),
            [1, 0]
        );
        assert!(proxy.log(retry).starts_with("replayed "));
    }
}

#[test]
fn without_lua_the_client_gets_the_fallback_and_nothing_claims_a_replay() {
    let mut proxy = after_call(json!({}), json!({}), b"paid");
    proxy.host().chain.has_lua = false;
    let retry = proxy.send(&call());

    // The fallback is a refusal with the status 6, `ALREADY_EXISTS`.
    assert_eq!(proxy.outcome(retry), "200 response-not-kept");
    let answer = &proxy.received[&retry];
    assert_eq!(
        (answer.grpc_status(), answer.line(NEEDS_BODY)),
        (Some(6), None)
    );
    let counters = [
        Counter::Replayed,
        Counter::NotKeptReplies,
        Counter::ReplayNeedsLua,
    ];
    assert_eq!(counters.map(|counter| proxy.count(counter)), [0, 1, 1]);
    assert!(proxy.log(retry).starts_with("response_not_kept "));
    assert!(
        proxy
            .host()
            .warnings
            .iter()
            .any(|warning| warning.contains("Lua"))
    );
}

/// Envoy keeps the body of a reply to gRPC-Web.
#[test]
fn a_replay_to_grpc_web_needs_no_lua() {
    let mut proxy = after_call(json!({}), json!({}), b"paid");
    proxy.host().chain.has_lua = false;
    // A plain gRPC retry gets the fallback, which must leave the record as it is.
    proxy.send(&call());

    let web = proxy.send(&call().through_grpc_web());
    assert_replay(&proxy, web, b"paid");
}

/// Only the filter may set `NEEDS_BODY`, so it removes that header from requests and responses.
#[test]
fn the_marker_of_a_client_or_a_service_goes_nowhere() {
    let rule = json!({"grpc": "protect", "keep_response_headers": [NEEDS_BODY]});
    let mut proxy = crate::with_rule(rule);
    let first = proxy.send(&call().and(NEEDS_BODY, "1"));
    assert_eq!(proxy.forwarded[&first].line(NEEDS_BODY), None);

    // The service sends the marker too, and the rule even asks to keep it.
    let lines = [("content-type", "application/grpc"), (NEEDS_BODY, "1")];
    proxy.respond_with_trailers(first, 200, &lines, "", &[("grpc-status", "5")]);
    let retry = proxy.send(&call());
    for id in [first, retry] {
        assert_eq!(
            (
                proxy.received[&id].line(NEEDS_BODY),
                proxy.received[&id].grpc_status()
            ),
            (None, Some(5))
        );
    }
    assert_eq!(proxy.executions, [first]);
}

#[test]
fn a_burst_is_resumed_in_parts_and_clients_may_leave_meanwhile() {
    let mut proxy = after_call(json!({}), json!({}), b"paid");

    // 900 retries pile up. A third of their clients will leave, and half of those do so at once.
    proxy.host().refused.push(Call::Wake);
    let (gone, stay): (Vec<_>, Vec<_>) = (0..900)
        .map(|_| proxy.send(&call()))
        .partition(|id| id.0 % 3 == 0);
    gone.iter().step_by(2).for_each(|id| proxy.disconnect(*id));
    // The worker's timer sends the headers of some replays. Their bodies still wait for a wake.
    proxy.pass(SECOND);
    assert!(proxy.received.values().any(|answer| !answer.is_whole));

    // The other half leaves in the middle of the replay.
    for id in gone {
        if proxy.is_open(id) {
            proxy.disconnect(id);
        }
    }

    proxy.host().refused.clear();
    proxy.pass(SECOND);
    stay.into_iter()
        .for_each(|id| assert_replay(&proxy, id, b"paid"));
    assert_eq!(proxy.worker.exchanges(), 0);
}

#[test]
fn waiting_messages_have_a_budget_of_which_no_caller_gets_all() {
    // Alice, the default caller, has a stored response of 1 MiB, and bob has a small one.
    let (message, bob) = (vec![7; MIB], call().with("x-account-id", "bob"));
    let store = json!({"shared_data": {"max_records": 64}});
    let mut proxy = after_call(json!({"store": store}), json!({}), &message);
    let first = proxy.send(&bob);
    proxy.respond_grpc(first, "paid");

    // Without wakes, alice's replays of 1 MiB pile up until her share is used. The last is told to
    // retry (14, `UNAVAILABLE`).
    proxy.host().refused.push(Call::Wake);
    let retries: Vec<_> = (0..50).map(|_| proxy.send(&call())).collect();
    let (earliest, latest) = (retries[0], *retries.last().unwrap());
    assert_eq!(proxy.outcome(earliest), "held");
    assert_eq!(proxy.outcome(latest), "200 store-unavailable");
    let refused = &proxy.received[&latest];
    assert_eq!(refused.grpc_status(), Some(14));
    // The usual text of this refusal says that nothing was executed, which would be untrue here.
    assert!(!refused.line("grpc-message").unwrap().contains("executed"));
    assert!(proxy.log(latest).starts_with("replay_no_room "));

    // Bob's replay still has room to wait.
    let of_bob = proxy.send(&bob);
    assert_eq!(proxy.outcome(of_bob), "held");

    // Once the replays are delivered, alice has room again.
    proxy.host().refused.clear();
    proxy.pass(SECOND);
    let again = proxy.send(&call());
    assert_eq!(
        [earliest, of_bob, again].map(|id| proxy.received[&id].grpc_status()),
        [Some(0); 3]
    );
    assert_eq!(proxy.executions.len(), 2);
}

#[test]
fn a_replay_that_the_host_refuses_in_part_is_broken_off() {
    // The worker makes these calls to set a replay's headers, body and trailers.
    for refused in [Call::Change, Call::ReplaceBody, Call::AddTrailers] {
        // Another filter may already have added trailers to the reply.
        for adds_trailers in [false, true] {
            assert_replay_is_broken_off(refused, adds_trailers);
        }
    }
}

/// Asserts that the retry's stream is closed without a whole response when the call `refused`
/// fails.
fn assert_replay_is_broken_off(refused: Call, adds_trailers: bool) {
    let mut proxy = after_call(json!({}), json!({}), b"paid");
    proxy.host().chain.adds_trailers = adds_trailers;
    proxy.host().refused.push(refused);
    let retry = proxy.send(&call());
    assert!(!proxy.is_open(retry), "{refused:?}");
    assert!(
        proxy
            .received
            .get(&retry)
            .is_none_or(|answer| !answer.is_whole),
        "{refused:?}"
    );
    assert_eq!(
        (proxy.count(Counter::HostErrors), proxy.executions.len()),
        (1, 1),
        "{refused:?}"
    );
}

#[test]
fn a_replay_with_trailers_waits_for_the_end_of_an_upload() {
    let rule = json!({"max_request_body_bytes": "unlimited", "fingerprint": {"body": false}});
    let mut proxy = crate::with_rule(rule);
    let (body, upload) = (
        vec![7; 100_000],
        Request::post("k", "").with("content-length", "100000"),
    );
    let first = proxy.begin(&upload);
    proxy.request_body(first, &body, LAST_PIECE);
    proxy.respond_with_trailers(first, 201, &[], &body, &[("x-sum", "1")]);

    let retry = proxy.begin(&upload);
    assert_eq!(proxy.outcome(retry), "held");
    proxy.request_body(retry, &body, LAST_PIECE);
    proxy.pass(SECOND);
    let answer = &proxy.received[&retry];
    assert!(answer.is_whole && answer.body == body);
    assert_eq!(
        (
            answer.status,
            answer.trailer("x-sum"),
            answer.line("content-length")
        ),
        (201, Some("1"), None)
    );
    assert_eq!(proxy.executions, [first]);
}

/// Envoy's `local_reply_config` rewrites a filter's replies, which would give this replay a
/// `grpc-message` that the service never sent.
#[test]
fn local_reply_config_gives_no_message_to_a_status_that_had_none() {
    let mut proxy = crate::with_rule(json!({"grpc": "protect"}));
    proxy.host().chain.formatted_message = Some(r#"{"error":""}"#);
    let first = proxy.send(&call());
    proxy.respond_with(
        first,
        200,
        &[("content-type", "application/grpc"), ("grpc-status", "5")],
        "",
    );
    let retry = proxy.send(&call());
    let answer = &proxy.received[&retry];
    assert_eq!(
        (answer.grpc_status(), answer.line("grpc-message")),
        (Some(5), None)
    );
    assert_eq!(proxy.executions, [first]);
}

/// A worker on which the plain request `k` has run, with trailers in its response.
fn after_request() -> Proxy {
    let mut proxy = crate::with_rule(json!({}));
    let first = proxy.post("k", "pay");
    proxy.respond_with_trailers(first, 201, &[], "made", &[("grpc-status", "0")]);
    proxy
}

/// A filter in front has changed the request's `content-type`. Envoy still turns the reply into
/// gRPC's form: the 201 becomes the status 2, `UNKNOWN`, and the body becomes `grpc-message`.
#[test]
fn a_replay_that_only_envoy_takes_for_grpc_stays_as_envoy_makes_it() {
    let mut proxy = after_request();
    proxy.host().chain.hides_grpc = true;
    let retry = proxy.post("k", "pay");
    let answer = &proxy.received[&retry];
    assert_eq!(
        answer.lines.lines("grpc-status").collect::<Vec<_>>(),
        [b"2"]
    );
    assert_eq!(
        (
            answer.status,
            answer.line("grpc-message"),
            proxy.executions.len()
        ),
        (200, Some("made"), 1)
    );
}

#[test]
fn a_plain_replay_with_trailers_obeys_a_status_mapper() {
    let mut proxy = after_request();
    // This stands for a `local_reply_config` that changes the status.
    proxy.host().chain.mapped_status = Some(202);
    let retry = proxy.post("k", "pay");
    assert_eq!(
        (proxy.outcome(retry).as_str(), proxy.executions.len()),
        ("replayed 202 made", 1)
    );
}

#[test]
fn a_replay_whose_body_a_filter_behind_delays_is_whole_or_broken_off() {
    let rule = json!({"max_request_body_bytes": "unlimited", "fingerprint": {"body": false}});
    let mut proxy = crate::with_rule(rule);
    proxy.host().chain.delays_body = true;
    let first = proxy.post("k", "pay");
    proxy.respond_with_trailers(first, 201, &[], "made", &[("x-sum", "1")]);
    let retry = proxy.post("k", "pay");
    assert_eq!(proxy.outcome(retry), "replayed 201 made");
    assert_eq!(proxy.received[&retry].trailer("x-sum"), Some("1"));

    // This retry announces a body that it never sends. Its replay can't finish, and is broken off.
    let lingering = proxy.begin(&Request::post("k", "").with("content-length", "100000"));
    proxy.pass(2 * SECOND);
    assert!(!proxy.is_open(lingering) && !proxy.received[&lingering].is_whole);
    assert_eq!(proxy.executions, [first]);
}
