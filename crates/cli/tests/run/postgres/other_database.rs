//! The guide's command for a change doesn't replace the file with one that names another database.

use std::fs;
use std::process::Command;

use testkit::cli::{Cli, Running, url};
use testkit::files::read;
use testkit::scratch::Scratch;
use testkit::{FakeService, Postgres, new_payment};

fn guides_command() -> String {
    let page = read("docs/reference/run.md");
    let line = page.lines().find(|line| line.contains("&& mv new.yaml"));

    line.unwrap().replacen("idempotency", Cli::path(), 1)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_is_replayed_after_the_attempt_to_name_another_database() {
    let (postgres, service) = (Postgres::start(), FakeService::start().await);
    let [first, second] = ["first", "second"].map(|name| postgres.create_database(name));
    let folder = Scratch::new();
    let store = format!("--store={first}");
    let options = [
        "--scope=header:x-account-id",
        "--trusted-proxy=127.0.0.1",
        &store,
    ];
    let running = Running::init(folder.path(), &url(&service), &options).await;
    let (key, payment) = new_payment("/payments");
    let response = running.ask(&payment).await;

    let settings = fs::read_to_string(folder.path().join("idempotency.yaml")).unwrap();
    let is_replaced_by = |text: &str| {
        folder.put("new.yaml", text);
        let mut shell = Command::new("sh");
        shell.arg("-c").arg(guides_command());
        shell.current_dir(folder.path()).output().unwrap();

        !folder.path().join("new.yaml").exists()
    };
    assert!(is_replaced_by(&format!("{settings}# A harmless edit.\n")));
    assert!(!is_replaced_by(&settings.replace(&first, &second)));

    drop(running);
    let restarted = Running::start_in(folder.path()).await;
    assert!(restarted.ask(&payment).await.replays(&response));
    assert_eq!(service.executions_of(&key), 1);
}
