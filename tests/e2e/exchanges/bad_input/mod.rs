//! Malformed input never crashes the VM, bypasses protection or affects the next request. A bad
//! configuration is rejected with the setting's name.

mod bodies;
mod configuration;
mod headers;
mod random;
mod responses;
mod wasm_only;

use serde_json::Value;

use testkit::*;

/// A payment on each protocol that was completed before the bad input. Envoy has one worker, so the
/// same VM gets both. Afterwards the payments must still be replayed.
struct Canary {
    requests: Vec<(Protocol, Request, Response)>,
}

impl Canary {
    async fn new(envoy: &Envoy) -> Canary {
        let mut requests = vec![];
        for proto in Protocol::BOTH {
            let request = Request::post("/canary").key(unique_key()).body("amount=1");
            let first = ask(envoy, proto, &request).await;
            assert_eq!(
                (first.status, first.header("idempotent-replayed")),
                (200, None),
                "{first:?}"
            );
            requests.push((proto, request, first));
        }
        Canary { requests }
    }

    /// Asserts that no VM trapped, old exchanges replay, and a new one runs once and replays.
    async fn check(&self, envoy: &Envoy, what: &str) {
        for (proto, request, first) in &self.requests {
            let again = ask(envoy, *proto, request).await;
            assert!(again.replays(first), "after {what}: {again:?}");
            let fresh = request.clone().without("idempotency-key").key(unique_key());
            let ran = ask(envoy, *proto, &fresh).await;
            assert_eq!(
                (ran.status, ran.header("idempotent-replayed")),
                (200, None),
                "after {what}: {ran:?}"
            );
            let again = ask(envoy, *proto, &fresh).await;
            assert_eq!((again.body, again.status), (ran.body, 200), "after {what}");
        }
        assert!(
            !envoy.has_trapped(),
            "after {what}: a VM trapped\n{}",
            envoy.log_text()
        );
    }

    /// Also asserts that Envoy has never reloaded a VM, and that no claim is left in flight.
    async fn check_at_the_end(&self, envoy: &Envoy) {
        self.check(envoy, "all of it").await;
        for stat in [
            "vm_reload_success",
            "vm_reload_failure",
            "vm_reload_backoff",
        ] {
            assert_eq!(
                envoy.stat(&format!("wasm.idempotency.{stat}")).await,
                0,
                "{stat}"
            );
        }
        assert_eq!(envoy.metric("unexpected_events").await, 0);
        assert_eq!(envoy.metric("in_flight").await, 0);
    }
}

/// Starts Envoy with one worker in front of a new service.
async fn one_worker(plugin: Value) -> (Envoy, FakeService, Canary) {
    let (envoy, service) = Envoy::builder()
        .workers(1)
        .plugin(plugin)
        .with_service()
        .await;
    let canary = Canary::new(&envoy).await;
    (envoy, service, canary)
}
