//! Changes of the rules alone, with which `protect` also changes a cluster or a listener.

use testkit::{PATIENCE, Redis, Request};

use super::super::super::split::cluster;
use super::{ENFORCE, LAST_ROUTE, LIVE, SETTINGS, Shop, payment, stop};

const OFF: &str = r#"mode: "off""#;
const LESS: &str = "protect --allow changed-coverage";

#[tokio::test(flavor = "multi_thread")]
async fn the_filter_is_switched_off_and_on_again_during_a_payment() {
    let redis = Redis::start().await;
    let shop = Shop::on_redis(&redis.blocking().url()).await;
    let run = shop.start(&[]).await;
    shop.pay("first").await;
    let barrier = shop.service.hold("/payments/held");
    let held = Request::post("/payments/held").key("held").body("amount=1");

    let (response, ()) = tokio::join!(shop.ask(&held), async {
        shop.service.wait_executions_of("held", 1, PATIENCE).await;
        shop.folder.edit(SETTINGS, ENFORCE, OFF);
        shop.folder.run(LESS).expect(0, LIVE);
        barrier.open();
    });
    assert!(response.ran(), "{response:?}");
    assert_eq!(shop.runs_of_retried("/payments").await, 2);
    assert!(shop.ask(&Request::post("/payments")).await.ran());
    for seen in shop.service.requests() {
        assert_eq!(seen.header("x-idempotency-execution-route-id"), None);
    }
    shop.folder.run("protect").expect(0, "already has");

    shop.folder.edit(SETTINGS, OFF, ENFORCE);
    shop.folder.run("protect").expect(0, LIVE);
    assert!(shop.ask(&held).await.replays(&response));
    shop.ask(&payment("first")).await;
    for key in ["first", "held"] {
        assert_eq!(shop.service.executions_of(key), 1);
    }
    assert_eq!(shop.runs_of_retried("/payments").await, 1);
    stop(run).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_existing_cluster_gets_its_first_detached_rule_and_loses_it() {
    let shop = Shop::embedded().await;
    let route = "              - { match: { prefix: /refunds }, route: { cluster: bank } }\n";
    shop.folder
        .edit("envoy.yaml", LAST_ROUTE, &format!("{route}{LAST_ROUTE}"));
    let clusters = format!(
        "  clusters:\n{}",
        cluster("bank", shop.service.addr().port())
    );
    shop.folder.edit("envoy.yaml", "  clusters:\n", &clusters);
    shop.protect();
    let settings = shop.folder.text(SETTINGS);
    let run = shop.start(&[]).await;

    shop.add_rule_for_refunds();
    shop.folder.run("protect").expect(0, LIVE);
    assert_eq!(shop.runs_of_retried("/refunds").await, 1);

    shop.folder.0.put(SETTINGS, &settings);
    shop.folder.run(LESS).expect(0, LIVE);
    assert_eq!(shop.runs_of_retried("/refunds").await, 2);
    assert_eq!(shop.runs_of_retried("/payments").await, 1);
    stop(run).await;
}
