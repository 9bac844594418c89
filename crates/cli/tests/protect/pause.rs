//! The routes by which `protect` lets a restart pause the payments of one cluster.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use testkit::merge::parse_yaml;
use testkit::{
    FakeService, Protocol, Redis, Request, ask, assert_runs_once, eventually, move_cluster,
    new_payment,
};

use super::{Folder, REDIS, SHOP};

const H1: Protocol = Protocol::Http1;
const MANAGER: &str = "/filter_chains/0/filters/0/typed_config";
const SETTINGS: &str = "idempotency.yaml";

/// A bootstrap that sends `/payments` to the cluster `shop`, and `/refunds` by this action. It also
/// has the cluster `bank`.
fn shop_with_refunds(action: &Value) -> Value {
    let mut bootstrap = parse_yaml(SHOP);
    route_table(&mut bootstrap, 0)["virtual_hosts"][0]["routes"] = json!([
        {"match": {"prefix": "/payments"}, "route": {"cluster": "shop"}},
        {"match": {"prefix": "/refunds"}, "route": action},
    ]);

    let mut bank = bootstrap["static_resources"]["clusters"][0].clone();
    bank["name"] = json!("bank");
    add_resource(&mut bootstrap, "clusters", bank);
    bootstrap
}

fn route_table(bootstrap: &mut Value, listener: usize) -> &mut Value {
    let listener = &mut bootstrap["static_resources"]["listeners"][listener];

    &mut listener.pointer_mut(MANAGER).unwrap()["route_config"]
}

fn add_resource(bootstrap: &mut Value, kind: &str, resource: Value) {
    let resources = bootstrap["static_resources"][kind].as_array_mut();
    resources.unwrap().push(resource);
}

/// Protects the bootstrap with a second rule, for `/refunds`, which has `refund_settings`.
fn protect(bootstrap: &Value, envoy_settings: &[&str], refund_settings: &str) -> Folder {
    let folder = Folder::new(envoy_settings);
    let rule = format!(
        "- {{ name: refunds, match: {{ path: {{ prefix: /refunds }} }}, scope: shared, {refund_settings} }}\n"
    );
    folder.0.put(SETTINGS, &(folder.text(SETTINGS) + &rule));
    folder.0.put("envoy.yaml", &format!("{bootstrap:#}"));

    folder.protect_offline().expect(0, "wrote protected.yaml");
    folder
}

/// Lists the clusters whose runtime key is in this JSON, in alphabetical order.
fn pausable_clusters(json: &str) -> Vec<&str> {
    let names: BTreeSet<&str> = json
        .split('"')
        .filter_map(|text| text.strip_prefix("idempotency.pause."))
        .collect();

    names.into_iter().collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pause_refuses_only_the_new_payments_of_its_cluster() {
    let redis = Redis::start().await;
    let shop = FakeService::start().await;
    let bank = FakeService::start().await;
    let weighted = json!({"weighted_clusters": {"clusters": [{"name": "bank", "weight": 1}]}});
    let mut bootstrap = shop_with_refunds(&weighted);
    move_cluster(&mut bootstrap, "bank", bank.addr());
    bootstrap["layered_runtime"] = json!({"layers": [{"name": "admin", "admin_layer": {}}]});

    let store = format!("store: redis://{}", redis.addr());
    let folder = protect(&bootstrap, &[&store], "execution: detached");
    let envoy = folder.start_envoy(&shop).await;
    let dump = envoy.admin_get("/config_dump").await;
    assert_eq!(pausable_clusters(&dump), ["bank", "shop"]);

    for (cluster, service, path, other_service, other_path) in [
        ("shop", &shop, "/payments", &bank, "/refunds"),
        ("bank", &bank, "/refunds", &shop, "/payments"),
    ] {
        let (_, completed) = new_payment(path);
        let response = ask(&envoy, H1, &completed).await;
        envoy.settled().await;

        let set_key = format!("/runtime_modify?idempotency.pause.{cluster}=");
        envoy.admin_post(&format!("{set_key}100")).await;
        eventually("the pause", async || {
            ask(&envoy, H1, &new_payment(path).1).await.status == 503
        })
        .await;

        // The route answers before it has read a large body.
        let (key, paused) = new_payment(path);
        let paused = paused.body("x".repeat(200_000));
        assert_eq!(ask(&envoy, H1, &paused).await.status, 503);
        assert_eq!(service.executions_of(&key), 0);
        assert!(ask(&envoy, H1, &completed).await.replays(&response));
        assert!(ask(&envoy, H1, &Request::get(path)).await.ran());
        assert_runs_once(&envoy, other_service, other_path).await;

        envoy.admin_post(&set_key).await;
        eventually("the retry runs", async || {
            ask(&envoy, H1, &paused).await.ran()
        })
        .await;
        assert_eq!(service.executions_of(&key), 1);
    }
}

#[test]
fn a_cluster_has_no_pause_if_some_of_its_payments_could_escape_it() {
    let to_bank = json!({"cluster": "bank"});
    let clusters = json!([{"name": "bank", "weight": 1}, {"name": "shop", "weight": 1}]);
    let to_both = json!({"weighted_clusters": {"clusters": clusters}});
    let by_header = json!({"cluster_header": "x-cluster"});
    let redirecting = json!({"cluster": "bank", "internal_redirect_policy": {}});

    for (action, refund_settings, expected) in [
        (&to_both, "execution: detached", &["bank", "shop"][..]),
        (&to_both, "mode: \"off\"", &["shop"]),
        (&to_both, "execution: inline", &[]),
        (&to_bank, "execution: inline", &["shop"]),
        (
            &to_bank,
            "execution: detached, mode: shadow",
            &["bank", "shop"],
        ),
        (&by_header, "execution: inline", &[]),
        (&redirecting, "execution: inline", &[]),
    ] {
        let mut bootstrap = shop_with_refunds(action);
        // `protect` refuses a file in which a client can choose the cluster.
        route_table(&mut bootstrap, 0)["internal_only_headers"] = json!(["x-cluster"]);
        let folder = protect(&bootstrap, &[REDIS], refund_settings);

        let output = folder.output().to_string();
        assert_eq!(
            pausable_clusters(&output),
            expected,
            "{action}, {refund_settings}"
        );
    }
}

#[test]
fn an_inline_route_in_another_listener_prevents_the_pause_of_its_cluster() {
    let mut bootstrap = shop_with_refunds(&json!({"cluster": "bank"}));
    let mut partners = bootstrap["static_resources"]["listeners"][0].clone();
    partners["name"] = json!("partners");
    partners["address"]["socket_address"]["port_value"] = json!(10001);
    add_resource(&mut bootstrap, "listeners", partners);

    // The execution listener lacks the client's certificate, so this route runs inline.
    route_table(&mut bootstrap, 1)["virtual_hosts"][0]["routes"][0]["request_headers_to_add"] =
        json!([{"header": {"key": "x-user", "value": "%DOWNSTREAM_PEER_SUBJECT%"}}]);

    let settings = [REDIS, "listeners: [ingress, partners]"];
    let folder = protect(&bootstrap, &settings, "execution: detached");
    assert_eq!(pausable_clusters(&folder.output().to_string()), ["bank"]);
}

#[test]
fn a_member_of_a_covered_aggregate_cluster_has_no_pause() {
    let mut bootstrap = shop_with_refunds(&json!({"cluster": "failover"}));
    let members = json!({
        "@type": "type.googleapis.com/envoy.extensions.clusters.aggregate.v3.ClusterConfig",
        "clusters": ["bank", "shop"],
    });
    let failover = json!({
        "name": "failover",
        "lb_policy": "CLUSTER_PROVIDED",
        "cluster_type": {"name": "envoy.clusters.aggregate", "typed_config": members},
    });
    add_resource(&mut bootstrap, "clusters", failover);

    let folder = protect(&bootstrap, &[REDIS], "execution: detached");
    assert!(!pausable_clusters(&folder.output().to_string()).contains(&"shop"));
}

#[test]
fn an_execution_listener_that_matches_routes_again_has_no_pause() {
    let mut bootstrap = shop_with_refunds(&json!({"cluster": "bank"}));
    bootstrap["header_prefix"] = json!("x-shop");

    let folder = protect(&bootstrap, &[REDIS], "execution: detached");
    assert!(pausable_clusters(&folder.output().to_string()).is_empty());
}
