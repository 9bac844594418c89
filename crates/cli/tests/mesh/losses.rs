//! No payment runs twice while one of the chart's resources for Istio's proxies is missing.
//!
//! The service always answers 500, and the route would try each request three times.

use serde_json::{Value, json};

use testkit::mesh::Role;
use testkit::mesh_site::{HOST, payment, resource};
use testkit::{Protocol, Reply, Request, ask, ask_until_decided, unique_key};

use crate::release::{Release, route_patch};

/// The route's first attempt and its two retries.
const ALL_ATTEMPTS: usize = 3;

#[derive(Debug, PartialEq)]
struct Outcome {
    /// The status of the first response.
    status: u16,
    /// How often the service ran for the request and its retry together.
    executions: usize,
}

/// Like [`retrying`], with `detached`.
async fn retrying_detached(role: Role, mut values: Value) -> Release {
    values["detached"] = json!(true);
    if role == Role::Gateway {
        values["routeTable"] = json!("http.8080");
    }
    retrying(role, values).await
}

/// A release in front of a service that fails, on a route that retries that.
async fn retrying(role: Role, values: Value) -> Release {
    let context = if role == Role::Gateway {
        "GATEWAY"
    } else {
        "SIDECAR_INBOUND"
    };
    let mut release = Release::install(role, values).await;

    let route = json!({"route": {"retry_policy": {"retry_on": "5xx", "num_retries": 2}}});
    let mut spec = route_patch(context, &route);
    let mut namespace = "istio-system";
    if role == Role::Waypoint {
        spec["targetRefs"] =
            json!([{"group": "gateway.networking.k8s.io", "kind": "Gateway", "name": "waypoint"}]);
        namespace = "default";
    }

    let site = &mut release.site;
    site.cluster
        .apply([resource("EnvoyFilter", namespace, "retries", spec)]);
    site.service.respond("/", Reply::status(500));
    release
}

/// The filter can't detach a request with a header that isn't UTF-8, so this payment runs inline.
fn inline_payment(key: &str) -> Request {
    payment(key).header("x-note", b"caf\xe9")
}

async fn no_loss_repeats_a_payment(role: Role) {
    let release = retrying_detached(role, json!({})).await;
    // The EnvoyFilter `idempotency` gives a waypoint the store's cluster, so without it the store
    // is unavailable. The other proxies still run the payment once, and pass on the service's 500.
    let without_patches = if role == Role::Waypoint {
        Outcome {
            status: 503,
            executions: 0,
        }
    } else {
        Outcome {
            status: 500,
            executions: 1,
        }
    };

    for (kind, name, wanted) in [
        // Without the filter, the backstop refuses the payment.
        (
            "WasmPlugin",
            "idempotency",
            Outcome {
                status: 503,
                executions: 0,
            },
        ),
        // Without the body reader, the filter refuses it as misconfigured.
        (
            "WasmPlugin",
            "idempotency-body-reader",
            Outcome {
                status: 500,
                executions: 0,
            },
        ),
        ("EnvoyFilter", "idempotency", without_patches),
        // Without the backstop, the filter works as usual, and the 500 is the service's.
        (
            "EnvoyFilter",
            "idempotency-backstop",
            Outcome {
                status: 500,
                executions: 1,
            },
        ),
    ] {
        let pod = release.pod_without(kind, name).await;
        let service = &release.site.service;

        // Control: the route does retry a request that no rule covers.
        let key = unique_key();
        let uncovered = Request::get("/payments").authority(HOST).key(&key);
        ask(&pod, Protocol::Http1, &uncovered).await;
        assert_eq!(
            service.executions_of(&key),
            ALL_ATTEMPTS,
            "without {kind} {name}"
        );

        for request in [payment, inline_payment] {
            let key = unique_key();
            let first = ask(&pod, Protocol::Http1, &request(&key)).await;
            ask_until_decided(&pod, Protocol::Http1, &request(&key)).await;

            let outcome = Outcome {
                status: first.status,
                executions: service.executions_of(&key),
            };
            assert_eq!(outcome, wanted, "without {kind} {name}: {first:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn on_a_gateway() {
    no_loss_repeats_a_payment(Role::Gateway).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn in_a_sidecar() {
    no_loss_repeats_a_payment(Role::Sidecar).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn on_a_waypoint() {
    no_loss_repeats_a_payment(Role::Waypoint).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rule_that_trusts_the_retries_of_a_sidecar_keeps_them() {
    let values = json!({"filter": {"defaults": {"trust_route_retries": true}}});
    let release = retrying_detached(Role::Sidecar, values).await;
    let pod = release.pod().await;

    let key = unique_key();
    ask(&pod, Protocol::Http1, &inline_payment(&key)).await;
    assert_eq!(release.site.service.executions_of(&key), ALL_ATTEMPTS);
}

#[tokio::test(flavor = "multi_thread")]
async fn with_the_default_values_a_route_that_retries_runs_a_payment_once() {
    for role in [Role::Gateway, Role::Sidecar, Role::Waypoint] {
        let release = retrying(role, json!({})).await;
        let pod = release.pod().await;
        let service = &release.site.service;

        let key = unique_key();
        let uncovered = Request::get("/payments").authority(HOST).key(&key);
        ask(&pod, Protocol::Http1, &uncovered).await;
        assert_eq!(service.executions_of(&key), ALL_ATTEMPTS, "{role:?}");

        let key = unique_key();
        let first = ask(&pod, Protocol::Http1, &payment(&key)).await;
        let (retry, _) = ask_until_decided(&pod, Protocol::Http1, &payment(&key)).await;
        assert_eq!((first.status, retry.status), (500, 424), "{role:?}");
        assert_eq!(service.executions_of(&key), 1, "{role:?}");
    }
}
