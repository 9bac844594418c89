//! `init` refuses a namespace that other settings use in the same store.

use std::time::{Duration, Instant};

use testkit::{Port, Postgres, Redis};

use super::refused_starts::{Gateway, payment};

async fn assert_a_used_namespace_is_refused(store: &str) {
    let options = format!("--store {store}");
    let shop = Gateway::new().await;
    shop.init(&options).expect(0, "wrote");
    let at_shop = shop.start("").await;
    assert!(at_shop.ask(&payment("order-1")).await.ran());

    // The same file is the same application.
    shop.init(&format!("{options} --force")).expect(0, "wrote");

    // Another application runs its own payment with the same key.
    let billing = Gateway::new().await;
    billing.init(&options).expect(4, "pass --namespace");
    assert!(!billing.folder.path().join("idempotency.yaml").exists());
    let named = format!("{options} --namespace billing");
    billing.init(&named).expect(0, "wrote");
    let at_billing = billing.start("").await;
    assert!(at_billing.ask(&payment("order-1")).await.ran());
    assert_eq!(billing.service.executions_of("order-1"), 1);

    // A second host of the shop finds the first one's record.
    let second = Gateway::new().await;
    second.init(&named).expect(4, "the namespace billing");
    second
        .init(&format!("{options} --same-application"))
        .expect(0, "wrote");
    let at_second = second.start("").await;
    assert!(at_second.ask(&payment("order-1")).await.is_replay());
    assert_eq!(second.service.executions_of("order-1"), 0);
    assert_eq!(shop.service.executions_of("order-1"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_used_namespace_is_refused_on_redis() {
    let redis = Redis::start().await;
    assert_a_used_namespace_is_refused(&format!("redis://{}", redis.addr())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_used_namespace_is_refused_on_postgres() {
    let postgres = Postgres::start();
    assert_a_used_namespace_is_refused(&postgres.url()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_that_is_down_or_silent_does_not_stop_init() {
    let closed = Port::new();
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let gateway = Gateway::new().await;

    for address in [closed.addr(), silent.local_addr().unwrap()] {
        for store in [
            format!("redis://{address}"),
            format!("postgres://shop@{address}/payments"),
        ] {
            let start = Instant::now();
            gateway
                .init(&format!("--store {store} --force"))
                .expect(0, "can't check whether another application");
            assert!(start.elapsed() < Duration::from_secs(15), "{store}");
        }
    }
}
