//! A gateway and the sidecar behind it, of which one has today's module and the other that of
//! 0.9.0.
//!
//! The refusals of 0.9.0 identify only the key, so today's gateway can't tell them from those that
//! a service has passed on.

use testkit::*;

use crate::build::{Build, start_linked};

#[tokio::test(flavor = "multi_thread")]
async fn a_payment_runs_once_and_one_that_the_sidecar_has_refused_is_blocked() {
    let service = FakeService::start().await;
    let mut redis = Redis::start().await;
    let sidecar = Build::Released("0.9.0")
        .envoy(&default_plugin(), Pace::PATIENT, redis.addr(), &service)
        .await;
    let gateway = Envoy::builder().service_addr(sidecar.addr()).start().await;
    assert_runs_once(&gateway, &service, "/pay").await;

    redis.kill();
    let (key, payment) = new_payment("/pay");
    let refused = ask(&gateway, Protocol::Http1, &payment).await;
    assert_eq!(refused.kind(), refusal(503, "store-unavailable"));

    let retry = ask(&gateway, Protocol::Http1, &payment).await;
    assert_eq!(retry.kind(), refusal(424, "failed"));
    assert_eq!(service.executions_of(&key), 0);
}

/// Today's refusals keep the headers that the module of 0.9.0 reads.
#[tokio::test(flavor = "multi_thread")]
async fn a_gateway_of_0_9_0_releases_a_key_that_todays_sidecar_has_refused() {
    let service = FakeService::start().await;
    let sidecar = Envoy::builder().service_addr(service.addr()).start().await;
    let redis = Redis::start().await;
    let release = Build::Released("0.9.0");
    let mut bootstrap = release.bootstrap("envoy/redis.yaml", release, &service);
    move_cluster(&mut bootstrap, "payments", sidecar.addr());
    let gateway = start_linked(bootstrap, &default_plugin(), Pace::PATIENT, redis.addr()).await;

    let running = HeldRequest::start(&sidecar, &service, Protocol::Http1, "/held").await;
    let refused = ask(&gateway, Protocol::Http1, &running.request).await;
    assert_eq!(refused.kind(), refusal(409, "in-flight"));

    let (_, payment, first) = running.finish().await;
    gateway.settled().await;
    assert_replayed(&gateway, &service, Protocol::Http1, &payment, &first).await;
}
