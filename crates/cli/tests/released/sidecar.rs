//! A gateway and the sidecar behind it, of which one has today's module and the other the release's.
//!
//! The gateway must recognize the sidecar's refusals, and release the key.

use testkit::*;

use crate::PEER;
use crate::build::start_linked;

#[tokio::test(flavor = "multi_thread")]
async fn todays_gateway_releases_a_key_that_a_released_sidecar_has_refused() {
    let service = FakeService::start().await;
    let mut redis = Redis::start().await;
    let sidecar = PEER
        .envoy(&default_plugin(), Pace::PATIENT, redis.addr(), &service)
        .await;
    let gateway = Envoy::builder().service_addr(sidecar.addr()).start().await;
    assert_runs_once(&gateway, &service, "/pay").await;

    redis.kill();
    let (key, payment) = new_payment("/pay");
    let refused = ask(&gateway, Protocol::Http1, &payment).await;
    assert_eq!(refused.kind(), refusal(503, "store-unavailable"));
    assert_eq!(service.executions_of(&key), 0);

    redis.restart().await;
    let is_final = |response: &Response| response.status != 503;
    let (retry, _) = retry_until(gateway.addr(), Protocol::Http1, &payment, is_final).await;
    assert_eq!((retry.status, service.executions_of(&key)), (200, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_released_gateway_releases_a_key_that_todays_sidecar_has_refused() {
    let service = FakeService::start().await;
    let sidecar = Envoy::builder().service_addr(service.addr()).start().await;
    let redis = Redis::start().await;
    let mut bootstrap = PEER.bootstrap("envoy/redis.yaml", PEER, &service);
    move_cluster(&mut bootstrap, "payments", sidecar.addr());
    let gateway = start_linked(bootstrap, &default_plugin(), Pace::PATIENT, redis.addr()).await;

    let running = HeldRequest::start(&sidecar, &service, Protocol::Http1, "/held").await;
    let refused = ask(&gateway, Protocol::Http1, &running.request).await;
    assert_eq!(refused.kind(), refusal(409, "in-flight"));

    let (_, payment, first) = running.finish().await;
    gateway.settled().await;
    assert_replayed(&gateway, &service, Protocol::Http1, &payment, &first).await;
}
