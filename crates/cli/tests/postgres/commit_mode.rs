//! The gauge and the log say whether commits wait for a standby.

use testkit::{Postgres, eventually};

use super::shop::Shop;

const LOST: &str = "its commits no longer wait for a synchronous standby";
const GAINED: &str = "its commits wait for a synchronous standby from now on";

async fn wait_gauge(shop: &Shop, is_synchronous: bool) {
    eventually("the gauge follows the setting", async || {
        let workers = shop.envoy().metric("synchronous_commits").await;
        (workers > 0) == is_synchronous
    })
    .await;
}

/// Clears `synchronous_standby_names`, or sets it again, and waits for the line in the log.
async fn change_setting(primary: &Postgres, shop: &Shop, is_synchronous: bool) {
    let (names, line) = if is_synchronous {
        ("*", GAINED)
    } else {
        ("", LOST)
    };
    let before = shop.log().matches(line).count();

    primary.set("synchronous_standby_names", names);

    eventually(line, async || shop.log().matches(line).count() > before).await;
}

/// The settings have no `store_limit`, for which the filter would ask the store often anyway.
async fn synchronous_shop(primary: &Postgres) -> Shop {
    primary.set("synchronous_standby_names", "*");
    let shop = Shop::behind_protect(&primary.url(), "").await;

    wait_gauge(&shop, true).await;
    shop
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_reports_each_change_once() {
    let primary = Postgres::start();
    let _standby = primary.standby();
    let shop = synchronous_shop(&primary).await;

    for is_synchronous in [false, true, false] {
        change_setting(&primary, &shop, is_synchronous).await;
    }

    let log = shop.log();
    let lines = [LOST, GAINED].map(|line| log.matches(line).count());
    assert_eq!(lines, [2, 1], "{log}");
}

mod longest {
    use super::{Postgres, change_setting, synchronous_shop, wait_gauge};

    /// Without payments, a worker asks the store only along with its probes.
    #[tokio::test(flavor = "multi_thread")]
    async fn the_gauge_follows_each_change_also_without_payments() {
        let primary = Postgres::start();
        let _standby = primary.standby();
        let shop = synchronous_shop(&primary).await;
        // Each worker gets payments, and so adds to the gauge.
        assert_eq!(shop.refusals_in(3, 1).await, 0);

        for is_synchronous in [false, true] {
            change_setting(&primary, &shop, is_synchronous).await;
            wait_gauge(&shop, is_synchronous).await;
        }
    }
}
