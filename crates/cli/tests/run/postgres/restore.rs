//! A restore of PostgreSQL beside a running instance, with the commands of docs/deploy/sql.md.

use std::path::Path;
use std::time::{Duration, SystemTime};

use idempotency_sql_store::{Location, Purpose};
use serde_json::json;
use testkit::files::read;
use testkit::postgres::program;
use testkit::scratch::Scratch;
use testkit::{FakeService, Postgres, eventually, process};

use super::payments_fixture::PaymentsFixture;
use crate::run::key_age::{Payment, start};

/// The command `name` as docs/deploy/sql.md shows it, with this server and this backup file.
fn command_from_manual(name: &str, postgres: &Postgres, dump: &str) -> std::process::Command {
    let manual = read(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/deploy/sql.md"))
        .replace("\\\n", "");
    let line = manual
        .lines()
        .find_map(|line| line.strip_prefix(&format!("{name} ")))
        .unwrap();
    let word = |word: &str| match word {
        "backup.dump" => dump.to_owned(),
        _ if word.starts_with("postgres://") => postgres.url(),
        _ => word.to_owned(),
    };
    let mut command = program(name, "/".as_ref());
    command.args(line.split_whitespace().map(word));
    command
}

/// Returns the path for a backup.
fn dump_in(scratch: &Scratch) -> String {
    // PostgreSQL's programs may run as another user.
    process::run(
        std::process::Command::new("chmod")
            .arg("777")
            .arg(scratch.path()),
    );
    scratch.path().join("backup.dump").display().to_string()
}

/// One backup is restored twice under one `run`: section by section, and with the manual's command.
#[tokio::test(flavor = "multi_thread")]
async fn no_restored_key_runs_again_at_any_step_of_a_restore() {
    let (postgres, scratch) = (Postgres::start(), Scratch::new());
    let dump = dump_in(&scratch);
    let mut fixture = PaymentsFixture::open(&postgres.url()).await;
    process::run(&mut command_from_manual("pg_dump", &postgres, &dump));

    assert_each_section_of_a_restore_is_safe(&mut fixture, &postgres, &dump).await;
    assert_the_restore_of_the_manual_is_safe(&fixture, &postgres, &dump).await;
}

/// `pre-data` makes the tables, `data` fills them, and only `post-data` adds the primary key.
/// Until then, requests get 503.
async fn assert_each_section_of_a_restore_is_safe(
    fixture: &mut PaymentsFixture,
    postgres: &Postgres,
    dump: &str,
) {
    let request = fixture.first_payment().0.clone();
    let restore = |section: &str| {
        let mut command = program("pg_restore", "/".as_ref());
        process::run(command.args(["--section", section, "--dbname", &postgres.url(), dump]));
    };
    postgres.sql("DROP SCHEMA idempotency_v1 CASCADE");
    restore("pre-data");

    // The empty table `clock` would cause a 503 by itself. It gets a row for a moment, so that
    // this 503 is caused by the missing primary key alone.
    postgres.sql("INSERT INTO idempotency_v1.clock VALUES (0)");
    eventually("the table is found without its key", async || {
        assert_eq!(
            (
                fixture.running.ask(&request).await.status,
                fixture.executions(&request)
            ),
            (503, 1)
        );
        fixture.running.output().contains("has no primary key")
    })
    .await;
    postgres.sql("DELETE FROM idempotency_v1.clock");

    restore("data");
    fixture.assert_refuses_new_keys().await;
    restore("post-data");
    fixture.assert_resumes().await;
}

/// The first payment is retried again and again while the restore runs, and never runs again.
async fn assert_the_restore_of_the_manual_is_safe(
    fixture: &PaymentsFixture,
    postgres: &Postgres,
    dump: &str,
) {
    let (request, first) = fixture.first_payment().clone();
    let mut whole = command_from_manual("pg_restore", postgres, dump)
        .spawn()
        .unwrap();
    eventually("the restore ends", async || {
        assert!(!fixture.running.ask(&request).await.ran());
        whole
            .try_wait()
            .unwrap()
            .inspect(|status| assert!(status.success()))
            .is_some()
    })
    .await;
    fixture.assert_replayed(&request, &first).await;
}

/// `pg_restore` locks the records, and then the clock. A read that waits with the clock in its hand
/// would make the restore fail with a deadlock.
#[tokio::test(flavor = "multi_thread")]
async fn a_read_that_waits_for_a_restore_holds_no_table() {
    const WAITERS: &str = "SELECT pid FROM pg_locks WHERE relation = 'idempotency_v1.records'::regclass AND NOT granted";
    let postgres = Postgres::start();
    let fixture = PaymentsFixture::open(&postgres.url()).await;
    let (request, first) = fixture.first_payment().clone();

    let _restore = postgres.hold("LOCK idempotency_v1.records");
    assert_eq!(fixture.running.ask(&request).await.status, 503);
    postgres.wait_for(&format!("EXISTS ({WAITERS})"));
    let held = postgres.sql(&format!(
        "SELECT count(*) FROM pg_locks WHERE relation = 'idempotency_v1.clock'::regclass AND pid IN ({WAITERS})"
    ));
    assert_eq!(held, "0");

    postgres.release();
    fixture.assert_replayed(&request, &first).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_clock_table_is_reported_with_a_remedy_that_works() {
    const CAUSE: &str = "idempotency_v1.clock lacks its row";
    let postgres = Postgres::start();
    let mut fixture = PaymentsFixture::open(&postgres.url()).await;

    postgres.sql("TRUNCATE idempotency_v1.clock");
    fixture.assert_refuses_new_keys().await;
    fixture.running.wait_output(CAUSE).await;

    // A new start names it too, and doesn't add the row by itself.
    let location = Location::parse(&postgres.url(), ".".as_ref()).unwrap();
    let started = tokio::task::block_in_place(|| location.serve(Purpose::Run, None).map(drop));
    let message = started.unwrap_err().message;
    assert!(message.contains(CAUSE), "{message}");
    assert_eq!(
        postgres.sql("SELECT count(*) FROM idempotency_v1.clock"),
        "0"
    );

    // The message ends with the SQL that mends it.
    let (_, remedy) = message.rsplit_once(": ").unwrap();
    postgres.sql(remedy);
    fixture.assert_resumes().await;
}

/// Each key is a UUIDv7, which says when it was made. With `not_before`, an earlier key without a
/// record gets 424.
#[tokio::test(flavor = "multi_thread")]
async fn with_not_before_a_key_that_the_backup_lacks_does_not_run_again() {
    let (postgres, scratch, service) = (
        Postgres::start(),
        Scratch::new(),
        FakeService::start().await,
    );
    let dump = dump_in(&scratch);
    let now = SystemTime::now();
    // The backup has `saved`, and lacks `lost` and `unguarded`. The numbers are the keys' ages in
    // seconds.
    let payments = [40, 30, 20, 0].map(|age| Payment::at(now - Duration::from_secs(age)));
    let [saved, lost, unguarded, fresh] = &payments;

    let running = start(
        &service,
        &scratch,
        &postgres.url(),
        json!({"format": "uuid7"}),
    )
    .await;
    let first = saved.send(&running).await;
    assert!(saved.send(&running).await.replays(&first));
    process::run(&mut command_from_manual("pg_dump", &postgres, &dump));
    for payment in [lost, unguarded] {
        let first = payment.send(&running).await;
        assert!(payment.send(&running).await.replays(&first));
    }

    // Without `not_before`, a key that the backup lacks runs again.
    process::run(&mut command_from_manual("pg_restore", &postgres, &dump));
    assert!(unguarded.send(&running).await.ran());
    drop(running);

    // With `not_before`, the other key that the backup lacks gets 424.
    let not_before = format!("{:.0}", jiff::Timestamp::try_from(now).unwrap());
    let key = json!({"format": "uuid7", "not_before": not_before});
    let running = start(&service, &scratch, &postgres.url(), key).await;
    assert!(saved.send(&running).await.replays(&first));
    lost.assert_forgotten(&running).await;
    assert!(fresh.send(&running).await.ran());
    assert_eq!(saved.executions(&service), 1);
    assert_eq!(lost.executions(&service), 1);
    assert_eq!(unguarded.executions(&service), 2);
    assert_eq!(fresh.executions(&service), 1);
}
