//! The alerts on Envoy's own metrics, with the names and the statistics that a mesh gives its
//! proxies.

use serde_json::{Value, json};
use testkit::*;

use super::{PROCESS_ALERTS, decision, pay, start_prometheus, wait_until_fired, with_test_hooks};

/// The `stats_matcher` of Istio's default bootstrap, and those of its tags that apply to any name.
fn istio_stats() -> Value {
    let prefixes =
        "reporter= cluster_manager listener_manager server cluster.xds-grpc wasm component istio";
    let patterns: Vec<Value> = prefixes
        .split(' ')
        .map(|prefix| json!({"prefix": prefix}))
        .collect();
    json!({
        "use_all_default_tags": false,
        "stats_tags": [
            {"tag_name": "cache", "regex": r"(cache\.(.+?)\.)"},
            {"tag_name": "component", "regex": r"(component\.(.+?)\.)"},
            {"tag_name": "tag", "regex": r"(tag\.(.+?);\.)"},
            {"tag_name": "wasm_filter", "regex": r"(wasm_filter\.(.+?)\.)"},
        ],
        "stats_matcher": {"inclusion_list": {"patterns": patterns}},
    })
}

/// Starts two Envoys with this plugin name and `stats_config`. In one a payment fails and the VM
/// crashes, and the other can't fetch its module. All three alerts must fire.
async fn alerts_fire(plugin_name: &str, stats: Value) {
    let service = FakeService::start().await;
    service.respond("/fails", Reply::status(500));
    let named = || {
        with_test_hooks(&service, default_plugin())
            .native(false)
            .bootstrap_patch(json!({"stats_config": stats}))
            .main(|main| main.filter_mut().plugin_name = Some(plugin_name.to_owned()))
    };

    // The download of this module fails, since nothing has that checksum.
    let nowhere = json!({"code": {"local": null, "remote": {
        "http_uri": {"uri": "http://modules.example/idempotency.wasm", "cluster": "origin", "timeout": "1s"},
        "sha256": "00", "retry_policy": {"num_retries": 0}}}});
    let absent = named().main(|main| main.filter_mut().patch = json!({"vm_config": nowhere}));
    let (crashing, absent) = tokio::join!(named().start(), absent.start());
    let prometheus = start_prometheus(&[&crashing, &absent]).await;

    let key = unique_key();
    let answer = ask(&crashing, Protocol::Http1, &pay("/fails", &key)).await;
    assert_eq!((answer.status, service.executions_of(&key)), (500, 1));
    wait_until_fired(&prometheus, &[decision::ALERT]).await;

    crash_vm(&crashing).await;

    // One alert is for the crash, and one for the absent filter.
    let mut alerts = PROCESS_ALERTS.to_vec();
    alerts.retain(|alert| ["IdempotencyVmFailed", "IdempotencyFilterAbsent"].contains(&alert.name));
    wait_until_fired(&prometheus, &alerts).await;
}

async fn crash_vm(crashing: &Envoy) {
    let trap = pay("/pay", &unique_key()).header("x-test-fault", "trap");
    let _ = send_once(crashing.addr(), Protocol::Http1, &trap).await;
    // The next request triggers the VM reload.
    let _ = send_once(
        crashing.addr(),
        Protocol::Http1,
        &pay("/pay", &unique_key()),
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_alerts_fire_with_the_names_of_istio() {
    alerts_fire(
        "shop.idempotency~istio-translated-wasmplugin",
        istio_stats(),
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_alerts_fire_with_the_names_of_envoy_gateway() {
    let stats = json!({"use_all_default_tags": true});
    alerts_fire("envoyextensionpolicy/shop/idempotency/wasm/0", stats).await;
}
