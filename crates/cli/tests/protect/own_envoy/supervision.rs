//! What `run` does while Envoy runs.

use std::net::TcpListener;

use testkit::{Port, Redis, Request, eventually};

use super::{Shop, child, kill, stop};

#[tokio::test(flavor = "multi_thread")]
async fn the_store_service_keeps_the_store_of_the_running_envoy() {
    let redis = Redis::start().await;
    let empty = Redis::start().await;
    let shop = Shop::behind_store_service(&redis.blocking().url()).await;
    let run = shop.start(&["--min-replicas=0"]).await;
    let first = shop.pay("order-1").await;

    let urls = [redis.blocking().url(), empty.blocking().url()];
    shop.folder.edit("idempotency.yaml", &urls[0], &urls[1]);
    shop.folder
        .run("protect --allow changed-store")
        .expect(0, "isn't live yet");

    assert!(shop.pay("order-1").await.replays(&first));
    assert_eq!(shop.service.executions_of("order-1"), 1);
    stop(run).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_other_program_can_take_the_address_of_its_store_service() {
    let redis = Redis::start().await;
    let shop = Shop::behind_store_service(&redis.blocking().url()).await;
    let run = shop.start(&["--min-replicas=0"]).await;

    assert!(TcpListener::bind(shop.store_service.addr()).is_err());
    stop(run).await;
    assert!(Port::is_free(shop.store_service.number()));
}

#[tokio::test(flavor = "multi_thread")]
async fn it_ends_with_an_error_and_without_its_store_service_if_envoy_ends() {
    let redis = Redis::start().await;
    let shop = Shop::behind_store_service(&redis.blocking().url()).await;
    let mut run = shop.start(&["--min-replicas=0"]).await;

    kill(child(&run, "--config-path").unwrap());

    assert_eq!(run.exit_code().await, Some(1));
    assert!(run.output().contains("Envoy has ended by itself"));
    assert!(Port::is_free(shop.store_service.number()));
}

#[tokio::test(flavor = "multi_thread")]
async fn sigusr1_makes_envoy_open_its_access_log_again() {
    const PREFIX: &str = "          stat_prefix: ingress\n";
    const ACCESS_LOG: &str = "          access_log:
          - name: file
            typed_config:
              \"@type\": type.googleapis.com/envoy.extensions.access_loggers.file.v3.FileAccessLog
              path: access.log
";
    let shop = Shop::on_redis("redis://127.0.0.1:1").await;
    shop.folder
        .edit("envoy.yaml", PREFIX, &format!("{PREFIX}{ACCESS_LOG}"));
    shop.protect();
    let run = shop
        .start(&["--", "--file-flush-interval-msec", "10"])
        .await;

    let log = shop.folder.0.path().join("access.log");
    std::fs::remove_file(&log).unwrap();
    run.signal(libc::SIGUSR1);

    eventually("the new log has a request", async || {
        shop.ask(&Request::get("/catalog")).await;
        std::fs::read_to_string(&log).is_ok_and(|text| text.contains("/catalog"))
    })
    .await;
    stop(run).await;
}
