//! The size limit of the SQLite file. It counts only the pages in use, and one caller can't fill
//! the file for the others.

use rusqlite::Connection;
use testkit::cli::{Running, after_script, url};
use testkit::scratch::Scratch;
use testkit::{FakeService, Reply, Request, Rng, all_at_once, unique_key};

use super::Paid;
use super::refusals::create;

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_once_filled_its_volume_has_room_and_the_limit_follows_the_volume() {
    let (service, scratch) = (FakeService::start().await, Scratch::new());
    let file = scratch.path().join("once.db");
    create(&file);
    // The file has 13 MiB of free pages, and its volume will have 16 MiB.
    let fill_and_empty = "CREATE TABLE gone AS SELECT zeroblob(13 << 20); DROP TABLE gone; PRAGMA wal_checkpoint(TRUNCATE)";
    Connection::open(file)
        .unwrap()
        .execute_batch(fill_and_empty)
        .unwrap();

    let script =
        "mkdir volume; mount -t tmpfs -o size=16m none volume; cp once.db volume/records.db";
    let arguments = [
        "run",
        "--upstream",
        &url(&service),
        "--listen=0",
        "--scope=shared",
        "--store=volume/records.db",
    ];
    let running = Running::from_command(after_script(scratch.path(), script, &arguments)).await;

    Paid::at(&running, "/pay")
        .await
        .assert_kept(&running, &service)
        .await;
    // At its start, `run` prints the limit that it has chosen, which is below the volume's 16 MiB.
    running.wait_output("10 MiB").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_caller_gets_429_before_another_gets_503() {
    // A record of just over half a page of SQLite takes a whole page.
    let wasteful_response = Reply::ok(Rng::new(1).bytes(2000));
    assert_flood_leaves_room(wasteful_response, 0).await;

    // A failed request stores no response, but its record keeps the long path and key as labels.
    assert_flood_leaves_room(Reply::status(500), 240).await;
}

/// One caller sends payments that the service answers with `reply`. `padding` lengthens their paths
/// and keys.
async fn assert_flood_leaves_room(reply: Reply, padding: usize) {
    let (service, scratch) = (FakeService::start().await, Scratch::new());
    service.respond("/flood", reply);
    let running = Running::init(scratch.path(), &url(&service), &["--store-limit", "1MiB"]).await;

    let flood = async |_| {
        let (path, key) = (
            format!("/flood/{}", "a".repeat(padding)),
            unique_key() + &"b".repeat(padding / 2),
        );
        running
            .ask(&Request::post(&path).key(key).account("flood"))
            .await
            .status
    };

    // One caller floods the store until it gets 429 for its share. A full file would give 503.
    loop {
        let statuses = all_at_once((0..16).map(flood)).await;
        assert!(
            !statuses.contains(&503),
            "after {} executions",
            service.requests().len()
        );
        if statuses.contains(&429) {
            break;
        }
    }

    // Another caller still has room.
    Paid::at(&running, "/pay")
        .await
        .assert_kept(&running, &service)
        .await;
}
