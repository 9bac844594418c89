//! What a request costs in host calls, which are the filter's calls into Envoy. Each call that
//! returns bytes makes Envoy enter the module once more for memory, which costs as much as ten
//! calls that return none.
//!
//! The expected numbers are measured, not derived: they are here so that no new call goes
//! unnoticed.

use serde_json::json;
use simulation::proxy::{Memory, Proxy, Request, grpc_frame};

use super::{configuration, with_rule};
use crate::MORE_FOLLOWS;
use crate::redis::on_redis;

/// The host calls of one request.
#[derive(Debug, PartialEq, Eq)]
struct Cost {
    calls: usize,
    /// How many of those calls return bytes.
    with_bytes: usize,
}

/// The service receives the request, and answers 200.
const SERVICE_ANSWERS: Option<u16> = Some(200);
/// The filter replays a response, so the service has nothing to answer.
const REPLAYED: Option<u16> = None;

/// A request outside the path `/pay`, to which the rules in this file don't apply.
fn uncovered() -> Request {
    Request::post("k", "b")
        .with(":path", "/other")
        .without("idempotency-key")
}

#[test]
#[rustfmt::skip]
fn each_kind_of_request_makes_exactly_these_host_calls() {
    let mut proxy = with_rule(json!({"match": {"methods": ["POST"], "path": {"prefix": "/pay"}}}));
    // This runs the key `k`, which is replayed below, and makes the calls that only a worker's
    // first request needs.
    proxy.execute(200, "warm");
    let get = Request::post("k", "").with(":method", "GET");

    for (kind, request, answer, expected) in [
        ("a safe request", get, SERVICE_ANSWERS, Cost { calls: 1, with_bytes: 1 }),
        ("a request that no rule covers", uncovered(), SERVICE_ANSWERS, Cost { calls: 2, with_bytes: 1 }),
        ("a first execution", Request::post("another", "b"), SERVICE_ANSWERS, Cost { calls: 23, with_bytes: 5 }),
        ("a replay", Request::post("k", "b"), REPLAYED, Cost { calls: 14, with_bytes: 5 }),
    ] {
        assert_eq!(host_calls_of(&mut proxy, &request, answer, |_| {}), expected, "{kind}");
    }
}

#[test]
fn without_route_metadata_an_uncovered_request_makes_one_host_call() {
    let config = configuration(
        &json!({"route_metadata": false}),
        &json!({"match": {"path": {"prefix": "/pay"}}}),
    );
    let mut proxy = Proxy::new(&Memory::default(), &config);

    let cost = host_calls_of(&mut proxy, &uncovered(), SERVICE_ANSWERS, |_| {});

    assert_eq!(
        cost,
        Cost {
            calls: 1,
            with_bytes: 1
        }
    );
}

/// A plain first execution makes five host calls that return bytes. A gRPC call makes one more, to
/// read the response's trailers.
#[test]
fn a_call_that_succeeds_reads_only_its_trailers_more_than_a_request() {
    let mut proxy = with_rule(json!({"grpc": "protect"}));
    // A worker's first request makes extra calls, so the second is measured.
    run_grpc_call(&mut proxy, "warm");

    let calls_with_bytes = run_grpc_call(&mut proxy, "k");

    assert_eq!(calls_with_bytes, 6);
}

/// Runs a successful gRPC call, and returns how many of its host calls return bytes.
fn run_grpc_call(proxy: &mut Proxy, key: &str) -> usize {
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
}

#[test]
fn an_operation_in_redis_is_one_message_and_one_reply() {
    let (mut proxy, mut redis) = on_redis(json!({}), json!({}));
    // Redis has to load the script for claims and the one for completions. These two requests make
    // it do so, and are not measured.
    assert_eq!(redis.retry(&mut proxy, "b"), "forwarded");
    let warm_up = Request::post("warm", "b");
    host_calls_of(&mut proxy, &warm_up, SERVICE_ANSWERS, |proxy| {
        redis.serve(proxy)
    });

    let payment = Request::post("a", "b");
    let first_execution = host_calls_of(&mut proxy, &payment, SERVICE_ANSWERS, |proxy| {
        redis.serve(proxy)
    });
    assert_eq!(
        first_execution,
        Cost {
            calls: 29,
            with_bytes: 6
        }
    );

    let replay = host_calls_of(&mut proxy, &payment, REPLAYED, |proxy| redis.serve(proxy));
    assert_eq!(
        replay,
        Cost {
            calls: 17,
            with_bytes: 4
        }
    );
}

/// Sends a request, and returns its cost. The service answers with `status`, which is `None` for a
/// replay. `serve` lets Redis answer, if that is the store.
fn host_calls_of(
    proxy: &mut Proxy,
    request: &Request,
    status: Option<u16>,
    mut serve: impl FnMut(&mut Proxy),
) -> Cost {
    let [calls_before, with_bytes_before] = proxy.host_calls();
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

    let [calls, with_bytes] = proxy.host_calls();
    Cost {
        calls: calls - calls_before,
        with_bytes: with_bytes - with_bytes_before,
    }
}
