//! Request headers that change what a request means, and response headers that hold a token.

use idempotency::metrics::Counter;
use idempotency::record::RecordState;
use idempotency::record::codec::ResponseEncoder;
use serde_json::json;
use simulation::proxy::{Proxy, Request};
use simulation::reference::ReferenceStore;

use crate::{proxy, with_remote_store, with_rule};

const COMPARED: [&str; 9] = [
    "stripe-account",
    "stripe-context",
    "precognition",
    "sudo",
    "soapaction",
    "x-amz-target",
    "x-http-method-override",
    "x-http-method",
    "x-method-override",
];
const TOKEN_HEADERS: [&str; 4] = [
    "authorization",
    "access-token",
    "refresh-token",
    "x-auth-token",
];

fn plain() -> Request {
    Request::post("k", "amount=1")
}

fn outcome(proxy: &mut Proxy, request: &Request) -> String {
    let id = proxy.send(request);
    proxy.outcome(id)
}

#[test]
fn a_request_for_another_account_gets_422_and_not_the_first_success() {
    for name in COMPARED {
        let variants = [plain(), plain().and(name, "a"), plain().and(name, "b")];
        for first in 0..2 {
            let mut proxy = proxy();
            let id = proxy.send(&variants[first]);
            proxy.respond(id, 201, "paid");

            for (index, request) in variants.iter().enumerate() {
                let expected = if index == first {
                    "replayed 201 paid"
                } else {
                    "422 mismatch"
                };
                assert_eq!(outcome(&mut proxy, request), expected, "{name}");
            }
            assert_eq!(proxy.executions.len(), 1);
        }
    }
}

#[test]
fn a_response_that_was_not_kept_also_refuses_another_account() {
    let mut proxy = with_rule(json!({"max_response_body_bytes": 2}));
    let id = proxy.send(&plain().and("stripe-account", "a"));
    proxy.respond(id, 201, "paid");

    assert_eq!(
        outcome(&mut proxy, &plain().and("stripe-account", "b")),
        "422 mismatch"
    );
    let retry = proxy.send(&plain().and("stripe-account", "a"));
    assert_eq!(proxy.outcome(retry), "409 response-not-kept");
    assert_eq!(
        proxy.received[&retry].line("x-idempotency-execution-as"),
        None
    );
    assert_eq!(proxy.executions.len(), 1);
}

#[test]
fn the_digest_survives_an_internal_redirect() {
    let mut proxy = proxy();
    let request = plain().and("sudo", "bob");
    let first = proxy.send(&request);
    let next_pass = proxy.redirect(first);
    let second = proxy.send(&next_pass);
    proxy.respond(second, 201, "paid");

    assert_eq!(outcome(&mut proxy, &request), "replayed 201 paid");
    assert_eq!(outcome(&mut proxy, &plain()), "422 mismatch");
}

#[test]
fn a_record_without_a_digest_matches() {
    let (mut proxy, mut store) = (with_remote_store(json!({})), ReferenceStore::default());
    let id = proxy.claim_from(&mut store, "amount=1");
    proxy.respond(id, 201, "paid");
    proxy.serve_from(&mut store);

    let response = ResponseEncoder::begin(201, [], None).unwrap().finish();
    store.0.values_mut().next().unwrap().state = RecordState::Completed { response };

    let retry = proxy.send(&plain().and("stripe-account", "a"));
    proxy.serve_from(&mut store);
    assert_eq!(
        (proxy.outcome(retry).as_str(), proxy.executions.len()),
        ("replayed 201", 1)
    );
}

#[test]
fn shadow_mode_counts_another_account_as_a_mismatch() {
    let mut proxy = with_rule(json!({"mode": "shadow"}));
    for account in ["a", "a", "b"] {
        let id = proxy.send(&plain().and("stripe-account", account));
        proxy.respond(id, 201, "paid");
    }

    let counters = [
        Counter::ShadowReplayed,
        Counter::ShadowMismatches,
        Counter::ShadowMismatchByBytesOnly,
    ];
    assert_eq!(counters.map(|counter| proxy.count(counter)), [1, 1, 0]);
}

#[test]
fn precognition_releases_the_key_only_if_both_sides_say_so() {
    let line = ("precognition", "true");
    for (is_asked, lines, status, submitted) in [
        (true, &[line][..], 204, "forwarded"),
        (true, &[line], 422, "forwarded"),
        (true, &[], 201, "422 mismatch"),
        (false, &[line], 201, "replayed 201"),
    ] {
        let mut proxy = proxy();
        let request = if is_asked {
            plain().and(line.0, line.1)
        } else {
            plain()
        };
        let id = proxy.send(&request);
        proxy.respond_with(id, status, lines, "");

        assert_eq!(proxy.received[&id].status, status);
        assert_eq!(outcome(&mut proxy, &plain()), submitted);
        assert_eq!(
            proxy.executions.len(),
            1 + usize::from(submitted == "forwarded")
        );
    }
}

#[test]
fn a_token_in_a_response_is_replayed_only_if_the_rule_keeps_it() {
    for name in TOKEN_HEADERS {
        for (rule, replayed) in [
            (json!({}), None),
            (json!({"keep_response_headers": [name]}), Some("t0ken")),
        ] {
            let mut proxy = with_rule(rule);
            let first = proxy.send(&plain());
            proxy.respond_with(first, 201, &[(name, "t0ken")], "paid");
            let retry = proxy.send(&plain());

            assert_eq!(proxy.received[&first].line(name), Some("t0ken"));
            assert_eq!(proxy.received[&retry].line(name), replayed, "{name}");
            assert_eq!(proxy.executions.len(), 1);
        }
    }
}
