//! What both kinds check at their start, and how they wait for Envoy.

use std::time::Duration;

use testkit::envoy::binary;
use testkit::{PATIENCE, START_PATIENCE};
use tokio::net::TcpListener;

use super::{
    HARMLESS_SIGNALS, KINDS, Kind, assert_goes_on, begin, for_both, held_payment, new_shop,
    wait_for_output,
};

/// An Envoy with a further cluster, which keeps it initializing while a health check at `$PORT` has
/// no answer.
const SLOW_ENVOY: &str = r#"#!/bin/sh
[ "$1" != --version ] || exec "$ENVOY" --version
exec "$ENVOY" "$@" --config-yaml "static_resources:
  clusters:
  - name: slow
    health_checks: [{ timeout: 300s, interval: 300s, healthy_threshold: 1, unhealthy_threshold: 1, http_health_check: { path: / } }]
    load_assignment:
      cluster_name: slow
      endpoints: [{ lb_endpoints: [{ endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: $PORT } } } }] }]"
"#;

/// Envoys share a port by default, so the other one would get a part of the payments.
#[tokio::test(flavor = "multi_thread")]
async fn nothing_starts_beside_an_earlier_envoy_on_the_same_port() {
    for kind in KINDS {
        let (shop, redis) = new_shop().await;
        let earlier = tokio::net::TcpSocket::new_v4().unwrap();
        earlier.set_reuseaddr(true).unwrap();
        earlier.set_reuseport(true).unwrap();
        earlier.bind(shop.ingress.addr()).unwrap();
        let _earlier = earlier.listen(1).unwrap();

        let message = format!("{} is already in use", shop.ingress.addr());
        shop.assert_refused(kind.command(&shop, &redis), &message)
            .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_starting_envoy_is_not_ready_and_a_stop_drains_it_once_it_is_live() {
    for_both(async |kind| {
        let (shop, redis) = new_shop().await;
        let barrier = shop.service.hold("/payments/held");
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let envoy = shop.folder.0.put_program("envoy", SLOW_ENVOY);

        let mut command = kind.command(&shop, &redis);
        command
            .env("ENVOY", binary())
            .env("ENVOY_PATH", envoy)
            .env("PORT", silent.local_addr().unwrap().port().to_string());
        let mut run = shop.spawn(command);
        let health_check = tokio::time::timeout(START_PATIENCE, silent.accept()).await;
        let health_check = health_check.expect("a health check in time").unwrap();

        assert_goes_on(&mut run, Duration::from_secs(1), &HARMLESS_SIGNALS).await;
        run.signal(libc::SIGTERM);
        wait_for_output(&run, "stopping").await;
        assert_goes_on(&mut run, Duration::from_secs(1), &[]).await;
        assert!(!kind.is_ready(&run), "{}", run.output());

        // Envoy becomes live and takes a payment before `run` looks again.
        run.pause();
        drop((health_check, silent));
        testkit::eventually("Envoy takes clients", async || {
            std::net::TcpStream::connect(shop.ingress.addr()).is_ok()
        })
        .await;
        if matches!(kind, Kind::OwnEnvoy) {
            // Its gate closes without the admin interface, so it takes none.
            assert_eq!(shop.ask(&held_payment()).await.status, 503);
            run.resume();
            assert_eq!(run.exit_code().await, Some(0), "{}", run.output());
            return assert_eq!(shop.service.executions_of("held"), 0);
        }
        shop.pay("first").await;
        let pending = begin(&shop, &held_payment()).await;
        shop.service.wait_executions_of("held", 1, PATIENCE).await;
        run.resume();

        wait_for_output(&run, kind.one_execution()).await;
        barrier.open();
        assert!(pending.finish().await.unwrap().ran());
        assert_eq!(run.exit_code().await, Some(0), "{}", run.output());
        assert_eq!(shop.service.executions_of("held"), 1);
        assert!(!run.output().contains("can't be drained"));
    })
    .await;
}
