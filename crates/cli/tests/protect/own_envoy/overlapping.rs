//! No command writes an output on the strength of a comparison that another has outdated.

use std::fs::File;

use testkit::cli::command;
use testkit::{Process, Redis, Request, eventually};

use super::{Shop, stop, wait_for_output};

const REFUNDS: &str = "rules:\n- { name: refunds, match: { path: { prefix: /refunds } }, scope: shared, execution: detached }";

fn start_protect(shop: &Shop, arguments: &[&str], log: &str) -> Process {
    let mut protect = command(&[&["protect"], arguments].concat());
    protect.current_dir(shop.folder.0.path());
    Process::start(protect, shop.folder.0.put(log, ""))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_protect_does_not_take_away_the_rule_of_a_later_one() {
    let redis = Redis::start().await;
    let shop = Shop::on_redis(&redis.blocking().url()).await;

    // The first command waits for Redis, with the settings that it has read.
    redis.ask(&["CLIENT", "PAUSE", "4000", "WRITE"]).await;
    let mut slow = start_protect(&shop, &[], "slow.log");
    redis.wait_reply("INFO clients", "blocked_clients:1").await;
    shop.folder.edit("idempotency.yaml", "rules:", REFUNDS);
    let mut later = start_protect(&shop, &["--offline"], "later.log");

    assert_eq!(later.exit_code().await, Some(0), "{}", later.output());
    assert_eq!(slow.exit_code().await, Some(0), "{}", slow.output());
    let envoy = shop.folder.start_envoy(&shop.service).await;
    let refund = Request::post("/refunds").key("refund").body("amount=1");
    eventually("the refund is replayed", async || {
        testkit::ask(&envoy, testkit::Protocol::Http1, &refund)
            .await
            .is_replay()
            || shop.service.executions_of("refund") > 1
    })
    .await;
    assert_eq!(shop.service.executions_of("refund"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_protect_names_the_holder_and_neither_a_start_nor_sighup_waits() {
    let redis = Redis::start().await;
    let shop = Shop::on_redis(&redis.blocking().url()).await;
    let output = shop.folder.text("protected.yaml");
    let lock = File::open(shop.folder.0.path()).unwrap();
    lock.lock().unwrap();
    shop.folder.edit("idempotency.yaml", "rules:", REFUNDS);
    let holder = format!("another command, process {},", std::process::id());

    let mut second = start_protect(&shop, &["--offline"], "second.log");
    let run = shop.start(&[]).await;
    assert!(shop.pay("first").await.ran());
    run.signal(libc::SIGHUP);
    eventually("both give way", async || {
        run.output().matches(&holder).count() == 2
    })
    .await;

    assert_eq!(second.exit_code().await, Some(2));
    assert!(second.output().contains(&holder), "{}", second.output());
    assert_eq!(shop.folder.text("protected.yaml"), output);

    drop(lock);
    run.signal(libc::SIGHUP);
    wait_for_output(&run, "reloaded protected.yaml").await;
    shop.assert_replays("first").await;
    stop(run).await;
}
