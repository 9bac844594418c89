//! The chart with a rule for gRPC calls.
//!
//! To replay a call's messages, the module needs a Lua filter behind it: a patch adds it on Istio,
//! and a policy on Envoy Gateway.

use serde_json::{Value, json};

use testkit::deep_merge;
use testkit::grpc::{self, call, call_until_decided, new_call};
use testkit::mesh::{REVOKED, Role};
use testkit::mesh_site::{HOST, SERVICE, resource};

use crate::dry_run::helm::{self, assert_refused};
use crate::release::{Release, render};
use crate::targets::assert_valid;

/// The values that protect gRPC calls in this role, with `more` laid over them.
fn values(role: Role, more: &Value) -> Value {
    let mut values =
        json!({"filter": {"defaults": {"grpc": "protect"}}, "istio": {"hasSafeRetries": true}});
    if role == Role::EnvoyGateway {
        deep_merge(
            &mut values,
            &json!({"routes": [], "grpcRoutes": ["payments"], "envoyGateway": {"lua": true}}),
        );
    }
    deep_merge(&mut values, more);
    values
}

/// The values with which a gateway sends detached calls straight to the service.
fn detached() -> Value {
    json!({"detachedDirect": [SERVICE], "istio": {"grpcServices": [SERVICE]}})
}

/// A call runs once and is replayed, but neither after its grant is revoked nor for another
/// message.
async fn replays_a_call(role: Role, more: Value) {
    let mut release = Release::install(role, values(role, &more)).await;

    add_a_grpc_port_and_route(&mut release);
    let pod = release.pod().await;

    let (key, request) = new_call("/payments.v1.Payments/Pay");
    let request = request.authority(HOST);
    let first = call(&pod, &request).await;
    // The call ends with status 0, which is OK, and one message.
    assert_eq!(
        (first.grpc_status(), first.messages().len()),
        (Some(0), 1),
        "{first:?}"
    );

    let retry = call_until_decided(&pod, &request).await;
    assert!(retry.replays_call(&first), "{retry:?}");

    // The mesh denies a request with this header. 7 is PERMISSION_DENIED.
    assert_eq!(
        call(&pod, &request.clone().header(REVOKED, "1"))
            .await
            .grpc_status(),
        Some(7)
    );

    // The same key with another message is refused. 3 is INVALID_ARGUMENT.
    let other = request.body(grpc::frame(grpc::field(1, "amount=2")));
    assert_eq!(
        call(&pod, &other).await.grpc_kind(),
        grpc::refusal(3, "mismatch")
    );

    assert_eq!(release.site.service.executions_of(&key), 1);
}

/// The service's port speaks gRPC, and Envoy Gateway has a route to it.
fn add_a_grpc_port_and_route(release: &mut Release) {
    let rules = json!([{"backendRefs": [{"name": "payments", "port": 8080}]}]);
    release.site.cluster.apply([
        resource(
            "Service",
            "default",
            "payments",
            json!({"ports": [{"name": "grpc", "port": 8080}]}),
        ),
        resource(
            "GRPCRoute",
            "default",
            "payments",
            json!({"parentRefs": [{"name": "eg"}], "hostnames": [HOST], "rules": rules}),
        ),
    ]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_patch_of_istio_lets_a_sidecar_replay_a_call() {
    replays_a_call(Role::Sidecar, json!({})).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_patch_of_istio_lets_a_gateway_answer_a_detached_call() {
    replays_a_call(Role::Gateway, detached()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_policy_of_envoy_gateway_lets_it_replay_a_call() {
    replays_a_call(Role::EnvoyGateway, json!({})).await;
}

#[test]
fn validate_finds_the_lua_filter_and_only_a_grpc_rule_gets_one() {
    for role in [
        Role::Gateway,
        Role::Sidecar,
        Role::Waypoint,
        Role::EnvoyGateway,
    ] {
        assert_valid(role, &values(role, &json!({})), &[]);
        assert!(
            !render(role, &json!({"envoyGateway": {"lua": true}})).contains("http.lua"),
            "{role:?}"
        );
    }
}

#[test]
fn envoy_gateway_may_do_without_lua_if_the_warning_is_allowed() {
    let without = values(Role::EnvoyGateway, &json!({"envoyGateway": {"lua": false}}));
    assert!(!render(Role::EnvoyGateway, &without).contains("needs-body"));
    assert_valid(Role::EnvoyGateway, &without, &["--allow", "grpc-lua"]);
}

#[test]
fn values_that_would_break_calls_or_run_them_twice_are_refused() {
    // Each row has a target, values, and the advice in the refusal. `values` sets `hasSafeRetries`,
    // so the first two rows must turn it off. The module stops the retries that it doesn't trust.
    let unsafe_retries = json!({"istio": {"hasSafeRetries": false}, "filter": {"defaults": {"trust_route_retries": true}}});
    #[rustfmt::skip]
    let rows = [
        ("istio-gateway", unsafe_retries.clone(), "set `istio.hasSafeRetries`"),
        ("istio-waypoint", unsafe_retries, "set `istio.hasSafeRetries`"),
        ("istio-gateway", json!({"detachedDirect": [SERVICE]}), "set `istio.grpcServices`"),
        ("istio-gateway", json!({"istio": {"grpcServices": [SERVICE]}}), "add it to `detachedDirect`"),
        ("istio-sidecar", json!({"grpcRoutes": ["payments"]}), "remove `grpcRoutes`"),
        ("envoy-gateway", json!({"grpcRoutes": ["a"], "filter": {"defaults": {"grpc": "reject"}}}), "to protect: without"),
    ];
    for (target, more, advice) in rows {
        assert_refused(
            helm::render(target, &values(Role::Gateway, &more).to_string()),
            advice,
        );
    }
}
