//! A client and a server of the `mcp` package, with the recipe of that name between them.
//! `tests/worker/mcp.rs` has the odd cases.
//!
//! The recipe is in `envoy/recipes/apis.yaml`. `mcp_driver.py` makes the calls, and prints what
//! came of them as JSON. The server answers "payment N of ORDER" at an order's Nth execution.

use std::process::Command;

use serde_json::{Value, json};
use testkit::envoy::config::repository;
use testkit::*;

/// A command that runs a script of this folder, with the `mcp` package installed.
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

    // The client adds its keys with the Python hook that the manual shows.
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

    assert_retries_get_the_first_result(&seen["again"]);
    assert_call_runs_once_in_a_new_session(&seen["session"]);
    envoy.assert_sound().await;
}

/// The driver makes three kinds of calls, each answered as JSON and as a stream: six cases.
fn assert_retries_get_the_first_result(cases: &Value) {
    let cases = cases.as_array().unwrap();
    assert_eq!(cases.len(), 6);
    for case in cases {
        let order = case["order"].as_str().unwrap();
        let paid = format!("payment 1 of {order}");
        // A tool that asks for a confirmation does so once, and not again for a replay.
        let questions = u8::from(order.contains("confirm"));
        // The first call, a retry, a retry by a new client, and the key with another argument.
        let answers = json!([paid, paid, paid, "error 422"]);
        assert_eq!(
            *case,
            json!({"order": order, "answers": answers, "runs": "1", "questions": questions})
        );
    }
}

/// A call in a deleted session gets JSON-RPC's error -32600, "invalid request". In a new session,
/// it runs once and is then replayed.
fn assert_call_runs_once_in_a_new_session(seen: &Value) {
    let paid = "payment 1 of session";
    assert_eq!(
        *seen,
        json!({"answers": ["error -32600", paid, paid], "runs": "1"})
    );
}
