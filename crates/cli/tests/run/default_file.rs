//! `run` creates no default file that would lose records, or hide those of another file.

use std::fs;
use std::process::Command;

use testkit::cli::{Running, after_script, command, url};
use testkit::envoy::binary;
use testkit::process::STATE_HOME;
use testkit::{FakeService, Port};

use super::refused_starts::{Gateway, payment, stop};

/// `run` with flags and the gateway's state folder, for any service and port.
fn run_at(gateway: &Gateway, service: &FakeService, port: &Port, flags: &[&str]) -> Command {
    let (upstream, listen) = (url(service), port.addr().to_string());
    let mut run = command(&[
        "run",
        "--json",
        "--upstream",
        &upstream,
        "--listen",
        &listen,
    ]);
    run.args(["--scope", "header:x-account-id"])
        .args(flags)
        .current_dir(gateway.folder.path())
        .env("ENVOY_PATH", binary())
        .env(STATE_HOME, gateway.folder.path().join("state"));
    run
}

/// The files that a refusal offers for the same service, and for another.
fn choices(said: &str) -> Vec<String> {
    let after_flag = said.split("--store ").skip(1);
    after_flag
        .map(|text| text.split([' ', '"', '\n']).next().unwrap().to_owned())
        .collect()
}

/// The test kit must not create the default file, as it does inside a container.
fn as_it_is(mut run: Command) -> Command {
    run.env(testkit::process::WITHOUT_DEFAULT_FILE, "");
    run
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_that_moves_keeps_its_records_and_two_services_keep_their_own() {
    let (gateway, port) = (Gateway::new().await, Port::new());
    let running = Running::from_command(run_at(&gateway, &gateway.service, &port, &[])).await;
    assert!(running.ask(&payment("first")).await.ran());

    // Another port is another service, while the first one runs and afterwards.
    let (billing, billing_port) = (FakeService::start().await, Port::new());
    let beside = Running::from_command(run_at(&gateway, &billing, &billing_port, &[])).await;
    assert!(beside.ask(&payment("first")).await.ran());
    tokio::join!(stop(running), stop(beside));
    let third = FakeService::start().await;
    stop(Running::from_command(run_at(&gateway, &third, &Port::new(), &[])).await).await;

    let moved = FakeService::start().await;
    let said = gateway
        .refusal_of(as_it_is(run_at(&gateway, &moved, &port, &[])))
        .await;
    let [same, other] = &choices(&said)[..] else {
        panic!("{said}")
    };

    let running = Running::from_command(run_at(&gateway, &moved, &port, &["--store", same])).await;
    assert!(running.ask(&payment("first")).await.is_replay());
    assert_eq!(moved.executions_of("first"), 0);

    // A file of settings would get another store too, and is often written before the switch.
    let mut init = command(&[
        "init",
        "--scope=header:x-account-id",
        "--upstream",
        &url(&moved),
    ]);
    init.args(["--listen", &port.addr().to_string()])
        .current_dir(gateway.folder.path())
        .env(STATE_HOME, gateway.folder.path().join("state"));
    assert_eq!(&choices(&gateway.refusal_of(init).await)[0], same);
    stop(running).await;

    stop(Running::from_command(run_at(&gateway, &moved, &port, &["--store", other])).await).await;
    let running = Running::from_command(run_at(&gateway, &moved, &port, &[])).await;
    assert!(running.ask(&payment("first")).await.ran());
}

#[tokio::test(flavor = "multi_thread")]
async fn flags_after_a_file_in_the_same_folder_find_its_records() {
    let gateway = Gateway::new().await;
    gateway.init("").expect(0, "wrote");
    let running = gateway.start("").await;
    assert!(running.ask(&payment("first")).await.ran());
    stop(running).await;

    let said = gateway
        .refusal_of(as_it_is(gateway.command("--scope header:x-account-id")))
        .await;
    let same = &choices(&said)[0];
    assert!(same.ends_with("/records.db"), "{said}");

    let running = gateway
        .start(&format!("--scope header:x-account-id --store {same}"))
        .await;
    assert!(running.ask(&payment("first")).await.is_replay());
    assert_eq!(gateway.service.executions_of("first"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn in_a_container_only_a_file_that_the_user_names_is_created() {
    let gateway = Gateway::new().await;
    fs::create_dir(gateway.folder.path().join("state")).unwrap();
    let upstream = url(&gateway.service);
    let in_memory = |flags: &[&str]| {
        let arguments = [
            "run",
            "--upstream",
            &upstream,
            "--listen=127.0.0.1:0",
            "--scope=shared",
        ];
        let script = "mount -t tmpfs none state";
        let mut run = after_script(gateway.folder.path(), script, &[&arguments, flags].concat());
        run.env(STATE_HOME, gateway.folder.path().join("state"));
        run
    };

    let said = gateway.refusal_of(in_memory(&[])).await;
    assert!(
        said.contains("file system in memory") && said.contains("pass --store"),
        "{said}"
    );

    let running = Running::from_command(in_memory(&["--store=state/trial.db"])).await;
    assert!(running.ask(&payment("first")).await.ran());
    assert!(running.ask(&payment("first")).await.is_replay());
    assert_eq!(gateway.service.executions_of("first"), 1);
}
