//! Faults of a single PostgreSQL server: new keys get 503, nothing is lost, and service resumes.

use testkit::cli::{Running, url};
use testkit::postgres::PgBouncer;
use testkit::{Client, FakeService, Postgres, Protocol, Reply, Rng, all_at_once, new_payment};

use super::payments_fixture::PaymentsFixture;

/// Functions that stand before the server's own in the search path, and add `fake.jump` to its
/// time.
const FAKE_CLOCK: &str = "CREATE SCHEMA fake;
    CREATE TABLE fake.jump AS SELECT interval '0' AS length;
    CREATE FUNCTION fake.statement_timestamp() RETURNS timestamptz STABLE LANGUAGE sql
        AS 'SELECT pg_catalog.statement_timestamp() + length FROM fake.jump';
    CREATE FUNCTION fake.clock_timestamp() RETURNS timestamptz LANGUAGE sql
        AS 'SELECT pg_catalog.clock_timestamp() + length FROM fake.jump';
    ALTER DATABASE postgres SET search_path = fake, pg_catalog";

/// Runs `body`, in PL/pgSQL, at the commit of each write.
fn at_each_commit(postgres: &Postgres, body: &str) {
    postgres.sql(&format!(
        "SET synchronous_commit = on;
        CREATE FUNCTION public.fault() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {body}; RETURN NULL; END $$;
        CREATE CONSTRAINT TRIGGER fault AFTER INSERT OR UPDATE ON idempotency_v1.records INITIALLY DEFERRED
            FOR EACH ROW EXECUTE FUNCTION public.fault()"
    ));
}

fn end_fault(postgres: &Postgres) {
    postgres.sql("DROP FUNCTION public.fault CASCADE");
}

/// The faults share one PostgreSQL and one `run`.
#[tokio::test(flavor = "multi_thread")]
async fn each_fault_gives_503_and_loses_nothing() {
    // With these settings, the kill would lose each commit that the store doesn't make synchronous.
    let mut postgres = Postgres::start_with(&["synchronous_commit=off", "wal_writer_delay=10s"]);
    postgres.sql(FAKE_CLOCK);
    let mut fixture = PaymentsFixture::open(&postgres.url()).await;
    fixture
        .running
        .wait_output("it has synchronous_commit off")
        .await;

    crash(&mut postgres, &mut fixture).await;
    crash_in_the_commit_of_a_result(&mut postgres, &mut fixture).await;
    stall(&postgres, &mut fixture).await;
    locked_row(&postgres, &mut fixture).await;
    locked_table(&postgres, &mut fixture).await;
    read_only(&postgres, &mut fixture).await;
    full_disk(&postgres, &mut fixture).await;
    jumps_of_the_clock(&postgres, &mut fixture).await;
    missing_schema(&postgres, &mut fixture).await;
}

async fn crash(postgres: &mut Postgres, fixture: &mut PaymentsFixture) {
    fixture.pay(new_payment("/pay").1).await;
    postgres.kill();
    fixture.assert_refuses_new_keys().await;
    // Not even the retry of a completed payment can be answered.
    assert_eq!(
        fixture.running.ask(&fixture.first_payment().0).await.status,
        503
    );
    postgres.restart();
    fixture.assert_resumes().await;
}

async fn crash_in_the_commit_of_a_result(postgres: &mut Postgres, fixture: &mut PaymentsFixture) {
    let (handler, (_, request)) = (fixture.service.hold("/slow"), new_payment("/slow"));
    let pending = fixture.running.begin(&fixture.service, &request).await;

    // The commit of the result sleeps until the server restarts.
    let start = postgres.sql("SELECT pg_postmaster_start_time()");
    at_each_commit(
        postgres,
        &format!("PERFORM pg_sleep(60) WHERE pg_postmaster_start_time() = '{start}'"),
    );
    handler.open();
    postgres.wait_for("EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep')");
    postgres.restart();

    fixture
        .assert_replayed(&request, &pending.finish().await.unwrap())
        .await;
    end_fault(postgres);
    fixture.assert_resumes().await;
}

async fn stall(postgres: &Postgres, fixture: &mut PaymentsFixture) {
    postgres.pause();
    fixture.assert_refuses_new_keys().await;
    postgres.resume();
    fixture.assert_resumes().await;
}

async fn locked_row(postgres: &Postgres, fixture: &mut PaymentsFixture) {
    let (handler, (_, request)) = (fixture.service.hold("/locked"), new_payment("/locked"));
    let pending = fixture.running.begin(&fixture.service, &request).await;

    let _holder =
        postgres.hold("SELECT FROM idempotency_v1.records WHERE open_since IS NOT NULL FOR UPDATE");
    handler.open();
    postgres.wait_for("EXISTS (SELECT FROM pg_stat_activity WHERE wait_event_type = 'Lock')");

    // The result waits for its row, a duplicate waits for the result, and another key still runs.
    let duplicate = Client::connect(fixture.running.addr, Protocol::Http1)
        .await
        .start(&request)
        .await
        .unwrap();
    fixture.pay(new_payment("/pay").1).await;

    postgres.release();
    let first = pending.finish().await.unwrap();
    let answer = duplicate.finish().await.unwrap();
    assert!(answer.replays(&first) || answer.status == 503, "{answer:?}");
    fixture.assert_replayed(&request, &first).await;
}

/// A claim whose request has got 503 is not written when the lock ends.
async fn locked_table(postgres: &Postgres, fixture: &mut PaymentsFixture) {
    let rows =
        || postgres.sql("SELECT count(*) FROM idempotency_v1.records WHERE open_since IS NOT NULL");
    let _holder = postgres.hold("LOCK idempotency_v1.records IN SHARE MODE");
    fixture.assert_refuses_new_keys().await;

    postgres.release();
    fixture.pay(new_payment("/pay").1).await;
    assert_eq!(rows(), "0");
    fixture.assert_resumes().await;
}

/// A store that can only read still replays.
async fn read_only(postgres: &Postgres, fixture: &mut PaymentsFixture) {
    postgres.set("default_transaction_read_only", "on");
    fixture.running.wait_output("read-only transaction").await;
    fixture.assert_refuses_new_keys().await;
    let (request, first) = fixture.first_payment();
    fixture.assert_replayed(request, first).await;

    postgres.set("default_transaction_read_only", "off");
    fixture.assert_resumes().await;
}

/// A result that can't be committed is stored once there is room again.
async fn full_disk(postgres: &Postgres, fixture: &mut PaymentsFixture) {
    let (handler, (_, request)) = (fixture.service.hold("/full"), new_payment("/full"));
    let pending = fixture.running.begin(&fixture.service, &request).await;

    at_each_commit(
        postgres,
        "RAISE disk_full USING MESSAGE = 'No space left on device'",
    );
    handler.open();
    fixture.assert_refuses_new_keys().await;
    fixture.running.wait_output("No space left on device").await;

    end_fault(postgres);
    fixture
        .assert_replayed(&request, &pending.finish().await.unwrap())
        .await;
    fixture.assert_resumes().await;
}

/// The server's clock jumps while a payment runs, and neither its lease nor any record ends.
async fn jumps_of_the_clock(postgres: &Postgres, fixture: &mut PaymentsFixture) {
    // A publication of all tables forbids updates of a table without a primary key or a replica
    // identity. The store must be able to correct its clock in such a database.
    postgres.sql(
        "ALTER TABLE fake.jump REPLICA IDENTITY FULL; CREATE PUBLICATION everything FOR ALL TABLES",
    );
    for days in [40, -40] {
        let path = format!("/jump/{days}");
        let (handler, (_, request)) = (fixture.service.hold(&path), new_payment(&path));
        let pending = fixture.running.begin(&fixture.service, &request).await;

        postgres.sql(&format!(
            "UPDATE fake.jump SET length = '{} hours'",
            days * 24
        ));
        let duplicate = Client::connect(fixture.running.addr, Protocol::Http1)
            .await
            .start(&request)
            .await
            .unwrap();
        // The store has noticed the jump, and corrects it. A day has 864e5 milliseconds.
        postgres.wait_for(&format!(
            "round(correction / 864e5) = {} FROM idempotency_v1.clock",
            -days
        ));
        fixture.assert_resumes().await;

        handler.open();
        let first = pending.finish().await.unwrap();
        assert!(
            !duplicate.finish().await.unwrap().ran(),
            "the jump has ended the lease, and the duplicate has run"
        );
        fixture.assert_replayed(&request, &first).await;
    }
}

async fn missing_schema(postgres: &Postgres, fixture: &mut PaymentsFixture) {
    postgres.sql("ALTER SCHEMA idempotency_v1 RENAME TO gone");
    fixture
        .running
        .wait_output("the table of records is gone")
        .await;
    fixture.assert_refuses_new_keys().await;
    assert_eq!(
        fixture.running.ask(&fixture.first_payment().0).await.status,
        503
    );

    // This fails if the schema was created again.
    postgres.sql("ALTER SCHEMA gone RENAME TO idempotency_v1");
    fixture.assert_resumes().await;
}

/// The two checks share one PostgreSQL and one `run`.
#[tokio::test(flavor = "multi_thread")]
async fn risks_that_come_later_get_a_warning_and_a_stop_does_not_wait_for_a_dead_store() {
    let (mut postgres, service) = (Postgres::start(), FakeService::start().await);
    let options = [
        "--store",
        &postgres.url(),
        "--store-limit",
        "1MiB",
        "--scope",
        "shared",
        "--timeout",
        "10m",
    ];
    let mut running = Running::start(&url(&service), &options).await;

    // The table loses its log and its autovacuum, and an open transaction keeps an old snapshot.
    postgres.sql("ALTER TABLE idempotency_v1.records SET UNLOGGED, SET (autovacuum_enabled = off)");
    let _snapshot = postgres.hold("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; SELECT 1");
    assert_risks_get_warnings(&running, &postgres).await;
    assert_a_stop_does_not_wait_for_a_dead_store(&mut running, &mut postgres, &service).await;
}

/// The table is unlogged and has no autovacuum already. Now it gets 2 MB, under a limit of 1 MiB.
async fn assert_risks_get_warnings(running: &Running, postgres: &Postgres) {
    postgres.sql(
        "INSERT INTO idempotency_v1.records (key, version, expires, head, response)
        SELECT int4send(n), 0, 0, repeat('a', 1000)::bytea, '' FROM generate_series(1, 2000) AS n",
    );
    for risk in ["is unlogged", "has autovacuum off", "far beyond the limit"] {
        running.wait_output(risk).await;
    }
}

/// A claim gets no answer, and then the server dies. That request never reached the service, so
/// the stop has nothing to wait for or to warn of.
async fn assert_a_stop_does_not_wait_for_a_dead_store(
    running: &mut Running,
    postgres: &mut Postgres,
    service: &FakeService,
) {
    postgres.pause();
    assert_eq!(running.ask(&new_payment("/pay").1).await.status, 503);
    postgres.kill();
    running.signal(libc::SIGTERM);
    assert_eq!(
        (running.exit_code().await, service.requests().len()),
        (Some(0), 0)
    );
    assert!(!running.output().contains("may have run"));
}

#[tokio::test(flavor = "multi_thread")]
async fn run_works_through_pgbouncer_in_transaction_mode() {
    let mut postgres = Postgres::start_with(&["default_transaction_isolation=serializable"]);
    let pooler = PgBouncer::start(&postgres);
    let mut fixture = PaymentsFixture::open(&pooler.url()).await;

    assert_a_large_response_is_replayed(&mut fixture).await;
    assert_one_of_five_duplicates_runs(&fixture).await;

    // The store also recovers from a crash of the server behind the pooler.
    postgres.kill();
    fixture.assert_refuses_new_keys().await;
    postgres.restart();
    fixture.assert_resumes().await;
}

async fn assert_a_large_response_is_replayed(fixture: &mut PaymentsFixture) {
    fixture
        .service
        .respond("/large", Reply::ok(Rng::new(1).bytes(250_000)));
    fixture.pay(new_payment("/large").1).await;
}

/// The race is repeated with ten keys.
async fn assert_one_of_five_duplicates_runs(fixture: &PaymentsFixture) {
    for _ in 0..10 {
        let (_, request) = new_payment("/pay");
        let answers = all_at_once((0..5).map(|_| fixture.decided(&request))).await;
        assert_eq!(
            (
                answers.iter().filter(|answer| answer.ran()).count(),
                fixture.executions(&request)
            ),
            (1, 1)
        );
    }
}
