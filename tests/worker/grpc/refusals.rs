//! Refusals of gRPC calls, as they are read by a client's library and by the filter of another
//! Envoy in front.
//!
//! A gRPC refusal is HTTP 200 with its status in headers: 3 invalid argument, 6 already exists, 8
//! exhausted, 9 failed precondition, 12 unimplemented, 13 internal, or 14 unavailable. gRPC's retry
//! pushback is in milliseconds.

use std::collections::HashMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use idempotency::config::{REFUSAL_KINDS, load};
use idempotency::http::headers::HeaderBlock;
use idempotency::metrics::Counter;
use idempotency::record::Reason;
use idempotency::response::outcome::ClaimEnd;
use idempotency::response::refusal::Problem;
use idempotency::response::refusal_reply::RefusalContext;
use idempotency::worker::host::StreamId;
use prost::Message as _;
use serde_json::json;
use simulation::proxy::{Call, Message, Proxy, Request};

use crate::{LAST_PIECE, configuration, with_rule};

/// `google.rpc.Status`.
#[derive(prost::Message)]
struct Status {
    #[prost(int32, tag = "1")]
    code: i32,
    #[prost(string, tag = "2")]
    message: String,
    #[prost(message, repeated, tag = "3")]
    details: Vec<prost_types::Any>,
}

/// `google.rpc.ErrorInfo`.
#[derive(prost::Message)]
struct ErrorInfo {
    #[prost(string, tag = "1")]
    reason: String,
    #[prost(string, tag = "2")]
    domain: String,
    #[prost(map = "string, string", tag = "3")]
    metadata: HashMap<String, String>,
}

/// Decodes the header `grpc-status-details-bin`, and asserts that it has the same message, status
/// and kind of refusal as the plain headers.
fn details(headers: &HeaderBlock) -> (Status, ErrorInfo) {
    let encoded = STANDARD_NO_PAD
        .decode(headers.first("grpc-status-details-bin").unwrap())
        .unwrap();
    let status = Status::decode(encoded.as_slice()).unwrap();

    let message = headers.first("grpc-message").unwrap();
    assert!(
        message.iter().all(|byte| (b' '..=b'~').contains(byte)),
        "only printable ASCII is allowed"
    );
    assert_eq!(
        percent_encoding::percent_decode(message)
            .decode_utf8()
            .unwrap(),
        status.message
    );
    assert_eq!(
        headers.lines("grpc-status").collect::<Vec<_>>(),
        [status.code.to_string().as_bytes()]
    );

    let [detail] = status.details.as_slice() else {
        panic!("{status:?}")
    };
    assert_eq!(detail.type_url, "type.googleapis.com/google.rpc.ErrorInfo");
    let info = ErrorInfo::decode(detail.value.as_slice()).unwrap();
    assert_eq!(
        headers.first("x-idempotency-refusal"),
        Some(info.reason.as_bytes())
    );
    assert_eq!(info.domain, "envoy-idempotency");
    (status, info)
}

/// Sends a request that the filter answers itself, and returns that answer.
fn answer(proxy: &mut Proxy, request: &Request) -> Message {
    let id = proxy.send(request);
    proxy.received[&id].clone()
}

#[test]
#[rustfmt::skip]
fn each_problem_has_its_code_and_only_a_temporary_one_has_a_pushback() {
    // This text needs percent-encoding in `grpc-message`.
    let why = || "100%41 näive\n".to_owned();
    let not_kept = |end| Problem::ResponseNotKept {
        status: 200,
        headers: Vec::new(),
        end,
    };

    // A row has the problem, its gRPC status, and its pushback in milliseconds.
    let rows = [
        (Problem::InFlight { retry_after: 3 }, 14, Some(3000)),
        (Problem::StoreUnavailable, 14, Some(1000)),
        (Problem::StoreFull, 14, Some(5000)),
        (Problem::ExecutionUnavailable, 14, Some(1000)),
        (Problem::BodyTimeout, 14, Some(1000)),
        (Problem::OverShare, 8, Some(1000)),
        (Problem::PayloadTooLarge { limit: 1 }, 8, None),
        (Problem::MissingKey { place: why() }, 3, None),
        (Problem::InvalidKey { why: why() }, 3, None),
        (Problem::InvalidScope { why: why() }, 3, None),
        (Problem::InvalidRequest { why: why() }, 3, None),
        (Problem::Mismatch, 3, None),
        (Problem::Failed { reason: Reason::Reset }, 9, None),
        (Problem::NoAnswer { reason: Reason::Timeout }, 9, None),
        (Problem::Abandoned, 9, None),
        (not_kept(ClaimEnd::Complete), 6, None),
        (not_kept(ClaimEnd::Fail(Reason::Truncated)), 9, None),
        (Problem::GrpcNotUnary { why: "It streams" }, 12, None),
        (Problem::UpgradeNotProtected, 12, None),
        (Problem::Misconfigured, 13, None),
    ];
    for &(kind, _, _) in REFUSAL_KINDS {
        let is_listed = rows.iter().any(|(problem, _, _)| problem.kind() == kind);
        assert!(is_listed, "no row has the kind {kind}");
    }

    for (problem, code, pushback) in rows {
        assert_grpc_refusal(&problem, code, pushback);
    }
}

/// Builds the refusal of a call for `problem`, and asserts its gRPC status and its pushback.
fn assert_grpc_refusal(problem: &Problem, code: i32, pushback: Option<u64>) {
    let config = configuration(&json!({}), &json!({"grpc": "protect"}));
    let config = load(config.to_string().as_bytes()).unwrap();
    let request = HeaderBlock::from_pairs([("content-type", "application/grpc+proto")]);
    let context = RefusalContext::for_request(&config.rules[0], &request);

    let reply = context.reply(problem, &config, None);
    assert_eq!(
        (reply.status, reply.body(), reply.trailers.len()),
        (200, &[][..], 0),
        "{problem:?}"
    );

    let headers = HeaderBlock::parse(reply.headers).unwrap();
    let (status, info) = details(&headers);
    assert_eq!((status.code, info.reason.as_str()), (code, problem.kind()));
    assert_eq!(
        headers.number("grpc-retry-pushback-ms"),
        pushback,
        "{problem:?}"
    );
    assert_eq!(headers.first("retry-after"), None);
    // `ResponseNotKept` carries the HTTP status 200, which means nothing to a gRPC client.
    assert!(!status.message.contains("200"), "{status:?}");
}

#[test]
fn the_statuses_and_formats_of_a_rule_are_for_http_and_its_cors_is_for_both() {
    const SHOP: &str = "https://shop.example";
    let mut proxy = with_rule(json!({
        "grpc": "protect",
        "statuses": {"in_flight": 425},
        "refusals": {"default": {"content_type": "application/json", "body": {"code": "${refusal}"}}},
        "cors": {"origins": [SHOP]},
    }));

    // The first call keeps running, so its duplicates are refused as in flight.
    let call = Request::grpc("the-key", "pay").with("origin", SHOP);
    proxy.send(&call);

    for call in [call.clone(), call.through_grpc_web()] {
        let refusal = answer(&mut proxy, &call);
        assert_eq!((refusal.status, refusal.grpc_status()), (200, Some(14)));
        assert_eq!(refusal.line("content-type"), Some("application/grpc"));
        assert_eq!(refusal.line("access-control-allow-origin"), Some(SHOP));
        let exposed = refusal.line("access-control-expose-headers").unwrap();
        assert!(
            exposed.contains("grpc-status, grpc-message, grpc-status-details-bin"),
            "{exposed}"
        );

        assert_names_the_record_but_not_the_key(&refusal, "the-key");
    }

    // A plain request's duplicate gets the rule's status.
    proxy.post("k", "b");
    assert_eq!(
        (proxy.retry("b").as_str(), proxy.executions.len()),
        ("425 in-flight", 2)
    );
}

/// Asserts that the details identify the record by a hash of 64 hex digits, and don't reveal `key`.
fn assert_names_the_record_but_not_the_key(refusal: &Message, key: &str) {
    let (status, info) = details(&refusal.lines);
    assert!(info.metadata["instance"].starts_with("urn:envoy-idempotency:records/"));
    assert_eq!(info.metadata["record"].len(), 64);
    assert!(!format!("{status:?} {info:?}").contains(key));
}

#[test]
fn a_response_that_was_not_kept_is_named_by_its_grpc_status() {
    let mut proxy = with_rule(json!({"grpc": "protect", "max_response_body_bytes": 100}));
    let call = Request::grpc("k", "pay");
    let id = proxy.send(&call);
    proxy.respond_grpc(id, [0; 200]);

    let (status, info) = details(&answer(&mut proxy, &call).lines);
    assert_eq!(
        (status.code, info.metadata["original_status"].as_str()),
        (6, "OK")
    );
    assert!(
        status.message.contains("The service answered OK;"),
        "{status:?}"
    );
    assert_eq!(proxy.executions, [id]);
}

/// Delivers the inner hop's answer, which has only headers, to `outer` as the response to `id`.
fn pass_on(outer: &mut Proxy, id: StreamId, head: &Message) {
    let lines = head
        .lines
        .iter()
        .filter(|(name, _)| !name.starts_with(b":"));
    let lines: Vec<_> = lines
        .map(|(name, value)| {
            (
                str::from_utf8(name).unwrap(),
                str::from_utf8(value).unwrap(),
            )
        })
        .collect();
    outer.response_head(id, head.status, &lines, LAST_PIECE);
}

/// Sends a call through both hops, and returns its outcome at the outer one.
fn through(outer: &mut Proxy, inner: &mut Proxy, call: &Request) -> String {
    let id = outer.send(call);
    if outer.outcome(id) == "forwarded" {
        pass_on(outer, id, &answer(inner, call));
    }
    outer.outcome(id)
}

#[test]
fn an_outer_hop_does_not_take_an_inner_refusal_for_the_answer_of_the_service() {
    // The service's status 5 (not found) is replayed, and 13 fails the key. `retained` counts the
    // keys that the outer hop fails because the inner one reported a failure.
    for (code, outcome, retained) in [(5, "replayed 200", 0), (13, "200 failed", 1)] {
        let [mut outer, mut inner] = [(); 2].map(|()| with_rule(json!({"grpc": "protect"})));
        let call = Request::grpc("k", "pay");

        // The call is already running behind the inner hop, which refuses the duplicate that the
        // outer one forwards. The outer hop then releases its own claim.
        let id = inner.send(&call);
        assert_eq!(through(&mut outer, &mut inner, &call), "200 in-flight");

        // The outer hop stores the inner one's replay or failure, and answers the second retry
        // itself.
        inner.respond_trailers_only(id, code, &[]);
        for _ in 0..2 {
            assert_eq!(through(&mut outer, &mut inner, &call), outcome);
        }
        assert_eq!(outer.count(Counter::RetainedIntermediary), retained);
        assert_eq!(inner.executions.len(), 1);
        assert_eq!(
            outer.executions.len(),
            2,
            "the duplicate and the first retry were forwarded"
        );
    }
}

#[test]
fn a_call_on_a_misconfigured_route_gets_internal_if_a_rule_protects_calls() {
    let route = "xds/route_metadata/filter_metadata/idempotency";
    for (rule, is_in_grpc_form) in [(json!({"grpc": "protect"}), true), (json!({}), false)] {
        let mut proxy = with_rule(rule);

        // The route's metadata names a rule that doesn't exist.
        let [call, post] = [Request::grpc("k", "pay"), Request::post("k", "b")].map(|request| {
            proxy.send(
                &request
                    .attribute(route, "{}")
                    .attribute(&format!("{route}/rule"), "unknown"),
            )
        });

        let call = &proxy.received[&call];
        assert_eq!(call.line("x-idempotency-refusal"), Some("misconfigured"));
        assert_eq!(call.grpc_status() == Some(13), is_in_grpc_form);
        assert_eq!(
            (proxy.received[&post].status, proxy.executions.len()),
            (500, 0)
        );
    }
}

#[test]
fn a_call_that_cannot_be_read_is_refused_with_a_pushback() {
    let mut proxy = with_rule(json!({"grpc": "protect"}));
    // Envoy fails to give the filter the request's headers.
    proxy.host().refused.push(Call::Headers);
    let id = proxy.send(&Request::grpc("k", "pay"));
    let answer = &proxy.received[&id];
    assert_eq!(
        (answer.grpc_status(), proxy.executions.len()),
        (Some(14), 0)
    );
    assert!(answer.line("grpc-retry-pushback-ms").is_some());
}
