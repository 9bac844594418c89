//! A pause that nobody ends raises an alert, and the runbook's commands find the pause and end it.

use std::process::Command;

use serde_json::json;
use testkit::files::project;
use testkit::*;

use super::{
    AlertCase, assert_runs_once, pay, response_status, run_first_command, runbook,
    start_prometheus, wait_until_cleared,
};

pub const ALERT: AlertCase = AlertCase {
    name: "IdempotencyServiceStaysUnavailable",
    exit_code: 0,
    output: "upstream.maintenance_mode.origin",
};

#[tokio::test(flavor = "multi_thread")]
async fn a_forgotten_pause_fires_until_the_runbook_ends_it() {
    let (redis, service) = (Redis::start().await, FakeService::start().await);
    let envoy = start_pausable_envoy(&service).await;
    let prometheus = start_prometheus(&[&envoy]).await;

    let resume = resume_command();
    run_script(&resume.replace("--resume", "--pause"), &envoy);

    poll_until(PATIENCE, "the alert fires", async || {
        let key = unique_key();
        let status = response_status(&envoy, &pay("/pay", &key)).await;
        assert_eq!((status, service.executions_of(&key)), (503, 0));

        prometheus.firing().await.contains(ALERT.name).then_some(())
    })
    .await;
    ALERT.check_runbook(&envoy, &redis);

    run_script(&resume, &envoy);

    // `grep` finds no pause any more.
    run_first_command(ALERT.name, &envoy, &redis, 1, "");
    wait_until_cleared(&prometheus, &[ALERT], async || {
        assert_runs_once(&envoy, &service, "POST", "/pay").await;
    })
    .await;
}

async fn start_pausable_envoy(service: &FakeService) -> Envoy {
    let rule = json!({"execution": "detached", "execute_timeout": "30s", "wait_for_service": "2s"});
    let mut plugin = plugin_with(rule);
    plugin["execute_cluster"] = json!("idempotency-execute");

    let runtime = json!({"layered_runtime": {"layers": [{"name": "admin", "admin_layer": {}}]}});
    let builder = Envoy::builder()
        .workers(1)
        .plugin(plugin)
        .service_addr(service.addr())
        .bootstrap_patch(runtime);

    with_execution(builder, &default_routes()).start().await
}

/// Returns the runbook's command that ends a pause.
fn resume_command() -> String {
    let text = runbook(ALERT.name);
    let mut lines = text.lines().map(str::trim);
    let command = lines.find(|line| line.starts_with("restart-service "));

    command.unwrap().to_owned()
}

/// Runs a `restart-service` command of the runbook, with this Envoy's address and cluster.
fn run_script(command: &str, envoy: &Envoy) {
    let command = command
        .replace("127.0.0.1:9901", &envoy.admin_addr().to_string())
        .replace("--cluster shop", "--cluster origin");

    let output = Command::new(project("deploy/restart/restart-service.sh"))
        .args(command.split(' ').skip(1))
        .output()
        .unwrap();

    assert!(output.status.success(), "{command}: {output:?}");
}
