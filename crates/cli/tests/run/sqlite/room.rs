//! A limit counts what is in use, and one caller reaches its share before the others feel it.

use rusqlite::Connection;
use testkit::cli::{Running, after_script, url};
use testkit::scratch::Scratch;
use testkit::{Origin, Reply, Request, Rng, all_at_once, unique_key};

use super::Paid;
use super::refusals::create;

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_once_filled_its_volume_has_room_and_the_limit_follows_the_volume() {
    let (origin, scratch) = (Origin::start().await, Scratch::new());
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
        &url(&origin),
        "--listen=0",
        "--scope=shared",
        "--store=volume/records.db",
    ];
    let running = Running::from_command(after_script(scratch.path(), script, &arguments)).await;

    Paid::at(&running, "/pay")
        .await
        .assert_kept(&running, &origin)
        .await;
    // The start lines name a limit that fits the volume.
    running.wait_output("10 MiB").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_caller_gets_429_before_another_gets_503() {
    // Each row has the service's reply, and the padding that lengthens the path and the key.
    // A row of just over half a page takes a whole one, and a failed request keeps its labels.
    for (reply, padding) in [
        (Reply::ok(Rng::new(1).bytes(2000)), 0),
        (Reply::status(500), 240),
    ] {
        let (origin, scratch) = (Origin::start().await, Scratch::new());
        origin.respond("/flood", reply);
        let running =
            Running::init(scratch.path(), &url(&origin), &["--store-limit", "1MiB"]).await;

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
                origin.requests().len()
            );
            if statuses.contains(&429) {
                break;
            }
        }

        // Another caller still has room.
        Paid::at(&running, "/pay")
            .await
            .assert_kept(&running, &origin)
            .await;
    }
}
