//! The README's table "What a retry gets" holds while other callers pay, and one sends unusual
//! requests.
//!
//! The unusual requests, from `testkit::unusual`, are at the limits of HTTP.

use std::net::SocketAddr;

use serde_json::{Value, json};
use testkit::cli::{Running, run_in};
use testkit::merge::parse_yaml;
use testkit::scratch::Scratch;
use testkit::shipped::manager;
use testkit::table::{SHORT_TIMES, Table};
use testkit::{
    Envoy, FakeService, Protocol, Request, Wasm, all_at_once, move_cluster, send_once, unique_key,
    unusual,
};

/// A plain bootstrap with one listener, and the cluster `shop`.
const SHOP: &str = include_str!("into/shops/retrying.yaml");
const PAYERS: usize = 8;

/// The rules that the table needs: all paths are detached, and three have short time limits.
fn rules() -> String {
    let defaults = "{ scope: [{ header: x-account-id }], execution: detached, execute_timeout: 1m, in_flight: wait, wait_timeout: 30s }";

    format!(
        "defaults: {defaults}\nrules:\n- {}\n- {{ name: all }}\n",
        SHORT_TIMES.join("\n- ")
    )
}

/// Returns routes that would make Envoy retry the failures that the table provokes.
fn retrying_routes() -> Value {
    let retry_headers = json!([
        {"header": {"key": "x-envoy-retry-on", "value": "5xx"}},
        {"header": {"key": "x-envoy-max-retries", "value": "2"}},
    ]);
    let with_policy = |prefix: &str, policy: Value| json!({"match": {"prefix": prefix}, "route": {"cluster": "shop", "retry_policy": policy}});

    json!([
        {"match": {"prefix": "/fails"}, "route": {"cluster": "shop"}, "request_headers_to_add": retry_headers},
        with_policy("/busy", json!({"retry_on": "retriable-status-codes", "retriable_status_codes": [429, 503]})),
        with_policy("/hangs", json!({"retry_on": "5xx", "per_try_timeout": "0.1s"})),
        with_policy("/resets", json!({"retry_on": "reset", "num_retries": 2})),
        with_policy("/", json!({"retry_on": "5xx,retriable-4xx", "num_retries": 2})),
    ])
}

async fn assert_table_holds_among_others(proxy: SocketAddr, service: &FakeService) {
    let table_then_unusual_requests = async {
        Table::new(&[proxy])
            .assert_rows_without_a_crash(service)
            .await;
        unusual::send_requests(proxy).await;
    };
    let endless_unusual_requests = async {
        loop {
            unusual::send_requests(proxy).await;
        }
    };
    let payers = all_at_once((0..PAYERS).map(|payer| keep_paying(proxy, service.clone(), payer)));

    // Only the first of these ever ends. The others run beside it, and panic if a check fails.
    tokio::select! {
        () = table_then_unusual_requests => {}
        () = endless_unusual_requests => {}
        _ = payers => {}
    }

    // More payments have run than there are payers, so the load went on beside the table.
    assert!(service.executions(|seen| seen.path == "/load") > PAYERS);
}

/// Sends payments without end, and checks that each runs once and that its retry is replayed.
async fn keep_paying(proxy: SocketAddr, service: FakeService, payer: usize) {
    loop {
        let key = unique_key();
        let request = Request::post("/load")
            .account(format!("payer-{payer}"))
            .key(&key)
            .body("amount=1");

        let first = send_once(proxy, Protocol::Http1, &request).await.unwrap();
        let retry = send_once(proxy, Protocol::Http2, &request).await.unwrap();
        assert!(first.ran() && retry.replays(&first), "{first:?} {retry:?}");
        assert_eq!(service.executions_of(&key), 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_readmes_retry_table_holds_under_run() {
    let service = FakeService::start().await;
    let scratch = Scratch::new();
    let config = scratch.put("idempotency.yaml", &rules());

    let running = Running::start(
        &format!("http://{}", service.addr()),
        &["--config", &config],
    )
    .await;
    assert_table_holds_among_others(running.addr, &service).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_readmes_retry_table_holds_in_a_users_file_whose_routes_retry() {
    let service = FakeService::start().await;
    let mut shop = parse_yaml(SHOP);
    move_cluster(&mut shop, "shop", service.addr());
    // Envoy's defaults would refuse some of the unusual requests before the filter sees them.
    unusual::relax_listener(&mut shop);
    let manager = manager(&mut shop, 0);
    manager["route_config"]["virtual_hosts"][0]["routes"] = retrying_routes();

    let scratch = Scratch::with_files(&[
        ("idempotency.yaml", &rules()),
        ("envoy.json", &shop.to_string()),
    ]);
    let module = Wasm::Dist.path();
    let line = [
        "envoy-snippet",
        "idempotency.yaml",
        "--into",
        "envoy.json",
        "--module",
        module.to_str().unwrap(),
    ];
    let protected = parse_yaml(&run_in(scratch.path(), &line).expect(0, "").out);

    let envoy = Envoy::shipped(protected).native(false).start().await;
    assert_table_holds_among_others(envoy.addr(), &service).await;
}
