//! What `restart-service --payments-only` pauses, and when it falls back to maintenance mode.

use serde_json::json;
use testkit::cli::run_in;
use testkit::{Request, eventually};

use crate::restart::front::{Front, pausable_file, payment};
use crate::restart::protected_shop::{ProtectedShop, start_held_request};
use crate::restart::shop::{Server, Shop};

#[tokio::test(flavor = "multi_thread")]
async fn behind_run_other_requests_pass() {
    assert_only_payments_pause(ProtectedShop::behind_run().await, "").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn behind_a_users_envoy_other_requests_pass() {
    assert_only_payments_pause(
        ProtectedShop::behind_protect(&json!({})).await,
        "--cluster shop",
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_access_to_the_configuration_the_script_pauses_all_requests() {
    let shop = Shop::new(Server::Gunicorn).await;
    let mut source = pausable_file(shop.addr());
    // The last three are for the test kit, which starts Envoy.
    let allowed = [
        "/clusters",
        "/stats",
        "/runtime",
        "/ready",
        "/listeners",
        "/server_info",
    ];
    source["admin"] = json!({
        "address": {"socket_address": {"address": "127.0.0.1", "port_value": 9901}},
        "allow_paths": allowed.map(|path| json!({"prefix": path})),
    });
    let front = Front::own_envoy(&source).await;

    assert_falls_back(&ProtectedShop { front, shop }, "Add /config_dump").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn in_shadow_mode_no_request_is_refused() {
    let protected = ProtectedShop::behind_run_with(&json!({"mode": "shadow"})).await;
    let mut terminal = protected.begin_restart().await;

    assert_eq!(
        protected.front.ask(&Request::get("/healthz")).await.status,
        200
    );
    protected.assert_payments_pass().await;
    terminal.finish_systemctl_call();
    assert_eq!(terminal.exit_code().await, Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn with_an_inline_rule_all_requests_are_paused() {
    let protected = ProtectedShop::behind_run_with(&json!({"execution": "inline"})).await;

    assert_falls_back(&protected, "detached or in shadow mode").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_verdict_of_shadow_mode_names_a_pause_of_all_requests() {
    let protected = ProtectedShop::behind_run_with(&json!({"mode": "shadow"})).await;

    assert_eq!(protected.call("--pause").exit_code().await, Some(0));
    protected.assert_payments_are_refused().await;
    assert_eq!(protected.call("--resume").exit_code().await, Some(0));
    protected.assert_payments_pass().await;

    let admin = format!("http://{}", protected.front.admin());
    let folder = protected.shop.folder();
    eventually(
        "the verdict passes if the counter is accepted",
        async || {
            run_in(folder, &["shadow", &admin, "--accept", "shadow.unchecked"])
                .out
                .contains("PASS")
        },
    )
    .await;
    let verdict = run_in(folder, &["shadow", &admin]).out;
    assert!(verdict.contains("the pause of a restart"), "{verdict}");
}

async fn assert_only_payments_pause(mut protected: ProtectedShop, cluster_option: &str) {
    let hasty = format!("{cluster_option} --payments-only --timeout 1");

    // The script waits for a running payment.
    let running = start_held_request(&protected.front, &protected.shop, payment).await;
    protected
        .assert_fails(&format!("{hasty} -- true"), 1, "requests still run")
        .await;
    protected.shop.release();
    assert_eq!(running.finish().await.unwrap().status, 201);

    // It doesn't wait for another request, which keeps the cluster busy.
    let _open = start_held_request(&protected.front, &protected.shop, |key| {
        Request::get("/events").key(key)
    })
    .await;
    let mut pause = protected.call(&format!("{hasty} --pause"));
    assert_eq!(pause.exit_code().await, Some(0), "{}", pause.screen());
    assert_eq!(pause.screen(), "");
    protected.shop.release();

    protected.assert_payments_are_refused().await;
    assert_eq!(
        protected.front.ask(&Request::get("/healthz")).await.status,
        200
    );

    let mut resume = protected.call(&format!("{cluster_option} --resume"));
    assert_eq!(resume.exit_code().await, Some(0));
    protected.assert_payments_pass().await;
}

async fn assert_falls_back(protected: &ProtectedShop, reason: &str) {
    let mut terminal = protected.begin_restart().await;

    let screen = terminal.screen();
    assert!(screen.contains("using maintenance mode"), "{screen}");
    assert!(screen.contains(reason), "{screen}");
    protected.assert_payments_are_refused().await;
    assert_eq!(
        protected.front.ask(&Request::get("/healthz")).await.status,
        503
    );

    terminal.finish_systemctl_call();
    assert_eq!(terminal.exit_code().await, Some(0));
    protected.assert_payments_pass().await;
}
