//! Deploys of gunicorn through the restart script, while clients that give up after two quick
//! retries keep ordering.

mod fragile;
mod nested_call;
mod unpaused;
mod untried;

use std::time::Duration;

use serde_json::{Value, json};
use testkit::merge::parse_yaml;

use crate::restart::load::{Load, Tally};
use crate::restart::page;
use crate::restart::protected_shop::ProtectedShop;
use crate::restart::remedies::restart_repeatedly;

#[tokio::test(flavor = "multi_thread")]
async fn restarts_fail_no_order() {
    restart(ProtectedShop::behind_protect(&waiting()).await, 2)
        .await
        .assert_all_paid_once();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_crash_loop_fails_no_order() {
    deploy_broken_release(
        ProtectedShop::behind_run_with(&waiting()).await,
        Duration::from_secs(3),
    )
    .await
    .assert_all_paid_once();
}

#[tokio::test(flavor = "multi_thread")]
async fn without_the_setting_a_restart_fails_orders() {
    assert_orders_failed(&restart(ProtectedShop::behind_run_with(&json!({})).await, 1).await);
}

mod longest {
    use super::*;

    const CRASH_LOOP: Duration = Duration::from_secs(15);

    #[tokio::test(flavor = "multi_thread")]
    async fn ten_restarts_fail_no_order_behind_run() {
        restart(ProtectedShop::behind_run_with(&waiting()).await, 10)
            .await
            .assert_all_paid_once();
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn ten_restarts_fail_no_order_behind_protect() {
        restart(ProtectedShop::behind_protect(&waiting()).await, 10)
            .await
            .assert_all_paid_once();
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn without_the_setting_ten_restarts_fail_orders() {
        assert_orders_failed(&restart(ProtectedShop::behind_run_with(&json!({})).await, 10).await);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_crash_loop_of_15_seconds_fails_no_order() {
        for protected in [
            ProtectedShop::behind_run_with(&waiting()).await,
            ProtectedShop::behind_protect(&waiting()).await,
        ] {
            deploy_broken_release(protected, CRASH_LOOP)
                .await
                .assert_all_paid_once();
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn without_the_setting_a_crash_loop_fails_orders() {
        let protected = ProtectedShop::behind_run_with(&json!({})).await;
        assert_orders_failed(&deploy_broken_release(protected, CRASH_LOOP).await);
    }
}

/// Returns the page's `wait_for_service`, as a patch for the rule.
fn waiting() -> Value {
    parse_yaml(&page::block("wait"))
}

/// Each start takes longer than the clients keep retrying.
async fn restart(mut protected: ProtectedShop, restarts: usize) -> Tally {
    protected.shop.slow_down_starts();
    let command = page::restart_command(&protected.front, protected.shop.addr());
    let load = Load::impatient(protected.front.addr());

    restart_repeatedly(load, &mut protected.shop, &command, restarts).await
}

/// Deploys a release that listens and then crashes, and rolls it back after `crash_loop`.
async fn deploy_broken_release(mut protected: ProtectedShop, crash_loop: Duration) -> Tally {
    let load = Load::impatient(protected.front.addr());
    load.go_on().await;

    let mut terminal = protected.begin_restart().await;
    protected.shop.stop().await;
    terminal.finish_systemctl_call();
    let crashes = protected.shop.crash_in_a_loop(crash_loop).await;
    println!("crashes: {crashes}");
    protected.shop.spawn();

    assert_eq!(terminal.exit_code().await, Some(0));
    // If the loop outlasts the wait, the script says so, and the clients' retries wait again.
    for line in terminal.screen().lines() {
        assert!(line.contains("waited in vain"), "{line}");
    }
    load.finish(&[&protected.shop]).await
}

/// The pause alone loses orders, although it blocks none.
#[track_caller]
fn assert_orders_failed(tally: &Tally) {
    assert!(tally.failed > 0, "{tally:?}");
    assert_eq!(
        tally.blocked + tally.interrupted + tally.ran_twice,
        0,
        "{tally:?}"
    );
}
