//! A gateway and the sidecar behind it, of which one is today's and the other the release's.
//!
//! If the sidecar is paused, or waits for its service in vain, the gateway must release the key.

use std::net::SocketAddr;

use serde_json::{Value, json};
use testkit::files::sample_bootstrap;
use testkit::merge::parse_yaml;
use testkit::scratch::Scratch;
use testkit::*;

use crate::PEER;
use crate::build::{Build, prepared};

const PAUSE_KEYS: [&str; 2] = ["idempotency.pause.shop", "upstream.maintenance_mode.shop"];
/// The gateway has a rule for each of these executions.
const PATHS: [&str; 2] = ["/inline", "/detached"];

/// The retry policy of a route.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Retries {
    None,
    OfTheGuide,
}

#[tokio::test(flavor = "multi_thread")]
async fn a_released_gateway_releases_what_todays_sidecar_has_not_sent() {
    for retries in [Retries::None, Retries::OfTheGuide] {
        assert_retries_run_once(PEER, Build::Today, retries).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn todays_gateway_releases_what_a_released_sidecar_has_not_sent() {
    for retries in [Retries::None, Retries::OfTheGuide] {
        assert_retries_run_once(Build::Today, PEER, retries).await;
    }
}

/// After retries, only the checksums in today's 503 prove that nothing was sent.
#[tokio::test(flavor = "multi_thread")]
async fn todays_gateway_releases_what_todays_sidecar_has_retried_in_vain() {
    assert_retries_run_once(Build::Today, Build::Today, Retries::OfTheGuide).await;
}

async fn assert_retries_run_once(outer: Build, inner: Build, sidecar_retries: Retries) {
    let port = Port::new();
    let waiting =
        json!({"execution": "detached", "execute_timeout": "30s", "wait_for_service": "1s"});
    let sidecar = start_protected(
        inner,
        plugin_with(waiting)["rules"].take(),
        port.addr(),
        sidecar_retries,
    )
    .await;
    let gateway_rules = json!([
        rule_for("inline", json!({})),
        rule_for(
            "detached",
            json!({"execution": "detached", "execute_timeout": "30s"})
        ),
    ]);
    let gateway = start_protected(outer, gateway_rules, sidecar.addr(), Retries::OfTheGuide).await;

    let mut refused = send_in_vain(&gateway).await;
    let service = FakeService::serve(port.listen());
    for key in PAUSE_KEYS {
        sidecar
            .admin_post(&format!("/runtime_modify?{key}=100"))
            .await;
        // The second round finds the pause known, so the sidecar doesn't try most of it.
        refused.extend(send_in_vain(&gateway).await);
        refused.extend(send_in_vain(&gateway).await);
        sidecar.admin_post(&format!("/runtime_modify?{key}=")).await;
    }
    assert_eq!(service.executions(|seen| seen.key().is_some()), 0);

    for payment in &refused {
        // The sidecar may not yet know that the pause has ended.
        let is_final = |response: &Response| response.status != 503;
        let (retry, _) = retry_until(gateway.addr(), Protocol::Http1, payment, is_final).await;

        assert_eq!(retry.status, 200, "{}: {retry:?}", payment.path);
        assert_replayed(&gateway, &service, Protocol::Http1, payment, &retry).await;
    }
}

/// Sends a payment for each of the gateway's rules, and returns them once they have got 503.
async fn send_in_vain(gateway: &Envoy) -> Vec<Request> {
    let payments = PATHS.map(|path| new_payment(path).1);

    let sent = payments
        .iter()
        .map(|payment| ask(gateway, Protocol::Http1, payment));
    for response in all_at_once(sent).await {
        assert_eq!(response.status, 503, "{response:?}");
    }
    payments.into()
}

/// Starts the guide's Envoy, into which a build's own command has put its module.
async fn start_protected(
    build: Build,
    rules: Value,
    upstream: SocketAddr,
    retries: Retries,
) -> Envoy {
    let mut source = parse_yaml(&sample_bootstrap());
    move_cluster(&mut source, "shop", upstream);
    if retries == Retries::None {
        let table = &mut shipped::manager(&mut source, 0)["route_config"];
        table["virtual_hosts"][0]["routes"][0]["route"] = json!({"cluster": "shop"});
    }
    source["layered_runtime"] = json!({"layers": [{"name": "admin", "admin_layer": {}}]});
    let plugin = json!({"store": {"shared_data": {}}, "rules": rules});
    let scratch = Scratch::with_files(&[
        ("rules.json", &plugin.to_string()),
        ("envoy.json", &format!("{source:#}")),
    ]);

    let line = "envoy-snippet rules.json --into envoy.json --module";
    let protected = process::run(prepared(build, scratch.path(), line).arg(build.module()));

    Envoy::shipped(parse_yaml(&protected))
        .native(false)
        .start()
        .await
}
