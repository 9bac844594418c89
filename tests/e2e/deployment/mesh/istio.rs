//! The files of `envoy/istio/` protect payments in a real Envoy, configured by a model of Istio.

use std::time::Duration;

use serde_json::{Value, json};

use testkit::mesh::{Role, Workload, translate};
use testkit::mesh_site::{HOST, SERVICE, Site, payment, resource, workload};
use testkit::*;

use super::{
    PASSWORD, REDIS_HOST, assert_cut_off_payment_runs_once, file, linked_site, native_file,
    site_with,
};

/// A gateway with Istio's profile for connections from the internet.
fn edge_gateway() -> Workload {
    let mut gateway = workload(Role::Gateway);
    gateway.annotations["proxy.istio.io/config"] = json!("connectionSettings: { profile: EDGE }");
    gateway
}

/// Starts a gateway that also serves `shop.example.com` with the same path, and asserts that the
/// filter protects only `HOST`. Returns the site and the gateway's pod.
async fn assert_protects_only_its_host(mut site: Site, gateway: &Workload) -> (Site, mesh::Proxy) {
    let route = json!({"route": [{"destination": {"host": SERVICE, "port": {"number": 8080}}}]});
    let spec = json!({"hosts": ["shop.example.com"], "gateways": ["istio-system/public"], "http": [route]});
    site.cluster
        .apply([resource("VirtualService", "default", "shop", spec)]);
    let pod = site.pod(gateway).await;
    site.assert_protects(&pod).await;

    // Without a key, the other team's host passes, and each spelling of ours gets 400.
    let without_key = |host: &str| Request::post("/payments").authority(host);
    assert!(
        ask(&pod, Protocol::Http1, &without_key("shop.example.com"))
            .await
            .ran()
    );
    for spelling in [HOST, "PAYMENTS.example.com:8443"] {
        assert_eq!(
            ask(&pod, Protocol::Http1, &without_key(spelling))
                .await
                .status,
            400,
            "{spelling}"
        );
    }
    (site, pod)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_envoy_filter_protects_an_edge_gateway_whose_retries_repeat_nothing() {
    let site = site_with(file("istio/envoyfilter-embedded")).await;
    let (site, pod) = assert_protects_only_its_host(site, &edge_gateway()).await;

    assert_retries_repeat_nothing_that_reached_the_service(&site, &pod).await;
    assert_a_client_can_retry_past_an_ended_endpoint(&site, &pod).await;
}

/// The service answers 503, answers the gRPC status UNAVAILABLE (14), or hangs up.
async fn assert_retries_repeat_nothing_that_reached_the_service(site: &Site, pod: &mesh::Proxy) {
    for reply in [
        Reply::echo(503),
        Reply::echo(200).header("grpc-status", "14"),
        Reply::hang_up(),
    ] {
        let key = unique_key();
        site.service.respond(&payment(&key).path, reply);
        ask(pod, Protocol::Http1, &payment(&key)).await;
        assert_eq!(site.service.executions_of(&key), 1);
    }
}

/// Nothing listens at one of the service's two endpoints. The gateway makes one attempt, and the
/// client's retry reaches the other endpoint.
async fn assert_a_client_can_retry_past_an_ended_endpoint(site: &Site, pod: &mesh::Proxy) {
    let ended = Port::new();
    pod.set_endpoints(SERVICE, &[ended.addr(), site.service.addr()])
        .await;

    let key = poll_until(PATIENCE, "a payment goes to the ended pod", async || {
        let key = unique_key();
        let answer = ask(pod, Protocol::Http1, &payment(&key)).await;
        (answer.status == 503).then_some(key)
    })
    .await;
    assert_eq!(site.service.executions_of(&key), 0);

    eventually("its retry runs", async || {
        ask(pod, Protocol::Http1, &payment(&key)).await.ran()
    })
    .await;
    assert_eq!(site.service.executions_of(&key), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollout_of_gateways_on_redis_refuses_nothing_and_runs_nothing_twice() {
    let redis = Redis::start().await;
    let gateway = workload(Role::Gateway).patched(&file("istio/gateway-drain")[0]);
    let site = linked_site(file("istio/envoyfilter-redis"), &redis).await;

    // With the patch, a gateway that stops has longer to finish than any route's timeout.
    let configuration = translate(&site.cluster, &gateway);
    assert!(
        configuration
            .routes()
            .iter()
            .all(|route| route["route"]["timeout"] == "15s")
    );
    assert!(configuration.time_to_finish() > Duration::from_secs(15));

    // A second site reaches the same Redis in the other way, and has the same service.
    let in_mesh = redis_file_with_istios_cluster();
    let mut other_site = linked_site(in_mesh, &redis).await;
    other_site
        .cluster
        .set_endpoints(SERVICE, &[site.service.addr()]);

    let (first, second, third) = tokio::join!(
        site.pod(&gateway),
        site.pod(&gateway),
        other_site.pod(&gateway)
    );
    site.assert_protects(&first).await;
    // The first pod stops in good order, and the second is killed during a payment. The third gets
    // their retries.
    site.roll_out(first, &third).await;
    assert_cut_off_payment_runs_once(&site, &redis, second, &third).await;
}

/// The file for Redis, changed to reach Redis through Istio's own cluster instead of the file's.
fn redis_file_with_istios_cluster() -> Value {
    let mut in_mesh = file("istio/envoyfilter-redis");
    let patches = in_mesh[0]["spec"]["configPatches"].as_array_mut().unwrap();
    patches.retain(|patch| patch["patch"]["value"]["name"] != "idempotency-redis");
    let routes = patches.iter_mut().find_map(|patch| {
        patch.pointer_mut("/patch/value/filter_chains/0/filters/0/typed_config/prefix_routes")
    });
    routes.unwrap()["catch_all_route"]["cluster"] = json!(format!("outbound|6379||{REDIS_HOST}"));
    in_mesh
}

#[tokio::test(flavor = "multi_thread")]
async fn the_plugins_protect_a_gateway_and_compare_bodies() {
    for name in ["istio/wasmplugin", "istio/trafficextension"] {
        assert_protects_only_its_host(site_with(file(name)).await, &workload(Role::Gateway)).await;
    }
}

/// The file of 0.2.0 has `mode: SERVER`, which selects no gateway, so nothing protects the payment.
#[tokio::test(flavor = "multi_thread")]
async fn the_legacy_wasm_plugin_is_not_inserted_on_a_gateway() {
    let site = site_with(json!(documents_of(
        "tests/e2e/deployment/mesh/released-wasmplugin.yaml"
    )))
    .await;
    let gateway = workload(Role::Gateway);
    assert!(
        translate(&site.cluster, &gateway)
            .filters()
            .iter()
            .all(|name| !name.contains("idempotency"))
    );

    let (pod, key) = (site.pod(&gateway).await, unique_key());
    for _ in 0..2 {
        assert!(ask(&pod, Protocol::Http1, &payment(&key)).await.ran());
    }
    assert_eq!(site.service.executions_of(&key), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_pod_that_cannot_download_the_module_runs_nothing() {
    // Each file with the status that a request gets while the module is missing.
    for (name, status) in [
        ("istio/envoyfilter-embedded", 500),
        ("istio/wasmplugin", 403),
    ] {
        let mut resources = file(name);
        replace_text(&mut resources, ":VERSION", ":missing");
        let site = site_with(resources).await;
        let (pod, key) = (site.pod(&workload(Role::Gateway)).await, unique_key());
        let answer = ask(&pod, Protocol::Http1, &payment(&key)).await;
        assert_eq!(
            (answer.status, site.service.executions_of(&key)),
            (status, 0),
            "{name}"
        );
    }
}

/// These tests need the native module.
mod native_only {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn the_native_module_protects_an_edge_gateway() {
        let redis = Redis::start().await;
        let mut gateway = edge_gateway();
        gateway
            .env
            .push(("REDIS_PASSWORD".to_owned(), PASSWORD.to_owned()));
        gateway
            .mounts
            .push(("/etc/envoy-modules".to_owned(), native::folder()));
        let site = site_with(native_file("istio/envoyfilter-native", &redis).await).await;
        let (site, pod) = assert_protects_only_its_host(site, &gateway).await;
        assert_cut_off_payment_runs_once(&site, &redis, site.pod(&gateway).await, &pod).await;
    }
}
