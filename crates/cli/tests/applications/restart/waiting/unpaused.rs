//! Outages of gunicorn that nobody has paused.
//!
//! An order that arrives before the filter has noticed a crash loop can be blocked. So the orders
//! that count are placed while the port is closed, and are known to wait before it opens.

use std::time::Duration;

use serde_json::json;
use testkit::{H2, Port, eventually, move_cluster, unique_key};

use super::waiting;
use crate::restart::front::{Front, guides_file, payment, shop_cluster};
use crate::restart::load::{Load, Orders, Tally};
use crate::restart::protected_shop::ProtectedShop;
use crate::restart::shop::{Server, Shop};

const ORDERS: usize = 20;

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_fails_no_order_behind_run() {
    assert_survives_restart(ProtectedShop::behind_run_with(&waiting()).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_crash_loop_under_load_blocks_no_waiting_order_behind_protect() {
    assert_survives_busy_crash_loop(ProtectedShop::behind_protect(&waiting()).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_crash_loop_does_not_block_a_lone_order_behind_run() {
    assert_survives_quiet_crash_loop(ProtectedShop::behind_run_with(&waiting()).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_order_does_not_wait_for_a_dead_canary() {
    let shop = Shop::new(Server::Gunicorn).await;
    let canary = Port::new();
    let mut source = guides_file(&[shop.addr()]);
    let mut canary_cluster = shop_cluster(&mut source).clone();
    canary_cluster["name"] = json!("canary");
    let clusters = source["static_resources"]["clusters"].as_array_mut();
    clusters.unwrap().push(canary_cluster);
    move_cluster(&mut source, "canary", canary.addr());
    let manager = testkit::shipped::manager(&mut source, 0);
    manager["route_config"]["virtual_hosts"][0]["routes"][0]["route"] = json!({
        "weighted_clusters": {"clusters": [{"name": "shop", "weight": 1}, {"name": "canary", "weight": 1}]},
    });
    let front = Front::own_envoy_with(&source, &waiting()).await;

    // Each of Envoy's workers learns on its own, and a connection stays with one of them.
    let client = H2::connect(front.addr()).await.unwrap();
    eventually("the first success", async || {
        pay_unless_waiting(&client, &front, &shop).await
    })
    .await;

    // An order that was withdrawn before the first success counts as a failed wait.
    let failed_waits = front.metric("service_wait_failures").await;
    let mut refusals = 0;
    eventually("five orders have drawn the canary", async || {
        let key = unique_key();
        while client.send(&payment(&key)).await.unwrap().status == 503 {
            assert_eq!(front.metric("service_wait_failures").await, failed_waits);
            refusals += 1;
        }
        assert_eq!(shop.runs_of(&key), 1);
        refusals >= 5
    })
    .await;
}

mod longest {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_restart_fails_no_order_behind_protect() {
        assert_survives_restart(ProtectedShop::behind_protect(&waiting()).await).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_crash_loop_under_load_blocks_no_waiting_order_behind_run() {
        assert_survives_busy_crash_loop(ProtectedShop::behind_run_with(&waiting()).await).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_crash_loop_does_not_block_a_lone_order_behind_protect() {
        assert_survives_quiet_crash_loop(ProtectedShop::behind_protect(&waiting()).await).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn without_the_setting_a_restart_and_a_crash_loop_fail_their_orders() {
        for mut protected in [
            ProtectedShop::behind_run_with(&json!({})).await,
            ProtectedShop::behind_protect(&json!({})).await,
        ] {
            protected.shop.stop().await;
            let orders = Orders::place(protected.front.addr(), ORDERS);
            assert_eq!(orders.finish(&protected.shop).await.failed, ORDERS);

            for count in [1, ORDERS] {
                let orders = Orders::place(protected.front.addr(), count);
                protected.shop.crash_in_a_loop(Duration::from_secs(3)).await;

                let tally = orders.finish(&protected.shop).await;
                assert_eq!(tally.failed + tally.blocked, count, "{tally:?}");
            }
        }
    }

    /// The loop begins amid the load, and outlasts the wait. So orders are blocked, with or without
    /// it.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_sudden_and_long_crash_loop_runs_nothing_twice() {
        for rule_patch in [waiting(), json!({})] {
            let mut protected = ProtectedShop::behind_protect(&rule_patch).await;
            let load = Load::impatient(protected.front.addr());
            load.go_on().await;

            protected.shop.stop().await;
            protected
                .shop
                .crash_in_a_loop(Duration::from_secs(12))
                .await;
            protected.shop.spawn();

            assert_none_ran_in_vain(&load.finish(&[&protected.shop]).await);
        }
    }
}

async fn assert_survives_restart(mut protected: ProtectedShop) {
    let orders = stop_and_let_wait(&mut protected, ORDERS).await;
    let load = Load::impatient(protected.front.addr());

    protected.shop.slow_down_starts();
    protected.shop.spawn();

    orders.finish(&protected.shop).await.assert_all_paid_once();
    load.finish(&[&protected.shop]).await.assert_all_paid_once();
}

async fn assert_survives_busy_crash_loop(mut protected: ProtectedShop) {
    let orders = stop_and_let_wait(&mut protected, ORDERS).await;
    crash_with_a_queued_request(&mut protected).await;

    let load = Load::impatient(protected.front.addr());
    crash_with_a_queued_request(&mut protected).await;
    protected.shop.spawn();

    orders.finish(&protected.shop).await.assert_all_paid_once();
    assert_none_ran_in_vain(&load.finish(&[&protected.shop]).await);
}

async fn assert_survives_quiet_crash_loop(mut protected: ProtectedShop) {
    let order = stop_and_let_wait(&mut protected, 1).await;

    for _ in 0..2 {
        crash_with_a_queued_request(&mut protected).await;
    }
    protected.shop.spawn();

    order.finish(&protected.shop).await.assert_all_paid_once();
}

async fn stop_and_let_wait(protected: &mut ProtectedShop, count: usize) -> Orders {
    protected.shop.stop().await;
    let orders = Orders::place(protected.front.addr(), count);

    eventually("the orders wait", async || {
        protected.front.metric("waiting_for_service").await == count
    })
    .await;
    orders
}

/// The crash resets that request, which would block a payment.
async fn crash_with_a_queued_request(protected: &mut ProtectedShop) {
    let ProtectedShop { front, shop } = protected;
    let requests = format!("cluster.{}.upstream_rq_active", front.cluster());

    shop.crash_when(async || front.stat(&requests).await > 0)
        .await;
}

#[track_caller]
fn assert_none_ran_in_vain(tally: &Tally) {
    assert_eq!(tally.interrupted + tally.ran_twice, 0, "{tally:?}");
}

/// Places an order, and withdraws it if it waits. Returns whether it was paid.
async fn pay_unless_waiting(client: &H2, front: &Front, shop: &Shop) -> bool {
    let key = unique_key();
    let request = payment(&key);
    let mut order = client.open(&request, false).await.unwrap();
    order.send_rest(&request).await.unwrap();
    let is_waiting = async || front.metric("waiting_for_service").await > 0;

    eventually("the order runs or waits", async || {
        shop.runs_of(&key) == 1 || is_waiting().await
    })
    .await;
    if shop.runs_of(&key) == 1 {
        return order.response().await.unwrap().status == 201;
    }

    order.reset();
    eventually("the wait ends", async || !is_waiting().await).await;
    false
}
