//! What a request costs in host calls, which are the filter's calls into Envoy. Each call that
//! returns bytes makes Envoy enter the module once more for memory, which costs as much as ten
//! calls that return none.
//!
//! A `Proxy` simulates one Envoy worker, and counts these calls. The expected numbers are measured,
//! not derived: they are here so that no new call goes unnoticed.

use serde_json::json;
use simulation::proxy::{Proxy, Request, grpc_frame};

use super::{configuration, with_rule};
use crate::MORE_FOLLOWS;
use crate::redis::on_redis;

#[test]
fn each_kind_of_request_makes_exactly_these_host_calls() {
    let mut proxy = with_rule(json!({"match": {"methods": ["POST"], "path": {"prefix": "/pay"}}}));
    // This runs the key `k`, which is replayed below, and makes the calls that only a worker's
    // first request needs.
    proxy.execute(200, "warm");

    let mut cost =
        |request: &Request, status: Option<u16>| host_calls_of(&mut proxy, request, status, |_| {});
    let get = Request::post("k", "").with(":method", "GET");
    let uncovered = Request::post("k", "b")
        .with(":path", "/other")
        .without("idempotency-key");

    let costs = [
        ("a safe request", cost(&get, Some(200))),
        ("a request that no rule covers", cost(&uncovered, Some(200))),
        (
            "a first execution",
            cost(&Request::post("another", "b"), Some(200)),
        ),
        ("a replay", cost(&Request::post("k", "b"), None)),
    ];

    // Each pair is the number of calls, and of those that return bytes.
    let known = [
        ("a safe request", [1, 1]),
        ("a request that no rule covers", [2, 1]),
        ("a first execution", [21, 5]),
        ("a replay", [13, 5]),
    ];
    assert_eq!(costs, known);

    // Without route metadata, a request that no rule covers costs no more than a safe one.
    let lean = configuration(
        &json!({"route_metadata": false}),
        &json!({"match": {"path": {"prefix": "/pay"}}}),
    );
    assert_eq!(
        host_calls_of(
            &mut Proxy::new(&proxy.memory, &lean),
            &uncovered,
            Some(200),
            |_| {}
        ),
        [1, 1]
    );
}

/// A plain first execution makes five host calls that return bytes. A gRPC call makes one more, to
/// read the response's trailers.
#[test]
fn a_call_that_succeeds_reads_only_its_trailers_more_than_a_request() {
    let mut proxy = with_rule(json!({"grpc": "protect"}));
    let mut cost = |key| {
        let [_, with_bytes_before] = proxy.host_calls();
        let id = proxy.send(&Request::grpc(key, "pay"));
        let head = [
            ("content-type", "application/grpc"),
            ("x-envoy-upstream-service-time", "1"),
        ];
        proxy.response_head(id, 200, &head, MORE_FOLLOWS);
        proxy.response_body(id, grpc_frame("paid"), MORE_FOLLOWS);
        proxy.response_trailers(id, &[("grpc-status", "0")]);
        let [_, with_bytes] = proxy.host_calls();
        with_bytes - with_bytes_before
    };

    cost("warm");
    assert_eq!(cost("k"), 6);
}

#[test]
fn an_operation_in_redis_is_one_message_and_one_reply() {
    let (mut proxy, mut redis) = on_redis(json!({}), json!({}));
    assert_eq!(
        redis.retry(&mut proxy, "b"),
        "forwarded",
        "Redis knows the script from here on"
    );

    let mut cost = |key, status| {
        host_calls_of(&mut proxy, &Request::post(key, "b"), status, |proxy| {
            redis.serve(proxy)
        })
    };

    // The first completion also loads its script.
    cost("warm", Some(200));
    assert_eq!(
        [cost("a", Some(200)), cost("a", None)],
        [[27, 6], [16, 4]],
        "a first execution, and a replay"
    );
}

/// Sends a request, and returns its cost. The service answers with `status`, which is `None` for a
/// replay. `serve` lets Redis answer, if that is the store.
fn host_calls_of(
    proxy: &mut Proxy,
    request: &Request,
    status: Option<u16>,
    mut serve: impl FnMut(&mut Proxy),
) -> [usize; 2] {
    let before = proxy.host_calls();
    let id = proxy.send(request);
    serve(proxy);

    if let Some(status) = status {
        // Envoy's router adds this header.
        proxy.respond_with(
            id,
            status,
            &[("x-envoy-upstream-service-time", "1")],
            "paid",
        );
        serve(proxy);
    }

    let after = proxy.host_calls();
    [after[0] - before[0], after[1] - before[1]]
}
