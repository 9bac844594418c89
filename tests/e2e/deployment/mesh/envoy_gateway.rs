//! The files of `envoy/envoy-gateway/` protect payments in a real Envoy, configured by a model of
//! Envoy Gateway.

use serde_json::{Value, json};

use testkit::mesh::Role;
use testkit::mesh_site::{Site, payment, resource, secret, workload};
use testkit::*;

use super::{
    PASSWORD, assert_cut_off_payment_runs_once, file, linked_site, native_file, site_with,
};

/// The Gateway's own policy, which refuses requests with the header `x-blocked`.
fn firewall() -> Value {
    let script = r#"function envoy_on_request(request)
        if request:headers():get("x-blocked") then request:respond({[":status"] = "403"}, "firewall") end
    end"#;
    let target = json!({"group": "gateway.networking.k8s.io", "kind": "Gateway", "name": "eg"});
    let spec = json!({"targetRefs": [target], "lua": [{"type": "Inline", "inline": script}]});
    resource("EnvoyExtensionPolicy", "default", "firewall", spec)
}

/// Starts a pod, asserts that both the filter and the Gateway's own policy work in it, and returns
/// it.
async fn assert_protects_behind_the_firewall(site: &mut Site) -> mesh::Proxy {
    site.cluster.apply([firewall()]);
    let pod = site.pod(&workload(Role::EnvoyGateway)).await;
    site.assert_protects(&pod).await;

    let key = unique_key();
    let blocked = ask(
        &pod,
        Protocol::Http1,
        &payment(&key).header("x-blocked", "1"),
    )
    .await;
    assert_eq!(
        (blocked.text().as_str(), site.service.executions_of(&key)),
        ("firewall", 0)
    );

    // The filter's policy is attached to the route, whatever the host. So a request without a key
    // gets 400 even if it names another host.
    assert_eq!(
        ask(
            &pod,
            Protocol::Http1,
            &Request::post("/payments").authority("other.example.com")
        )
        .await
        .status,
        400
    );
    pod
}

#[tokio::test(flavor = "multi_thread")]
async fn the_policy_protects_and_keeps_the_gateways_own_extensions() {
    assert_protects_behind_the_firewall(&mut site_with(file("envoy-gateway/embedded")).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollout_on_redis_refuses_nothing_and_does_not_wait_for_the_link() {
    let redis = Redis::start().await;
    let mut site = linked_site(file("envoy-gateway/redis"), &redis).await;
    let first = assert_protects_behind_the_firewall(&mut site).await;
    let second = site.pod(&workload(Role::EnvoyGateway)).await;
    // This stops `first` as a rollout does, while clients pay.
    site.roll_out(first, &second).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_store_is_reached_through_a_backend_and_a_wrong_cluster_name_runs_nothing() {
    let redis = Redis::start().await;
    let webdis = Webdis::start(redis.addr()).await;
    // The file reaches Webdis, an HTTP gateway to Redis, as its policy's backend "records". That
    // name is part of the cluster that the filter is told to call.
    let site_of = async |alias: &str| {
        let mut resources = file("envoy-gateway/backends");
        replace_text(&mut resources, "250ms", "8s");
        resources[1]["spec"]["backends"][0]["name"] = json!(alias);
        let mut site = site_with(resources).await;
        site.cluster.apply([resource(
            "Service",
            "default",
            "webdis",
            json!({"ports": [{"port": 7379}]}),
        )]);
        site.cluster
            .set_endpoints("webdis.default.svc.cluster.local", &[webdis.addr()]);
        site
    };

    assert_protects_behind_the_firewall(&mut site_of("records").await).await;
    assert!(redis.command("KEYS *").await.contains("idem:"));

    // Under another name, the filter's cluster doesn't exist.
    let (renamed, key) = (site_of("other").await, unique_key());
    let pod = renamed.pod(&workload(Role::EnvoyGateway)).await;
    let refused = ask(&pod, Protocol::Http1, &payment(&key)).await;
    assert_eq!(
        (refused.kind(), renamed.service.executions_of(&key)),
        (refusal(503, "store-unavailable"), 0)
    );
}

/// These tests need the native module.
mod native_only {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn the_native_module_protects_without_a_patch_policy() {
        let redis = Redis::start().await;
        let mut site = site_with(native_file("envoy-gateway/native", &redis).await).await;
        site.cluster.push_image(
            "REGISTRY/envoy-idempotency-native:VERSION",
            native::folder(),
        );
        site.cluster.apply([secret(
            "envoy-gateway-system",
            "idempotency-redis",
            "password",
            PASSWORD,
        )]);

        let pod = assert_protects_behind_the_firewall(&mut site).await;
        assert_cut_off_payment_runs_once(
            &site,
            &redis,
            site.pod(&workload(Role::EnvoyGateway)).await,
            &pod,
        )
        .await;
    }
}
