//! What one `helm install` must give on each target (kind of proxy).

use serde_json::{Value, json};

use testkit::mesh::{self, Proxy, Role};
use testkit::mesh_site::{SERVICE, payment, secret, workload};
use testkit::{Protocol, ask, ask_until_decided, eventually, unique_key};

use crate::helm_test;
use crate::release::{Release, TOKEN, render};

/// Replays, a race across two proxies, a client that leaves, and rollouts of proxies and store.
async fn keeps_the_guarantee(role: Role) {
    let mut release = Release::install(role, json!({})).await;
    let (first, second, third) = tokio::join!(release.pod(), release.pod(), release.pod());
    let site = &release.site;
    site.assert_protects(&first).await;
    site.assert_race_runs_once([&first, &second]).await;
    // `helm test` has the same arguments for all targets, so one of them is enough.
    if matches!(role, Role::Gateway) {
        helm_test::assert_passes_only_with_the_filter(site, [&first, &second]).await;
    }

    // A client leaves while its payment runs, and Envoy cancels the request. The outcome is
    // unknown, so the retry gets 424, and the service has run once.
    let (key, request) = site.running(&first).await.leave();
    let (retry, _) = ask_until_decided(&second, Protocol::Http1, &request).await;
    assert_eq!(
        (retry.status, site.service.executions_of(&key)),
        (424, 1),
        "{retry:?}"
    );

    // A proxy stops, then each pod of the store is replaced, and then another proxy stops.
    site.roll_out(first, &second).await;
    release.roll_out_store([&second, &third]).await;
    release.site.roll_out(second, &third).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn istio_gateway_keeps_the_guarantee() {
    keeps_the_guarantee(Role::Gateway).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn istio_sidecar_keeps_the_guarantee() {
    keeps_the_guarantee(Role::Sidecar).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn istio_waypoint_keeps_the_guarantee() {
    keeps_the_guarantee(Role::Waypoint).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn envoy_gateway_keeps_the_guarantee() {
    keeps_the_guarantee(Role::EnvoyGateway).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn with_detached_direct_a_client_that_timed_out_gets_the_response_on_its_retry() {
    let release = Release::install(Role::Gateway, json!({"detachedDirect": [SERVICE]})).await;
    let (site, (first, second)) = (&release.site, tokio::join!(release.pod(), release.pod()));
    site.assert_protects(&first).await;

    // The service answers only after the client has left.
    let running = site.running(&first).await;
    let barrier = running.barrier.clone();
    let (key, _) = running.leave();
    eventually("Envoy has seen the client leave", async || {
        first.open_connections().await == 0
    })
    .await;
    barrier.open();
    let (retry, _) = ask_until_decided(&second, Protocol::Http1, &payment(&key)).await;
    assert_eq!(
        (
            retry.status,
            retry.is_replay(),
            site.service.executions_of(&key)
        ),
        (200, true, 1),
        "{retry:?}"
    );

    // The service doesn't take the filter's own request for an internal one.
    assert_eq!(
        site.service
            .executions(|seen| seen.header("x-envoy-internal").is_some()),
        0
    );

    site.roll_out(first, &second).await;
}

/// The sidecar doesn't normalize paths here, so the execution listener must not do so either.
#[tokio::test(flavor = "multi_thread")]
async fn a_detached_request_keeps_the_path_that_the_policies_have_seen() {
    let release = Release::install(Role::Sidecar, json!({"detached": true})).await;
    let site = &release.site;
    let configuration = mesh::translate(&site.cluster, &workload(Role::Sidecar));
    let pod = Proxy::start(&site.cluster, configuration.without_path_normalization()).await;

    let key = unique_key();
    let mut request = payment(&key);
    request.path = "/payments/../other".to_owned();
    ask(&pod, Protocol::Http1, &request).await;

    let runs = site.service.runs_of(&key);
    let paths: Vec<_> = runs.iter().map(|seen| &seen.path).collect();
    assert_eq!(paths, [&request.path]);

    // The request did go through the execution listener.
    let hops = "http.idempotency_execute.downstream_rq_total";
    assert_eq!(pod.stats(hops).await[hops], 1);
}

/// Asserts that `validate --strict`, with these further flags, accepts the rendered chart.
pub fn assert_valid(role: Role, values: &Value, flags: &[&str]) {
    let file = tempfile::Builder::new().suffix(".yaml").tempfile().unwrap();
    std::fs::write(&file, render(role, values)).unwrap();
    let ended = testkit::cli::command(&[])
        .args(["validate", "--strict"])
        .args(flags)
        .arg(file.path())
        .output()
        .unwrap();
    let printed = [ended.stdout, ended.stderr].concat();
    assert!(
        ended.status.success(),
        "{role:?} with {values}:\n{}",
        String::from_utf8_lossy(&printed)
    );
}

#[test]
fn validate_has_no_finding_in_any_target() {
    for role in [
        Role::Gateway,
        Role::Sidecar,
        Role::Waypoint,
        Role::EnvoyGateway,
    ] {
        assert_valid(role, &json!({}), &[]);
    }
}

/// `detachedDirect` bypasses the gateway's routes. They are not in the chart, so `validate` warns
/// that it can't check them.
#[test]
fn validate_accepts_detached_direct_if_its_unchecked_routes_are_allowed() {
    assert_valid(
        Role::Gateway,
        &json!({"detachedDirect": [SERVICE]}),
        &["--allow", "direct-unchecked"],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_store_takes_the_previous_token_beside_a_new_one() {
    const NEW_TOKEN: &str = "the-token-that-new-proxies-present";

    let mut release = Release::install(Role::EnvoyGateway, json!({})).await;
    let old = release.pod().await;

    // The store's pods restart with both tokens, while the old proxy still presents the previous
    // one.
    let mut of_store = secret("default", "idempotency-store", "token", NEW_TOKEN);
    of_store["stringData"]["previous-token"] = json!(TOKEN);
    release.site.cluster.apply([of_store]);
    release.roll_out_store([&old, &old]).await;

    // A new proxy presents the new token, and both share the records.
    let of_proxies = secret(
        "envoy-gateway-system",
        "idempotency-store",
        "token",
        NEW_TOKEN,
    );
    let new = release.pod_with(vec![of_proxies]).await;
    release.site.assert_race_runs_once([&old, &new]).await;
}
