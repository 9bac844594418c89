//! The connection that samples the table and looks for risks.

use testkit::cli::database::Database;
use testkit::postgres::PgBouncer;
use testkit::{PATIENCE, Postgres, new_payment, poll_until};

use super::shop::Shop;

const REFUSED: &str = "it doesn't serve the store's second connection";
const CONNECTIONS: &str = "(SELECT count(*) FROM pg_stat_activity WHERE usename = 'shop')";

/// Only the sample calls `sum`. This one stands before the server's own in the search path. It
/// refuses a transaction that could write, and sleeps for as long as `slow.disk` says so.
const SLOW_SAMPLE: &str = "
    CREATE SCHEMA slow;
    CREATE TABLE slow.disk AS SELECT false AS is_busy;
    CREATE FUNCTION slow.finish(total bigint) RETURNS bigint LANGUAGE plpgsql AS $$ BEGIN
        ASSERT current_setting('transaction_read_only') = 'on';
        WHILE (SELECT is_busy FROM slow.disk) LOOP PERFORM pg_sleep(0.2); END LOOP;
        RETURN total;
    END $$;
    CREATE AGGREGATE slow.sum(integer) (sfunc = int4_sum, stype = bigint, finalfunc = slow.finish);
    ALTER DATABASE postgres SET search_path = slow, pg_catalog, public";
const SAMPLING: &str = "FROM pg_stat_activity
    WHERE state = 'active' AND query LIKE '%TABLESAMPLE%' AND pid <> pg_backend_pid()";

/// Gives the table files of about 18 MB, more than half of which new rows can reuse. Returns their
/// size.
fn create_sparse_table(postgres: &Postgres, store: &str) -> u64 {
    tokio::task::block_in_place(|| Database::create(store));
    postgres.sql(
        "INSERT INTO idempotency_v1.records (key, version, expires, head, response)
        SELECT int4send(n), 0, 1e15, repeat('a', 1000)::bytea, '' FROM generate_series(1, 15000) AS n;
        DELETE FROM idempotency_v1.records WHERE get_byte(key, 3) % 5 > 1",
    );
    postgres.sql("VACUUM idempotency_v1.records");

    let size = postgres.sql("SELECT pg_total_relation_size('idempotency_v1.records')");
    size.parse().unwrap()
}

/// Starts `run` with a limit of which files of this size take `percent`.
async fn shop_at(percent: u64, file_bytes: u64, store: &str) -> Shop {
    let limit = format!("--store-limit={}KiB", file_bytes * 100 / percent / 1024);
    Shop::behind_run(store, &[&limit, "--same-application"]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_sample_refuses_no_payment_below_or_above_the_limit() {
    let postgres = Postgres::start();
    postgres.sql(SLOW_SAMPLE);
    let file_bytes = create_sparse_table(&postgres, &postgres.url());

    for percent in [80, 105] {
        let shop = shop_at(percent, file_bytes, &postgres.url()).await;
        postgres.sql("UPDATE slow.disk SET is_busy = true");
        postgres.wait_for(&format!(
            "EXISTS (SELECT {SAMPLING} AND wait_event = 'PgSleep')"
        ));
        let started = postgres.sql(&format!("SELECT query_start {SAMPLING}"));

        assert_eq!(shop.refusals_in(2, 1).await, 0, "{percent} %");

        // One sample has lasted through all the payments.
        postgres.wait_for(&format!(
            "EXISTS (SELECT {SAMPLING} AND query_start = '{started}')"
        ));
        postgres.sql("UPDATE slow.disk SET is_busy = false");
        assert!(!shop.log().contains("the store: "), "{}", shop.log());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn without_it_payments_go_on_and_the_limit_applies_to_the_files() {
    let mut postgres = Postgres::start();
    let store = postgres.create_ordinary_user();
    let file_bytes = create_sparse_table(&postgres, &store);
    postgres.sql("ALTER USER shop CONNECTION LIMIT 1");
    let shop = shop_at(80, file_bytes, &store).await;

    shop.wait_log(REFUSED).await;
    assert_eq!(shop.refusals_in(1, 1).await, 0);

    // The only slot goes to the payments again.
    postgres.restart();
    shop.pay_with_retries().await;

    // The files outgrow the limit, although a sample would find them more than half empty.
    postgres.sql(
        "INSERT INTO idempotency_v1.records (key, version, expires, head, response)
        VALUES ('large', 0, 1e15, '', repeat('a', 6000000)::bytea);
        DELETE FROM idempotency_v1.records WHERE key = 'large'",
    );
    let refused_key = poll_until(PATIENCE, "a new key gets 503", async || {
        let (key, request) = new_payment("/payments");
        (shop.ask(&request).await.status == 503).then_some(key)
    })
    .await;
    assert_eq!(shop.service.executions_of(&refused_key), 0);
    shop.wait_log("has reached its limit").await;

    postgres.sql("ALTER USER shop CONNECTION LIMIT 2");
    shop.pay_with_retries().await;
    assert_eq!(shop.log().matches(REFUSED).count(), 1, "{}", shop.log());
}

#[tokio::test(flavor = "multi_thread")]
async fn it_creates_no_table() {
    let postgres = Postgres::start();
    let store = postgres.create_ordinary_user();
    let file_bytes = create_sparse_table(&postgres, &store);
    let shop = shop_at(80, file_bytes, &store).await;
    postgres.wait_for(&format!("{CONNECTIONS} = 2"));

    postgres.sql("DROP SCHEMA idempotency_v1 CASCADE");
    shop.wait_log("the table of records is gone").await;

    assert_eq!(shop.refusals_in(2, 1).await, 20);
    let schemas = "SELECT count(*) FROM pg_namespace WHERE nspname LIKE 'idem%'";
    assert_eq!(postgres.sql(schemas), "0");
}

#[tokio::test(flavor = "multi_thread")]
async fn through_pgbouncer_it_finds_risks_and_leaves_no_server_read_only() {
    let postgres = Postgres::start();
    let pooler = PgBouncer::start(&postgres);
    let file_bytes = create_sparse_table(&postgres, &postgres.url());
    let shop = shop_at(105, file_bytes, &pooler.url()).await;
    postgres.sql("ALTER TABLE idempotency_v1.records SET (autovacuum_enabled = off)");

    assert_eq!(shop.refusals_in(3, 1).await, 0);

    shop.wait_log("it has autovacuum off").await;
    assert!(!shop.log().contains(REFUSED), "{}", shop.log());
}
