//! Commits that take half a second, and a network that stalls.

use testkit::Postgres;

use super::shop::Shop;

/// Like a flush, it sleeps once for each transaction that writes, however many rows that has.
const SLOW_COMMITS: &str = "
    CREATE SEQUENCE slow_commits;
    CREATE FUNCTION flush() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        IF current_setting('disk.is_flushed', true) IS DISTINCT FROM 'yes' THEN
            PERFORM set_config('disk.is_flushed', 'yes', true), nextval('slow_commits'), pg_sleep(0.5);
        END IF;
        RETURN NULL;
    END $$;
    CREATE CONSTRAINT TRIGGER flush AFTER INSERT OR UPDATE OR DELETE ON idempotency_v1.records
        INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION flush()";

/// Returns how many of 40 payments are refused while each commit takes half a second.
async fn refusals_with_slow_commits(shop: &Shop, postgres: &Postgres) -> usize {
    postgres.sql(SLOW_COMMITS);

    let refusals = shop.refusals_in(4, 1).await;

    assert_eq!(
        postgres.sql("SELECT last_value >= 4 FROM slow_commits"),
        "t"
    );
    refusals
}

#[tokio::test(flavor = "multi_thread")]
async fn ten_payments_a_second_are_all_paid_through_protect() {
    let postgres = Postgres::start();
    let shop = Shop::behind_protect(&postgres.url(), "").await;

    assert_eq!(refusals_with_slow_commits(&shop, &postgres).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn ten_payments_a_second_are_all_paid_through_run() {
    let postgres = Postgres::start();
    let shop = Shop::behind_run(&postgres.url(), &[]).await;

    assert_eq!(refusals_with_slow_commits(&shop, &postgres).await, 0);
}

mod longest {
    use std::time::Duration;

    use testkit::{Postgres, Speed, Wire};

    use super::{Shop, refusals_with_slow_commits};

    const ONE_SECOND: &str = "store: { redis: { timeout: 1s } }";
    const STALL: Duration = Duration::from_secs(10);

    #[tokio::test(flavor = "multi_thread")]
    async fn a_timeout_of_one_second_refuses_payments() {
        let postgres = Postgres::start();
        let shop = Shop::behind_protect(&postgres.url(), ONE_SECOND).await;

        let refusals = refusals_with_slow_commits(&shop, &postgres).await;

        println!("{refusals} of 40 payments were refused");
        assert!(refusals > 0);
    }

    /// Returns how many of 120 orders are lost by clients that try three times.
    async fn losses_in_a_stall(more_settings: &str) -> usize {
        let postgres = Postgres::start();
        let mut wire = Wire::new(Speed::UNLIMITED);
        let entrance = wire.forward_to(postgres.addr());
        let store = format!("postgres://postgres@{entrance}/postgres");
        let shop = Shop::behind_protect(&store, more_settings).await;

        wire.stall();
        let end_stall = async {
            tokio::time::sleep(STALL).await;
            wire.resume();
        };
        let (losses, ()) = tokio::join!(shop.refusals_in(12, 3), end_stall);

        assert!(wire.stalled_packets() > 0);
        shop.pay_with_retries().await;
        losses
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_stall_of_the_network_loses_fewer_orders_than_with_one_second() {
        let with_one_second = losses_in_a_stall(ONE_SECOND).await;
        let by_default = losses_in_a_stall("").await;

        println!("lost orders: {with_one_second} with one second, {by_default} by default");
        assert!(by_default < with_one_second);
    }
}
