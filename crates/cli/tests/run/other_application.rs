//! Two applications under `run` don't share a namespace by accident.

use serde_json::json;
use testkit::cli::{Running, url};
use testkit::scratch::Scratch;
use testkit::{FakeService, Port, Redis};

use super::refused_starts::{Gateway, payment, stop};

#[tokio::test(flavor = "multi_thread")]
async fn another_upstream_is_refused_until_it_is_confirmed_and_then_both_can_restart() {
    let redis = Redis::start().await;
    let flags = format!("--scope shared --store redis://{}", redis.addr());
    let (shop, other) = (Gateway::new().await, Gateway::new().await);
    let running = shop.start(&flags).await;
    assert!(running.ask(&payment("first")).await.ran());
    stop(running).await;

    let said = other.refusal(&flags).await;
    assert!(
        said.contains("--same-application") && said.contains("--namespace"),
        "{said}"
    );

    // The confirmation lasts although no payment has followed it.
    stop(other.start(&format!("{flags} --same-application")).await).await;
    for gateway in [&other, &shop] {
        let running = gateway.start(&flags).await;
        assert!(running.ask(&payment("first")).await.is_replay());
        stop(running).await;
    }
    assert_eq!(
        (
            shop.service.executions_of("first"),
            other.service.executions_of("first")
        ),
        (1, 0)
    );

    // As the refusal advises for another application.
    let billing = Gateway::new().await;
    billing
        .init(&format!(
            "--store redis://{} --namespace billing",
            redis.addr()
        ))
        .expect(0, "wrote");
    let running = billing.start("").await;
    assert!(running.ask(&payment("first")).await.ran());
    assert_eq!(billing.service.executions_of("first"), 1);

    // A copy of those settings for yet another service.
    let copy = Gateway::new().await;
    let settings = std::fs::read_to_string(billing.folder.path().join("idempotency.yaml")).unwrap();
    let settings = settings.replace(&url(&billing.service), &url(&copy.service));
    copy.folder.put("idempotency.yaml", &settings);
    assert!(copy.refusal("").await.contains("--same-application"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_folder_for_the_same_port_and_upstream_is_no_other_application() {
    let (redis, service, port) = (
        Redis::start().await,
        FakeService::start().await,
        Port::new(),
    );

    for namespace in ["shop", "slip"] {
        let run = json!({"upstream": url(&service), "listen": port.addr(), "store": redis.blocking().url()});
        let settings = json!({"run": run, "rules": [{"name": "pay", "scope": "shared", "namespace": namespace}]});
        let folder = Scratch::with_files(&[("idempotency.yaml", &settings.to_string())]);

        let running = Running::start_in(folder.path()).await;
        running.ask(&payment("first")).await;
        stop(running).await;
    }
    assert_eq!(service.executions_of("first"), 1);
}
