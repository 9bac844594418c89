//! An administrator has hidden `pg_stat_activity` from the store's user.

use testkit::Postgres;

use super::shop::Shop;

const HIDE_THE_VIEW: &str = "REVOKE SELECT ON pg_stat_activity FROM PUBLIC";
/// `pg_stat_replication` calls this function too.
const HIDE_THE_FUNCTION: &str = "REVOKE EXECUTE ON FUNCTION pg_stat_get_activity FROM PUBLIC";
const HIDDEN: &str = "it hides pg_stat_activity";

/// Returns the log.
async fn assert_only_its_checks_are_skipped(revocation: &str) -> String {
    let mut postgres = Postgres::start_with(&["autovacuum=off"]);
    let store = postgres.create_ordinary_user();
    postgres.sql(revocation);
    // Without the function, `init` can't tell whether there are standbys.
    let shop = Shop::behind_run(&store, &["--allow", "store-replica"]).await;

    shop.wait_log(HIDDEN).await;
    shop.wait_log("it has autovacuum off").await;

    postgres.restart();
    shop.pay_with_retries().await;

    let log = shop.log();
    assert_eq!(log.matches(HIDDEN).count(), 1, "{log}");
    log
}

#[tokio::test(flavor = "multi_thread")]
async fn without_the_view_the_store_finds_other_risks_and_connects_again() {
    let log = assert_only_its_checks_are_skipped(HIDE_THE_VIEW).await;

    assert!(!log.contains("can't check"), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn without_its_function_the_store_also_says_that_it_cannot_see_standbys() {
    let log = assert_only_its_checks_are_skipped(HIDE_THE_FUNCTION).await;

    assert!(
        log.contains("can't check whether its standbys are asynchronous"),
        "{log}"
    );
}

mod longest {
    use std::time::{Duration, Instant};

    use super::{HIDE_THE_VIEW, Postgres, Shop};

    const WAITING: &str = "FROM pg_stat_activity WHERE wait_event = 'SyncRep'";

    #[tokio::test(flavor = "multi_thread")]
    async fn few_backends_wait_for_a_dead_standby_and_payments_resume_with_it() {
        let primary = Postgres::start();
        let store = primary.create_ordinary_user();
        primary.sql(HIDE_THE_VIEW);
        let mut standby = primary.standby();
        primary.set("synchronous_standby_names", "*");
        let shop = Shop::behind_run(&store, &[]).await;

        // Without pauses, a backend would stay behind every five seconds. With them, a fifth write
        // can't begin for 55 seconds.
        standby.kill();
        assert_eq!(shop.refusals_in(38, 1).await, 380);
        let backends = primary.sql(&format!("SELECT count(*) {WAITING}"));
        let backends: u32 = backends.parse().unwrap();
        assert!((1..=4).contains(&backends), "{backends}");

        // The end of the stalled statement cuts the pause short.
        standby.restart();
        primary.wait_for(&format!("NOT EXISTS (SELECT {WAITING})"));
        let back_at = Instant::now();
        shop.pay_with_retries().await;

        let delay = back_at.elapsed();
        println!("{backends} backends, and the first payment after {delay:?}");
        assert!(delay < Duration::from_secs(5), "{delay:?}");
    }
}
