//! `run` starts, and keeps taking changes, on a machine that is short of something.

use std::fs;
use std::process::Command;

use testkit::Redis;
use testkit::cli::after_script;
use testkit::envoy::binary;

use super::{Shop, ready, stop};

/// Once it has checked a change, it leaves only so many pages free in `TMPDIR`.
const FILLING_ENVOY: &str = r#"#!/bin/sh
[ "$1" = --mode ] || exec "$ENVOY" "$@"
rm -f "$TMPDIR/ballast"
[ -s free-pages ] || exit 0
rm -f "$4"
cat /dev/zero > "$TMPDIR/ballast" 2>/dev/null
truncate --size "-$(($(cat free-pages) * 4096))" "$TMPDIR/ballast"
"#;

fn run_after(shop: &Shop, script: &str) -> Command {
    after_script(shop.folder.0.path(), script, &["run"])
}

async fn assert_serves_and_stops(shop: &Shop, command: Command) -> String {
    let run = ready(shop.spawn(command)).await;
    assert!(shop.pay("first").await.ran());
    shop.assert_replays("first").await;
    stop(run).await
}

#[tokio::test(flavor = "multi_thread")]
async fn it_starts_in_a_read_only_folder() {
    let redis = Redis::start().await;
    let shop = Shop::on_redis(&redis.blocking().url()).await;
    shop.use_admin_socket();

    let script = r#"mount --bind . .; mount -o remount,bind,ro "$PWD"; cd "$PWD""#;
    let log = assert_serves_and_stops(&shop, run_after(&shop, script)).await;
    assert!(log.contains("admin.sock can't be created"), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn it_starts_without_a_free_inotify_watch() {
    let redis = Redis::start().await;
    let shop = Shop::on_redis(&redis.blocking().url()).await;

    let script = "echo 0 > /proc/sys/user/max_inotify_watches";
    let log = assert_serves_and_stops(&shop, run_after(&shop, script)).await;
    assert!(log.contains("max_user_watches"), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_temporary_folder_that_fills_up_never_leaves_half_a_change() {
    let redis = Redis::start().await;
    let shop = Shop::on_redis(&redis.blocking().url()).await;
    let folder = &shop.folder;
    fs::create_dir(folder.0.path().join("tmp")).unwrap();

    let mut command = run_after(&shop, "mount -t tmpfs -o size=1m none tmp");
    command
        .env("ENVOY", binary())
        .env("ENVOY_PATH", folder.0.put_program("envoy", FILLING_ENVOY));
    command.env("TMPDIR", folder.0.path().join("tmp"));
    let run = ready(shop.spawn(command)).await;
    assert!(shop.pay("first").await.ran());

    // The filter and the routes both change.
    folder.edit(
        "idempotency.yaml",
        "scope: shared",
        "scope: shared\n  record_ttl: 48h",
    );
    folder.edit("envoy.yaml", "prefix: /search", "prefix: /find");
    for pages in 0..6 {
        folder.0.put("free-pages", &pages.to_string());
        let ended = folder.run("protect");
        assert_eq!(ended.code, 0, "{pages}: {ended:?}");
        shop.assert_replays("first").await;
    }
    assert!(run.output().contains("No space left"), "{}", run.output());

    folder.0.put("free-pages", "");
    let tmp = folder.0.path().join("tmp");
    fs::remove_file(format!("/proc/{}/root{}/ballast", run.pid(), tmp.display())).unwrap();
    folder.edit("idempotency.yaml", "48h", "72h");
    folder.run("protect").expect(0, "the change is live");
    shop.assert_replays("first").await;
    stop(run).await;
}
