//! A gateway's execution listener matches the route a second time, and refuses the request if it
//! gets a different route.
//!
//! The clients' listener chooses a route for a detached request, and the filter then sends it
//! through the execution listener, which has the same routes and answers 403 if it chooses a
//! different one. If the routes are only changing, the client gets 503 instead, so that it retries.

use serde_json::{Value, json};

use testkit::mesh::{self, Proxy, Role};
use testkit::mesh_site::{HOST, payment, resource, workload};
use testkit::{Protocol, Reply, ask, ask_until_decided, unique_key};

use crate::release::{Release, route_patch};

/// A gateway with `detached`, and with `route` merged into its routes.
async fn gateway(route: Value) -> Release {
    let values = json!({"detached": true, "routeTable": "http.8080"});
    let mut release = Release::install(Role::Gateway, values).await;

    let spec = route_patch("GATEWAY", &route);
    let patch = resource("EnvoyFilter", "istio-system", "routes", spec);
    release.site.cluster.apply([patch]);
    release
}

/// The statuses of a payment and of its retry.
async fn pay_twice(pod: &Proxy, key: &str) -> [u16; 2] {
    let first = ask(pod, Protocol::Http1, &payment(key)).await;
    let (retry, _) = ask_until_decided(pod, Protocol::Http1, &payment(key)).await;
    [first.status, retry.status]
}

#[tokio::test(flavor = "multi_thread")]
async fn a_route_that_has_just_changed_invites_a_retry() {
    let release = gateway(json!({"name": "first"})).await;
    let site = &release.site;
    let configuration = mesh::translate(&site.cluster, &workload(Role::Gateway));
    // In the first proxy, a change of the route's name has reached only the clients' listener.
    let (changing, settled) = tokio::join!(
        Proxy::start(
            &site.cluster,
            configuration.with_clients_routes_named("second")
        ),
        release.pod(),
    );

    let key = unique_key();
    assert_eq!(pay_twice(&changing, &key).await, [503, 503]);
    assert_eq!(site.service.executions_of(&key), 0);

    // The key was released, so the retry runs on a proxy whose listeners agree.
    assert_eq!(pay_twice(&settled, &key).await, [200, 200]);
    assert_eq!(site.service.executions_of(&key), 1);
}

/// A 403 of the route's fault filter must not become the 503 of a changed route.
#[tokio::test(flavor = "multi_thread")]
async fn a_403_from_the_route_is_passed_on_unchanged() {
    let fault = json!({
        "@type": "type.googleapis.com/envoy.extensions.filters.http.fault.v3.HTTPFault",
        "abort": {"http_status": 403, "percentage": {"numerator": 100}},
    });
    let release =
        gateway(json!({"typed_per_filter_config": {"envoy.filters.http.fault": fault}})).await;

    let key = unique_key();
    assert_eq!(pay_twice(&release.pod().await, &key).await, [403, 403]);
    assert_eq!(release.site.service.executions_of(&key), 0);
}

/// The service answers with a redirect, which Envoy follows by itself. The execution listener
/// refuses that second pass. The payment has run by then, so its key must stay blocked.
#[tokio::test(flavor = "multi_thread")]
async fn a_redirected_payment_runs_once_under_any_header_prefix() {
    let policy = json!({"redirect_response_codes": [303]});
    let release = gateway(json!({"route": {"internal_redirect_policy": policy}})).await;
    let site = &release.site;
    let receipt = format!("http://{HOST}/payments/receipt");
    site.service
        .respond("/", Reply::status(303).header("location", receipt));

    // Envoy's own headers begin with `x-envoy`, unless the bootstrap sets another prefix.
    for prefix in ["x-envoy", "x-shop"] {
        let configuration = mesh::translate(&site.cluster, &workload(Role::Gateway));
        let pod = Proxy::start(&site.cluster, configuration.with_header_prefix(prefix)).await;

        let key = unique_key();
        let statuses = pay_twice(&pod, &key).await;
        let runs = site.service.executions_of(&key);
        // The payment gets the listener's 403, and its retry gets 424 for the failed record.
        assert_eq!((statuses, runs), ([403, 424], 1), "{prefix}");
    }
}
