//! A client and a server of the `mcp` package, with the recipe of that name between them. `tests/worker/mcp.rs` has the odd cases.

use std::process::Command;

use serde_json::{Value, json};
use testkit::envoy::config::repository;
use testkit::*;

async fn python(program: &str) -> Command {
    let mut python = Command::new("python3");
    python.arg(repository().join("tests/e2e/recipes").join(program));
    python.env("PYTHONPATH", provided::installed("mcp").await);
    python
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tool_runs_once_and_each_call_under_its_key_gets_the_result() {
    let (port, logs) = (Port::new(), tempfile::tempdir().unwrap());
    let mut server = python("mcp_server.py").await;
    server.arg(port.addr().port().to_string());
    let bootstrap = shipped("envoy/recipes/apis.yaml", &[("payments", &[port.addr()])]);
    let server = Process::serving(server, logs.path().join("server.log"), port.addr());
    let (server, envoy) = tokio::join!(server, Envoy::shipped(bootstrap).start());
    let _server = server.unwrap();

    let page = files::read("docs/reference/recipes.md");
    let hook = page
        .split("```")
        .find_map(|block| block.strip_prefix("python\n"))
        .unwrap();
    let mut driver = python("mcp_driver.py").await;
    driver.arg(envoy.addr().to_string()).arg(hook);
    let output = tokio::task::spawn_blocking(move || process::run(&mut driver))
        .await
        .unwrap();
    let seen: Value = serde_json::from_str(&output).unwrap();

    let cases = seen["again"].as_array().unwrap();
    assert_eq!(cases.len(), 6);
    for case in cases {
        let order = case["order"].as_str().unwrap();
        let (paid, questions) = (
            format!("payment 1 of {order}"),
            u8::from(order.contains("confirm")),
        );
        let answers = json!([paid, paid, paid, "error 422"]);
        assert_eq!(
            *case,
            json!({"order": order, "answers": answers, "runs": "1", "questions": questions})
        );
    }
    let paid = "payment 1 of session";
    assert_eq!(
        seen["session"],
        json!({"answers": ["error -32600", paid, paid], "runs": "1"})
    );
    envoy.assert_sound().await;
}
