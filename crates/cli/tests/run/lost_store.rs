//! `run` creates no empty store where there has been one, until the user accepts the loss.

use std::fs;

use testkit::cli::Running;
use testkit::cli::database::{ACCEPT_LOSS, accept_loss};
use testkit::process::STATE_HOME;
use testkit::{Postgres, Process, Response, START_PATIENCE, poll_until};

use super::refused_starts::{Gateway, payment, stop};

const IN_FILE: &str = "--scope shared --store records.db";
const DROP: &str = "DROP SCHEMA idempotency_v1 CASCADE";

/// Retries for as long as the store is away.
async fn pay(running: &Running, key: &str) -> Response {
    poll_until(START_PATIENCE, "the store answers", async || {
        let response = running.ask(&payment(key)).await;
        (response.status != 503).then_some(response)
    })
    .await
}

/// Starts on a store that has lost the record of the key `first`.
async fn start_without_store(gateway: &Gateway, flags: &str) -> Running {
    let running = gateway.start(flags).await;
    running.wait_output(ACCEPT_LOSS).await;

    assert_eq!(running.ask(&payment("first")).await.status, 503);
    assert_eq!(gateway.service.executions_of("first"), 1);
    running
}

#[tokio::test(flavor = "multi_thread")]
async fn a_table_that_is_gone_gets_503_until_it_is_restored_or_given_up() {
    let postgres = Postgres::start();
    let gateway = Gateway::new().await;
    gateway
        .init(&format!("--store {}", postgres.url()))
        .expect(0, "wrote");
    let running = gateway.start("").await;
    assert!(running.ask(&payment("first")).await.ran());
    stop(running).await;

    let backup = postgres.dump();
    postgres.sql(DROP);
    let running = start_without_store(&gateway, "").await;
    postgres.restore(&backup);
    assert!(pay(&running, "first").await.is_replay());
    assert_eq!(gateway.service.executions_of("first"), 1);
    stop(running).await;

    postgres.sql(DROP);
    let running = start_without_store(&gateway, "").await;
    accept_loss(&running.output());
    assert!(pay(&running, "second").await.ran());

    // One acceptance doesn't cover the next loss, which the running instance notices.
    postgres.sql(DROP);
    assert_eq!(running.ask(&payment("second")).await.status, 503);
    stop(running).await;
    start_without_store(&gateway, "").await;
    assert_eq!(gateway.service.executions_of("second"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_is_gone_gets_503_until_it_is_back_or_given_up() {
    let gateway = Gateway::new().await;
    let file = gateway.folder.path().join("records.db");
    let moved = gateway.folder.path().join("moved.db");
    let running = gateway.start(IN_FILE).await;
    assert!(running.ask(&payment("first")).await.ran());
    stop(running).await;

    fs::rename(&file, &moved).unwrap();
    let running = start_without_store(&gateway, IN_FILE).await;
    assert!(!file.exists());
    fs::rename(&moved, &file).unwrap();
    running.wait_output("the file is back: restart").await;
    stop(running).await;

    let running = gateway.start(IN_FILE).await;
    assert!(running.ask(&payment("first")).await.is_replay());
    stop(running).await;

    fs::remove_file(&file).unwrap();
    let running = start_without_store(&gateway, IN_FILE).await;
    accept_loss(&running.output());
    assert!(pay(&running, "second").await.ran());
    assert!(running.ask(&payment("second")).await.is_replay());
    assert_eq!(gateway.service.executions_of("second"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_moved_folder_still_knows_that_it_has_had_a_file() {
    let gateway = Gateway::new().await;
    let (old, new) = (
        gateway.folder.path().join("old"),
        gateway.folder.path().join("new"),
    );
    fs::create_dir(&old).unwrap();
    gateway.init("old/idempotency.yaml").expect(0, "wrote");

    let mut command = gateway.command("");
    command.current_dir(&old);
    let running = Running::from_command(command).await;
    assert!(running.ask(&payment("first")).await.ran());
    stop(running).await;

    fs::rename(&old, &new).unwrap();
    fs::remove_file(new.join("records.db")).unwrap();
    start_without_store(&gateway, "--config new/idempotency.yaml").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_command_gives_up_a_file_that_is_empty() {
    let gateway = Gateway::new().await;
    let running = gateway.start(IN_FILE).await;
    assert!(running.ask(&payment("first")).await.ran());
    stop(running).await;

    gateway.folder.put("records.db", "");
    let mut refused = Process::start(gateway.command(IN_FILE), gateway.folder.put("run.log", ""));
    assert_eq!(refused.exit_code().await, Some(2));
    accept_loss(&refused.output());

    let running = gateway.start(IN_FILE).await;
    assert!(running.ask(&payment("second")).await.ran());
    assert!(running.ask(&payment("second")).await.is_replay());
    assert_eq!(gateway.service.executions_of("second"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_marker_that_cannot_be_written_only_causes_a_warning() {
    let gateway = Gateway::new().await;
    let mut command = gateway.command(IN_FILE);
    command.env(STATE_HOME, gateway.folder.put("no-folder", ""));

    let running = Running::from_command(command).await;
    running.wait_output("its existence can't be noted").await;
    assert!(running.ask(&payment("first")).await.ran());
}

#[tokio::test(flavor = "multi_thread")]
async fn another_spelling_of_the_server_gets_no_new_table_but_another_application_does() {
    let postgres = Postgres::start();
    let gateway = Gateway::new().await;
    let flags = format!("--scope shared --store {}", postgres.url());
    let running = gateway.start(&flags).await;
    assert!(running.ask(&payment("first")).await.ran());
    stop(running).await;

    let backup = postgres.dump();
    postgres.sql(DROP);
    let respelt = flags.replace("127.0.0.1", "localhost");
    let running = start_without_store(&gateway, &respelt).await;
    postgres.restore(&backup);
    assert!(pay(&running, "first").await.is_replay());

    let billing = Gateway::new().await;
    let mut command = billing.command(&format!(
        "--scope shared --store {}",
        postgres.create_database("billing")
    ));
    command.env(STATE_HOME, gateway.folder.path().join("state"));
    assert!(
        Running::from_command(command)
            .await
            .ask(&payment("first"))
            .await
            .ran()
    );
    assert_eq!(gateway.service.executions_of("first"), 1);
}

/// As under systemd's `DynamicUser`, whose name only a dynamically linked program can look up.
#[tokio::test(flavor = "multi_thread")]
async fn a_user_without_a_home_has_the_state_folder_of_the_variable() {
    let gateway = Gateway::new().await;
    let homeless = || {
        let usual = gateway.command(IN_FILE);
        let mut command = std::process::Command::new("unshare");
        command
            .args(["--map-user=61184", "--map-group=61184"])
            .arg(usual.get_program())
            .args(usual.get_args())
            .envs(
                usual
                    .get_envs()
                    .filter_map(|(name, value)| Some((name, value?))),
            )
            .env_remove("HOME")
            .current_dir(gateway.folder.path());
        Running::from_command(command)
    };
    let running = homeless().await;
    assert!(running.ask(&payment("first")).await.ran());
    stop(running).await;

    fs::remove_file(gateway.folder.path().join("records.db")).unwrap();
    assert_eq!(homeless().await.ask(&payment("first")).await.status, 503);
    assert_eq!(gateway.service.executions_of("first"), 1);
}
