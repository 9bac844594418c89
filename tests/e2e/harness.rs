//! Tests of the harness itself, in an Envoy without the filter.

use std::time::Duration;

use tokio::io::{AsyncBufReadExt, BufReader};

use testkit::*;

#[tokio::test(flavor = "multi_thread")]
async fn broken_off_request_is_no_execution() {
    let (envoy, service) = Envoy::builder().without_filter().with_service().await;

    // An HTTP/1.1 client sends 3 of its 10 bytes, and leaves once Envoy has passed them on.
    let mut client = H1::connect(envoy.addr()).await.unwrap();
    client
        .write_raw(b"POST /h1 HTTP/1.1\r\nhost: a\r\ncontent-length: 10\r\n\r\nabc")
        .await
        .unwrap();
    envoy
        .wait_stat("cluster.origin.upstream_rq_active", 1, PATIENCE)
        .await;
    client.abort();

    // An HTTP/2 client does the same, and resets its stream.
    let client = H2::connect(envoy.addr()).await.unwrap();
    let mut stream = client
        .open(&Request::post("/h2").no_content_length(), true)
        .await
        .unwrap();
    stream.send_data(b"abc", false).await.unwrap();
    envoy
        .wait_stat("cluster.origin.upstream_rq_total", 2, PATIENCE)
        .await;
    stream.reset();

    // The connection outlives its stream.
    assert_eq!(
        client.send(&Request::post("/whole")).await.unwrap().status,
        200
    );

    eventually("both broken-off requests", async || {
        service.requests().len() == 3
    })
    .await;
    assert_eq!(service.executions(|_| true), 1);
    assert_eq!(service.executions(|seen| seen.path == "/whole"), 1);
}

/// The panic comes from the harness, when it drops the crashed Envoy.
#[tokio::test(flavor = "multi_thread")]
#[should_panic(expected = "died of signal 11")]
async fn crash_of_envoy_fails_the_test() {
    let envoy = Envoy::builder().without_filter().start().await;
    // SAFETY: the process is a child of ours that isn't reaped yet.
    unsafe { libc::kill(envoy.pid().cast_signed(), libc::SIGSEGV) };
    eventually("the crash", async || !is_alive(envoy.pid())).await;
}

/// Set in the environment of the copy of this test that is to be killed.
const CHILD: &str = "IDEMPOTENCY_E2E_DOOMED";

#[tokio::test(flavor = "multi_thread")]
async fn envoy_dies_with_the_test_process() {
    // This branch is the process that the test starts below, and then kills.
    if std::env::var_os(CHILD).is_some() {
        let envoy = Envoy::builder().without_filter().start().await;
        println!("pid={}", envoy.pid());
        return std::future::pending().await;
    }

    // The killed process can't remove its temporary files, so they go into this folder.
    let left_behind = tempfile::tempdir().unwrap();
    let mut child = tokio::process::Command::new(std::env::current_exe().unwrap())
        .args([
            "--exact",
            "harness::envoy_dies_with_the_test_process",
            "--nocapture",
        ])
        .env(CHILD, "1")
        .env("TMPDIR", left_behind.path())
        .stdout(std::process::Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();

    // The child prints the process ID of its Envoy.
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let pid: u32 = loop {
        let line = lines
            .next_line()
            .await
            .unwrap()
            .expect("the child's output");
        if let Some((_, pid)) = line.split_once("pid=") {
            break pid.parse().unwrap();
        }
    };
    assert!(is_alive(pid));

    child.kill().await.unwrap();
    poll_until(
        Duration::from_secs(5),
        "the end of the orphaned Envoy",
        async || (!is_alive(pid)).then_some(()),
    )
    .await;
}

/// A zombie process counts as dead.
fn is_alive(pid: u32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    // The state follows the program's name, which is in parentheses.
    stat.rsplit(')')
        .next()
        .and_then(|rest| rest.trim().chars().next())
        .is_some_and(|state| state != 'Z')
}
