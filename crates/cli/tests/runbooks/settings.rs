//! The alert on a start that has fallen back to earlier settings.

use std::process::Command;

use testkit::cli::{Running, url};
use testkit::scratch::Scratch;
use testkit::{FakeService, eventually, new_payment};

use super::{AlertCase, first_command, path_with_command};

pub const ALERT: AlertCase = AlertCase {
    name: "IdempotencySettingsNotLive",
    exit_code: 1,
    output: "--allow changed-namespace",
};

async fn wait_for_gauge(running: &Running, value: u8) {
    let line = format!("\nidempotency_run_earlier_settings {value}\n");
    eventually(&line, async || {
        running.probe("/metrics").await.text().contains(&line)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_gauge_shows_a_fallback_until_the_edit_is_undone() {
    let (service, folder) = (FakeService::start().await, Scratch::new());
    let mut running = Running::init(
        folder.path(),
        &url(&service),
        &["--admin-listen=127.0.0.1:0"],
    )
    .await;
    let (key, payment) = new_payment("/pay");
    assert!(running.ask(&payment).await.ran());
    wait_for_gauge(&running, 0).await;
    running.signal(libc::SIGTERM);
    running.exit_code().await;

    let settings = std::fs::read_to_string(folder.path().join("idempotency.yaml")).unwrap();
    folder.put(
        "idempotency.yaml",
        &settings.replace("defaults:", "defaults:\n  namespace: other"),
    );
    let running = Running::start_in(folder.path()).await;
    wait_for_gauge(&running, 1).await;

    let output = Command::new("sh")
        .args(["-c", &first_command(ALERT.name)])
        .env("PATH", path_with_command())
        .current_dir(folder.path())
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(ALERT.exit_code));
    assert!(String::from_utf8_lossy(&output.stderr).contains(ALERT.output));

    folder.put("idempotency.yaml", &settings);
    wait_for_gauge(&running, 0).await;
    assert!(running.ask(&payment).await.is_replay());
    assert_eq!(service.executions_of(&key), 1);
}
