//! What a stop waits for, and what it doesn't.

use std::time::Duration;

use testkit::{Barrier, FakeService, Protocol, Reply, Request, eventually, send_once};

use super::super::payment;
use super::{Kind, assert_goes_on, begin, for_both, new_shop, wait_for_output};

/// Longer than a stop waits for requests that are no payments.
const BEYOND_GRACE: Duration = Duration::from_secs(7);

/// An event stream that ends once `barrier` is open.
fn events(barrier: &Barrier) -> Reply {
    Reply::ok("data: first\n\n")
        .header("content-type", "text/event-stream")
        .no_content_length()
        .wait(barrier)
        .chunk("data: last\n\n")
}

/// The test's patience is far below the stop's time limit.
#[tokio::test(flavor = "multi_thread")]
async fn a_protected_stream_keeps_its_time_and_an_uncovered_one_gets_a_few_seconds() {
    for_both(async |kind| {
        let (shop, redis) = new_shop().await;
        let (barrier, never) = (Barrier::new(), Barrier::new());
        shop.service.respond("/payments/stream", events(&barrier));
        shop.service.respond("/search/events", events(&never));

        // Only an inline rule lets a stream through as it arrives.
        let mut command = kind.command(&shop, &redis);
        match kind {
            Kind::Flags => drop(command.arg("--inline")),
            Kind::OwnEnvoy => {
                let folder = &shop.folder;
                let text = folder.text("envoy.yaml");
                let retries = "retry_policy: { retry_on: 5xx, num_retries: 2 }";
                folder
                    .0
                    .put("envoy.yaml", &text.replace(retries, "timeout: 0s"));
                folder.edit("idempotency.yaml", "detached", "inline");
                shop.protect();
            }
        }
        let mut run = kind.ready(shop.spawn(command)).await;
        shop.pay("first").await;

        let mut uncovered = begin(&shop, &Request::get("/search/events")).await;
        uncovered.head().await.unwrap();
        let request = Request::post("/payments/stream").key("stream").body("q=1");
        let mut protected = begin(&shop, &request).await;
        protected.head().await.unwrap();

        run.signal(libc::SIGTERM);
        assert_goes_on(&mut run, BEYOND_GRACE, &[]).await;
        barrier.open();

        let response = protected.finish().await.unwrap();
        assert!(response.text().ends_with("data: last\n\n"), "{response:?}");
        assert_eq!(run.exit_code().await, Some(0), "{}", run.output());
        assert!(!run.output().contains("timed out"), "{}", run.output());
        assert_eq!(shop.service.executions_of("stream"), 1);
        drop(uncovered);
    })
    .await;
}

/// Such a payment holds no claim.
#[tokio::test(flavor = "multi_thread")]
async fn a_payment_that_waits_for_its_service_runs_before_the_stop() {
    for_both(async |kind| {
        let (shop, redis) = new_shop().await;
        if matches!(kind, Kind::OwnEnvoy) {
            let waiting = "mode: enforce\n  wait_for_service: 20s";
            shop.folder
                .edit("idempotency.yaml", "mode: enforce", waiting);
            shop.protect();
        }
        let mut run = kind.start(&shop, &redis).await;
        shop.pay("first").await;

        shop.service.stop().await;
        let pending = begin(&shop, &payment("waiting")).await;
        eventually("the payment waits", async || {
            let request = Request::get("/stats?filter=waiting_for_service");
            let stats = send_once(shop.admin.addr(), Protocol::Http1, &request).await;
            stats.unwrap().text().contains("waiting_for_service: 1")
        })
        .await;

        run.signal(libc::SIGTERM);
        wait_for_output(&run, "stopping").await;
        assert_goes_on(&mut run, BEYOND_GRACE, &[]).await;
        let service = FakeService::start_at(shop.service.addr()).await;

        let response = pending.finish().await.unwrap();
        assert!(response.ran(), "{kind:?}: {response:?}");
        assert_eq!(run.exit_code().await, Some(0), "{}", run.output());
        assert_eq!(service.executions_of("waiting"), 1);
    })
    .await;
}
