//! The routes by which `run` lets a restart pause payments and gRPC calls.

use testkit::cli::{Running, run, url};
use testkit::grpc::new_call;
use testkit::scratch::Scratch;
use testkit::{FakeService, Port, Protocol, Request, eventually, new_payment, send_once};

const RULES: &str = "\
defaults: { scope: shared, execution: detached }
rules:
- { name: pay, match: { path: { prefix: /pay } } }
- { name: calls, match: { path: { prefix: /shop.Payments/ } }, grpc: protect }
";
const CALL_PATH: &str = "/shop.Payments/Pay";
const GRPC_OK: u32 = 0;
const GRPC_UNAVAILABLE: u32 = 14;

async fn ask_admin(admin: &Port, request: &Request) -> String {
    let response = send_once(admin.addr(), Protocol::Http1, request)
        .await
        .unwrap();

    assert_eq!(response.status, 200);
    response.text()
}

async fn set_pause(admin: &Port, cluster: &str, percent: u8) {
    let path = format!("/runtime_modify?idempotency.pause.{cluster}={percent}");
    ask_admin(admin, &Request::post(&path)).await;
}

async fn grpc_status(running: &Running, call: &Request) -> u32 {
    let response = send_once(running.addr, Protocol::Http2, call).await;
    response.unwrap().grpc_status().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn each_cluster_has_a_pause_until_a_reload_adds_an_inline_rule() {
    let service = FakeService::start().await;
    let admin = Port::new();
    let scratch = Scratch::new();
    let file = scratch.put("idempotency.yaml", RULES);
    let admin_flag = format!("--admin={}", admin.addr());
    let running = Running::start(&url(&service), &["--config", &file, &admin_flag, "--json"]).await;

    let dump = ask_admin(&admin, &Request::get("/config_dump")).await;
    assert!(dump.contains("\"idempotency.pause.payments\""));
    assert!(dump.contains("\"idempotency.pause.payments-grpc\""));
    let report = run(&["validate", &scratch.put("dump.json", &dump)]);
    assert!(!format!("{report:?}").contains("[execute-"), "{report:#?}");

    assert_only_payments_pause(&running, &admin, &service).await;
    assert_only_calls_pause(&running, &admin, &service).await;

    let add = async |rule: &str, reloads: usize| {
        let draft = scratch.put("draft", &format!("{RULES}- {{ name: others, {rule} }}\n"));
        std::fs::rename(draft, &file).unwrap();
        eventually("the reload", async || {
            running.events("reloaded").len() == reloads
        })
        .await;
    };
    add("mode: shadow", 1).await;
    assert_only_payments_pause(&running, &admin, &service).await;

    add("execution: inline", 2).await;
    let dump = ask_admin(&admin, &Request::get("/config_dump")).await;
    assert!(!dump.contains("idempotency.pause."));
}

async fn assert_only_payments_pause(running: &Running, admin: &Port, service: &FakeService) {
    let (_, completed) = new_payment("/pay");
    let response = running.ask(&completed).await;

    set_pause(admin, "payments", 100).await;
    eventually("the pause", async || {
        running.ask(&new_payment("/pay").1).await.status == 503
    })
    .await;

    let (key, paused) = new_payment("/pay");
    assert_eq!(running.ask(&paused).await.status, 503);
    assert_eq!(service.executions_of(&key), 0);
    assert!(running.ask(&completed).await.replays(&response));
    assert!(running.ask(&Request::get("/pay")).await.ran());
    assert_eq!(grpc_status(running, &new_call(CALL_PATH).1).await, GRPC_OK);

    set_pause(admin, "payments", 0).await;
    eventually("the retry runs", async || running.ask(&paused).await.ran()).await;
    assert_eq!(service.executions_of(&key), 1);
}

async fn assert_only_calls_pause(running: &Running, admin: &Port, service: &FakeService) {
    set_pause(admin, "payments-grpc", 100).await;
    eventually("the pause", async || {
        grpc_status(running, &new_call(CALL_PATH).1).await == GRPC_UNAVAILABLE
    })
    .await;

    let (key, paused) = new_call(CALL_PATH);
    assert_eq!(grpc_status(running, &paused).await, GRPC_UNAVAILABLE);
    assert_eq!(service.executions_of(&key), 0);
    assert!(running.ask(&new_payment("/pay").1).await.ran());

    set_pause(admin, "payments-grpc", 0).await;
    eventually("the retry runs", async || {
        grpc_status(running, &paused).await == GRPC_OK
    })
    .await;
    assert_eq!(service.executions_of(&key), 1);
}
