//! `run` on a PostgreSQL primary whose commits wait for a synchronous standby.

use testkit::cli::run;
use testkit::files::read;
use testkit::{Postgres, new_payment};

use super::payments_fixture::PaymentsFixture;

/// The server's processes whose commit waits for the standby.
const WAITING: &str = "FROM pg_stat_activity WHERE wait_event = 'SyncRep'";

/// The stages share one primary, one standby and one `run`.
#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_forwarded_before_the_standby_has_its_claim() {
    let mut primary = Postgres::start();
    let mut standby = primary.standby();

    assert_a_standby_alone_is_refused(&standby);

    // With these settings of its role, a session neither waits for the standby nor gets warnings.
    // The store must override both.
    primary.sql("ALTER ROLE postgres SET client_min_messages = error; ALTER ROLE postgres SET synchronous_commit = local");
    primary.set("synchronous_standby_names", "*");
    // With both in the URL, `run` finds the primary.
    let mut fixture = PaymentsFixture::open(&format!(
        "postgres://postgres@{},{}/postgres",
        standby.addr(),
        primary.addr()
    ))
    .await;

    assert_a_paused_standby_stops_new_keys(&mut fixture, &primary, &standby).await;

    // The standby is down, and a session cancels each wait for it.
    standby.kill();
    let _canceller = primary.hold(&format!(
        "DO $$ BEGIN LOOP PERFORM pg_stat_clear_snapshot(), pg_sleep(0.02); PERFORM pg_cancel_backend(pid) {WAITING}; END LOOP; END $$"
    ));
    assert_an_unconfirmed_claim_does_not_run(&mut fixture).await;

    // The primary dies. Service resumes only once the standby is promoted, and nothing is lost.
    primary.kill();
    standby.restart();
    fixture.assert_refuses_new_keys().await;
    standby.sql("SELECT pg_promote()");
    fixture.assert_resumes().await;
}

/// Follows the manual's advice for `ANY 1` of two standbys, and then disregards it.
#[tokio::test(flavor = "multi_thread")]
async fn only_the_standby_with_the_most_wal_is_safe_to_promote() {
    let mut primary = Postgres::start();
    let mut lagging = primary.standby_named("db2");
    let mut current = primary.standby_named("db3");
    primary.sql(&statement_after("<!-- standbys: any -->"));
    primary.sql("SELECT pg_reload_conf()");
    primary.wait_for("(SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum') = 2");

    let mut fixture = PaymentsFixture::open(&format!(
        "postgres://postgres@{},{},{}/postgres",
        primary.addr(),
        lagging.addr(),
        current.addr()
    ))
    .await;
    let written = primary.sql("SELECT pg_current_wal_lsn()");
    lagging.wait_for(&format!("pg_last_wal_replay_lsn() >= '{written}'"));

    // One standby is down, and a payment runs at its first attempt.
    lagging.kill();
    let (_, payment) = new_payment("/pay");
    let first = fixture.running.ask(&payment).await;
    assert!(first.ran(), "{first:?}");
    fixture.assert_replayed(&payment, &first).await;

    // The primary dies before that standby has caught up.
    primary.kill();
    lagging.restart();
    assert!(received_wal(&current) > received_wal(&lagging));

    // The standby with the most WAL has every record.
    current.sql("SELECT pg_promote()");
    fixture.assert_replayed(&payment, &first).await;
    fixture.assert_resumes().await;

    // The other standby lacks the payment that it has missed, although the setting names it too.
    current.kill();
    lagging.sql("SELECT pg_promote()");
    let retry = fixture.decided(&payment).await;
    assert!(retry.ran(), "{retry:?}");
    assert_eq!(fixture.executions(&payment), 2);

    let (earlier_payment, its_response) = fixture.first_payment();
    fixture.assert_replayed(earlier_payment, its_response).await;
}

fn assert_a_standby_alone_is_refused(standby: &Postgres) {
    let start = [
        "run",
        "--upstream=http://127.0.0.1:1",
        "--listen=127.0.0.1:0",
        "--scope=shared",
        "--store",
    ];
    let ended = run(&[&start[..], &[&standby.url()]].concat());
    assert!(
        ended.code != 0 && ended.err.contains("it is a standby"),
        "{ended:?}"
    );
}

/// The store gives up on a commit after some seconds, but the server's process goes on waiting.
async fn assert_a_paused_standby_stops_new_keys(
    fixture: &mut PaymentsFixture,
    primary: &Postgres,
    standby: &Postgres,
) {
    standby.pause();
    fixture.assert_refuses_new_keys().await;
    fixture
        .running
        .wait_output("still waits for a synchronous standby")
        .await;
    fixture.assert_refuses_new_keys().await;
    // The second refusal has not left a second process waiting.
    assert_eq!(primary.sql(&format!("SELECT count(*) {WAITING}")), "1");

    standby.resume();
    fixture.assert_resumes().await;
}

/// After a cancelled wait, PostgreSQL reports the commit as a success with a warning. The standby
/// may lack that claim, so neither the request nor its retry may run.
async fn assert_an_unconfirmed_claim_does_not_run(fixture: &mut PaymentsFixture) {
    let (_, request) = new_payment("/pay");
    fixture.assert_refuses(request.clone()).await;
    fixture.running.wait_output("a standby may lack it").await;
    assert!([409, 503].contains(&fixture.running.ask(&request).await.status));
    assert_eq!(fixture.executions(&request), 0);
}

/// Asks a standby with the manual's query.
fn received_wal(standby: &Postgres) -> u64 {
    let query = statement_after("<!-- standbys: received -->");
    standby.sql(&query).parse().unwrap()
}

/// Returns the block of SQL that follows this mark in the manual.
fn statement_after(mark: &str) -> String {
    let page = read("docs/deploy/sql.md");
    let (_, rest) = page.split_once(&format!("{mark}\n```sql\n")).unwrap();
    let (statement, _) = rest.split_once("```").unwrap();

    statement.to_owned()
}
