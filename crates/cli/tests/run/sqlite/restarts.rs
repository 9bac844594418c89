//! What the next start of `run` finds in its SQLite file.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use serde_json::json;
use testkit::cli::disk::{DAY, Disk, Knob};
use testkit::cli::{Running, run_in, url};
use testkit::files::read;
use testkit::scratch::Scratch;
use testkit::{FakeService, PATIENCE, Redis, Reply, Rng, eventually, new_payment, poll_until};

use super::refusals::{RUN, refused};
use super::{Paid, contents, kill, stop};

fn file_names(folder: &Path) -> Vec<String> {
    contents(folder).into_keys().collect()
}

/// The checks after the replay share the restarted process.
#[tokio::test(flavor = "multi_thread")]
async fn a_payment_is_replayed_after_a_kill_and_only_one_process_has_the_file() {
    let (service, scratch) = (FakeService::start().await, Scratch::new());
    let folder = scratch.path().canonicalize().unwrap();
    // `age` is how the output must describe the file.
    let start = async |age: &str| {
        let running = Running::start_with(
            &url(&service),
            &["--scope=shared", "--store=records.db"],
            |command| {
                command.current_dir(&folder);
            },
        )
        .await;
        running
            .wait_output(&format!(
                "records are in {}/records.db ({age} file",
                folder.display()
            ))
            .await;
        running
    };
    let running = start("a new").await;
    let paid = Paid::at(&running, "/pay").await;
    kill(running).await;

    let running = start("an existing").await;
    paid.assert_kept(&running, &service).await;

    assert_files_are_private(&folder);
    assert_second_process_is_refused(&folder);
    assert_stop_leaves_an_intact_file(running, &folder).await;
}

/// Only the owner may use the database, its lock file and the two files of SQLite's log.
fn assert_files_are_private(folder: &Path) {
    assert_eq!(
        file_names(folder),
        [
            "records.db",
            "records.db-lock",
            "records.db-shm",
            "records.db-wal"
        ]
    );
    for name in file_names(folder) {
        assert_eq!(
            folder.join(&name).metadata().unwrap().mode() & 0o777,
            0o600,
            "{name}"
        );
    }
}

/// A second process can't open the file by its path, by a symbolic link or by a hard link.
fn assert_second_process_is_refused(folder: &Path) {
    let other = Scratch::new();
    std::os::unix::fs::symlink(folder.join("records.db"), other.path().join("link.db")).unwrap();
    std::os::unix::fs::symlink(folder, other.path().join("folder")).unwrap();
    for spelling in [
        folder.join("records.db").to_str().unwrap(),
        "link.db",
        "folder/./records.db",
    ] {
        for subcommand in [RUN, &["serve-store", "--listen=127.0.0.1:0"]] {
            refused(
                other.path(),
                subcommand,
                spelling,
                "another `idempotency run` or `serve-store` has this file",
            );
        }
    }
    std::fs::hard_link(folder.join("records.db"), other.path().join("hard.db")).unwrap();
    refused(other.path(), RUN, "hard.db", "it has a hard link");
    std::fs::remove_file(other.path().join("hard.db")).unwrap();
}

/// Adds a second payment and stops `run`. SQLite's log must then be merged into the file, which
/// must have both responses.
async fn assert_stop_leaves_an_intact_file(running: Running, folder: &Path) {
    Paid::at(&running, "/pay").await;
    stop(running).await;
    assert_eq!(file_names(folder), ["records.db", "records.db-lock"]);
    let file = rusqlite::Connection::open(folder.join("records.db")).unwrap();
    let count_and_integrity = "SELECT count(*), (SELECT * FROM pragma_integrity_check) FROM records WHERE length(response) > 0";
    assert_eq!(
        file.query_row(count_and_integrity, [], |row| row.try_into()),
        Ok((2, "ok".to_owned()))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn with_the_file_of_init_a_payment_that_was_running_at_a_kill_never_runs_again() {
    const SECRET: &str = "the number of a card";
    let (service, disk) = (FakeService::start().await, Disk::new());
    run_in(
        &disk.path(""),
        &["init", "--upstream", &url(&service), "--scope=shared"],
    )
    .expect(0, "wrote");
    let config = disk.path("idempotency.yaml");
    // The file gets encryption, a short lease, and room for the large response.
    let sealed = "protect: { keys: [{ id: a, env: SEAL }], seal_with: a, hash_key_env: HASH }";
    let changes =
        format!("\n{sealed}\ndefaults:\n  lock_ttl: 4s\n  max_response_body_bytes: 2097152\n");
    std::fs::write(&config, read(&config).replace("\ndefaults:\n", &changes)).unwrap();
    let start = async || {
        Running::start_with(
            &url(&service),
            &["--config", config.to_str().unwrap()],
            |command| {
                command
                    .envs(disk.environment())
                    .env("SEAL", "ab".repeat(32))
                    .env("HASH", "cd".repeat(32));
            },
        )
        .await
    };
    service
        .respond("/large", Reply::ok(Rng::new(1).bytes(1_500_000)))
        .respond("/secret", Reply::ok(SECRET));
    service.hold("/slow");
    let running = start().await;
    let paid = [
        Paid::at(&running, "/large").await,
        Paid::at(&running, "/secret").await,
    ];
    // A client can have all of a large response before it is stored. This replay shows that it is
    // stored before the kill.
    paid[0].assert_kept(&running, &service).await;
    let (key, slow) = new_payment("/slow");
    let _pending = running.begin(&service, &slow).await;
    kill(running).await;

    assert_no_file_contains(&disk.path(""), SECRET, &paid[1].key);

    // The wall clock jumps far past the end of each record's life, which must not expire any. The
    // killed payment gets 409 until its lease ends, and 424 from then on.
    disk.set(Knob::Seconds, 400 * DAY);
    let running = start().await;
    let after_the_lease = poll_until(PATIENCE, "the lease ends", async || {
        Some(running.ask(&slow).await.status).filter(|status| *status != 409)
    });
    assert_eq!(
        (after_the_lease.await, running.ask(&slow).await.status),
        (424, 424)
    );
    assert_eq!(service.executions_of(&key), 1);
    for paid in paid {
        paid.assert_kept(&running, &service).await;
    }
}

/// The records are encrypted, so no file has a response or a key in plain text.
fn assert_no_file_contains(folder: &Path, response: &str, key: &str) {
    for (name, bytes) in contents(folder) {
        let text = String::from_utf8_lossy(&bytes);
        assert!(!text.contains(response) && !text.contains(key), "{name}");
    }
}

/// The check of the limit uses the process that has started on the restored backup.
#[tokio::test(flavor = "multi_thread")]
async fn a_backup_has_all_earlier_payments_and_the_file_stops_growing_at_its_limit() {
    let (service, disk, scratch) = (FakeService::start().await, Disk::new(), Scratch::new());
    // The quota of 1 GiB is far above `--store-limit`, so the file's limit is reached first.
    let config = json!({"store": {"redis": {"max_bytes": 1 << 30}}, "rules": [{"name": "all", "scope": "shared"}]});
    let (config, file) = (
        scratch.put("idempotency.json", &config.to_string()),
        disk.file().display().to_string(),
    );
    let options = ["--config", &config, "--store", &file, "--store-limit=1MiB"];
    let running = Running::start(&url(&service), &options).await;
    let before = Paid::at(&running, "/pay").await;
    disk.connect()
        .execute("VACUUM INTO ?", [disk.path("backup.db").to_str()])
        .unwrap();
    let after = Paid::at(&running, "/pay").await;
    kill(running).await;

    // The backup replaces the file. The start is refused until the old file's log is removed.
    std::fs::copy(disk.path("backup.db"), &file).unwrap();
    let untouched = contents(&disk.path(""));
    refused(
        scratch.path(),
        RUN,
        &file,
        "the -wal file beside it belongs to the file that it has replaced",
    );
    assert!(contents(&disk.path("")) == untouched);
    std::fs::remove_file(disk.path("records.db-wal")).unwrap();
    let running = Running::start(&url(&service), &options).await;
    before.assert_kept(&running, &service).await;
    assert!(running.ask(&after.request).await.ran());
    assert_eq!(
        service.executions_of(&after.key),
        2,
        "a restored file has forgotten what came after the backup"
    );
    assert!(
        disk.path("records.db-wal").metadata().unwrap().len() > 0,
        "it has a log again"
    );

    assert_full_file_refuses_only_new_keys(running, &service, &disk, &before).await;
}

/// Fills the file up to its limit of 1 MiB. A new key then gets 503 and doesn't run, while
/// `earlier` is still replayed.
async fn assert_full_file_refuses_only_new_keys(
    running: Running,
    service: &FakeService,
    disk: &Disk,
    earlier: &Paid,
) {
    service.respond("/large", Reply::ok(Rng::new(1).bytes(200_000)));
    eventually("a new key is refused", async || {
        let (key, request) = new_payment("/large");
        let status = running.ask(&request).await.status;
        assert!(
            matches!((status, service.executions_of(&key)), (200, 1) | (503, 0)),
            "{status}"
        );
        status == 503
    })
    .await;
    running
        .wait_output("has reached its limit of 1048576 bytes: raise --store-limit")
        .await;
    earlier.assert_kept(&running, service).await;
    stop(running).await;
    // The file may exceed the limit, but stays below 2.5 MiB.
    assert!(disk.file().metadata().unwrap().len() < 2560 * 1024);
}

/// `IDEMPOTENCY_STORE_URL` names a file, but `--store` overrides it, so no file is created.
#[tokio::test(flavor = "multi_thread")]
async fn the_store_option_also_takes_a_redis_url() {
    let (service, redis, scratch) = (
        FakeService::start().await,
        Redis::start().await,
        Scratch::new(),
    );
    let store = format!("--store=redis://{}", redis.addr());
    let running = Running::start_with(&url(&service), &["--scope=shared", &store], |command| {
        command
            .current_dir(scratch.path())
            .env("IDEMPOTENCY_STORE_URL", "records.db");
    })
    .await;
    Paid::at(&running, "/pay")
        .await
        .assert_kept(&running, &service)
        .await;
    assert!(String::from_utf8_lossy(&redis.blocking().call(b"KEYS *\r\n")).contains("idem:"));
    assert!(contents(scratch.path()).is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_edit_that_hides_the_records_is_named_before_a_restart_and_after_it() {
    let (service, scratch) = (FakeService::start().await, Scratch::new());
    let running = Running::init(scratch.path(), &url(&service), &["--store-limit", "8MiB"]).await;
    let paid = Paid::at(&running, "/pay").await;

    // The edit also changes an option under `run`. The warning must be about the namespace, not
    // advice to restart.
    let before = read(scratch.path().join("idempotency.yaml"));
    let edited = before
        .replace("8MiB", "9MiB")
        .replace("defaults:\n", "defaults:\n  namespace: other\n");
    scratch.put("idempotency.yaml", &edited);
    running.wait_output("another namespace").await;
    assert!(!running.output().contains("needs a new Envoy"));
    stop(running).await;

    // A restart with the edit keeps the earlier namespace.
    let running = Running::start_in(scratch.path()).await;
    running
        .wait_output("the settings that were enforced last")
        .await;
    paid.assert_kept(&running, &service).await;
    stop(running).await;

    // With the edit undone, the record is found.
    scratch.put("idempotency.yaml", &before);
    let running = Running::start_in(scratch.path()).await;
    paid.assert_kept(&running, &service).await;
    assert!(!running.output().contains("earlier configuration"));
}
