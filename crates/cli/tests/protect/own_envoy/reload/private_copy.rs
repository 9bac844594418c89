//! The copy of the output that Envoy runs, from its start to its removal.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use testkit::Request;

use super::{LAST_ROUTE, LIVE, NOT_LIVE, SEARCH_ROUTE, Shop, ready, stop};

#[tokio::test(flavor = "multi_thread")]
async fn only_its_owner_can_read_it_and_a_stop_removes_it() {
    let shop = Shop::embedded().await;
    let parent = tempfile::tempdir().unwrap();
    let entries = || Vec::from_iter(fs::read_dir(parent.path()).unwrap().flatten());
    let mut command = shop.command(&[]);
    command.env("TMPDIR", parent.path());
    let run = ready(shop.spawn(command)).await;

    let mode = |entry: &fs::DirEntry| entry.metadata().unwrap().permissions().mode() & 0o777;
    assert_eq!(Vec::from_iter(entries().iter().map(mode)), [0o700]);
    assert_eq!(shop.runs_of_retried("/payments").await, 1);

    stop(run).await;
    assert!(entries().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_folder_for_it_the_output_starts_as_it_is() {
    let shop = Shop::embedded().await;
    let mut command = shop.command(&[]);
    command.env("TMPDIR", "/dev/null");
    let run = ready(shop.spawn(command)).await;
    assert!(run.output().contains("each change will need a restart"));
    shop.folder.run("protect").expect(0, "already has");

    shop.add_rule_for_refunds();
    shop.folder.run("protect").expect(0, NOT_LIVE);

    assert_eq!(shop.runs_of_retried("/refunds").await, 2);
    assert_eq!(shop.runs_of_retried("/payments").await, 1);
    stop(run).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn once_its_folder_is_gone_a_valid_change_needs_a_restart() {
    let shop = Shop::embedded().await;
    let parent = tempfile::tempdir().unwrap();
    let mut command = shop.command(&[]);
    command.env("TMPDIR", parent.path());
    let run = ready(shop.spawn(command)).await;
    for entry in fs::read_dir(parent.path()).unwrap() {
        fs::remove_dir_all(entry.unwrap().path()).unwrap();
    }

    shop.add_rule_for_refunds();
    shop.folder
        .run("protect")
        .expect(0, "is gone\nnext: restart");
    shop.set_header(SEARCH_ROUTE, "host");
    shop.folder.run("protect").expect(2, "Envoy rejects");
    assert_eq!(shop.runs_of_retried("/refunds").await, 2);
    assert_eq!(shop.runs_of_retried("/payments").await, 1);
    stop(run).await;
}

/// Envoy would go on without that table, and answer 404.
#[tokio::test(flavor = "multi_thread")]
async fn run_ends_if_envoy_rejects_a_part_of_it_at_the_start() {
    let shop = Shop::embedded().await;
    shop.set_header(SEARCH_ROUTE, "host");
    shop.protect();

    let mut run = shop.spawn(shop.command(&[]));

    assert_eq!(run.exit_code().await, Some(1), "{}", run.output());
    let log = run.output();
    assert!(log.contains("Envoy has rejected") && !log.contains("ready: "));
}

mod longest {
    use std::time::Duration;

    use testkit::poll_until;

    use super::super::{ENFORCE, SETTINGS};
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn it_loses_an_earlier_route_once_no_payment_can_need_that() {
        let shop = Shop::embedded().await;
        let limits = "\n  execute_timeout: 2s\n  body_timeout: 1s\n  body_deadline: 1s";
        shop.folder
            .edit(SETTINGS, ENFORCE, &format!("{ENFORCE}{limits}"));
        shop.set_header(LAST_ROUTE, "x-earlier");
        fs::remove_file(shop.folder.0.path().join("protected.yaml")).unwrap();
        shop.protect();
        let run = shop.start(&[]).await;
        let has_earlier_route = async || {
            let dump = shop.ask_admin(&Request::get("/config_dump")).await;
            dump.contains("x-earlier")
        };

        shop.folder.edit("envoy.yaml", "x-earlier", "x-later");
        shop.folder.run("protect").expect(0, LIVE);
        assert!(has_earlier_route().await);

        poll_until(Duration::from_secs(90), "the route is gone", async || {
            (!has_earlier_route().await).then_some(())
        })
        .await;
        assert_eq!(shop.runs_of_retried("/payments").await, 1);
        stop(run).await;
    }
}
