//! `protect` has the running `run` apply a change, or says why the change isn't live.

use testkit::{PATIENCE, Port, Process, Redis, Request, eventually};

use super::{Shop, payment, stop, wait_for_output};

const SETTINGS: &str = "idempotency.yaml";

/// A shop that runs in shadow mode, and whose settings have been edited to enforce.
async fn shop_in_shadow_mode(redis: &Redis) -> (Shop, Process) {
    let shop = Shop::on_redis(&redis.blocking().url()).await;
    shop.folder.edit(SETTINGS, "mode: enforce", "mode: shadow");
    shop.folder
        .run("protect --allow changed-coverage")
        .expect(0, "wrote");

    let run = shop.start(&[]).await;
    shop.folder.edit(SETTINGS, "mode: shadow", "mode: enforce");
    (shop, run)
}

/// Sends a payment twice, and returns how often the service ran it.
async fn runs_of_retried(shop: &Shop, key: &str) -> usize {
    shop.pay(key).await;
    shop.ask(&payment(key)).await;
    shop.service.executions_of(key)
}

#[tokio::test(flavor = "multi_thread")]
async fn protect_applies_an_output_that_it_wrote_offline_before() {
    let redis = Redis::start().await;
    let (shop, run) = shop_in_shadow_mode(&redis).await;

    let folder = &shop.folder;
    folder.protect_offline().expect(0, "nothing was reloaded");
    let output = folder.text("protected.yaml");
    assert_eq!(runs_of_retried(&shop, "before").await, 2);

    folder.run("protect").expect(0, "the change is live");
    assert_eq!(runs_of_retried(&shop, "after").await, 1);
    assert_eq!(folder.text("protected.yaml"), output);

    let again = folder.run("protect").expect(0, "already has");
    assert!(!again.err.contains("[changed-"), "{again:?}");
    stop(run).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_of_a_change_that_needs_a_restart_is_applied_before_it() {
    let redis = Redis::start().await;
    let (shop, run) = shop_in_shadow_mode(&redis).await;
    let cluster = "  clusters:\n  - name: shop\n";
    let changed = format!("{cluster}    connect_timeout: 2s\n");
    shop.folder.edit("envoy.yaml", cluster, &changed);

    for _ in 0..2 {
        shop.folder
            .run("protect")
            .expect(0, "the change isn't live yet, because the cluster shop")
            .expect(0, &format!("which is process {}", run.pid()));
    }
    assert_eq!(runs_of_retried(&shop, "before").await, 2);

    stop(run).await;
    let run = shop.start(&[]).await;
    assert_eq!(runs_of_retried(&shop, "after").await, 1);
    stop(run).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn protect_waits_for_a_run_that_starts_after_a_crash_and_is_refused_during_its_drain() {
    let redis = Redis::start().await;
    let (shop, mut crashed) = shop_in_shadow_mode(&redis).await;
    let folder = &shop.folder;
    crashed.kill();
    eventually("Envoy has ended too", async || {
        [&shop.ingress, &shop.admin]
            .iter()
            .all(|port| Port::is_free(port.number()))
    })
    .await;
    folder.run("protect").expect(0, "nothing was reloaded");

    let mut run = shop.spawn(shop.command(&[]));
    wait_for_output(&run, " with protected.yaml").await;
    folder.edit("envoy.yaml", "prefix: /search", "prefix: /find");
    folder.run("protect").expect(0, "the change is live");
    assert_eq!(runs_of_retried(&shop, "first").await, 1);

    let barrier = shop.service.hold("/payments/held");
    let held = Request::post("/payments/held").key("held").body("amount=1");
    let (response, ()) = tokio::join!(shop.ask(&held), async {
        shop.service.wait_executions_of("held", 1, PATIENCE).await;
        run.terminate();
        wait_for_output(&run, "stopping").await;

        folder.edit("envoy.yaml", "prefix: /find", "prefix: /look");
        folder
            .run("protect")
            .expect(0, "is stopping\nnext: the next start");
        barrier.open();
    });

    assert!(response.ran(), "{response:?}");
    assert_eq!(run.exit_code().await, Some(0), "{}", run.output());
    assert_eq!(shop.service.executions_of("held"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unfilled_variable_is_refused_by_run_and_not_by_envoy() {
    let shop = Shop::new("embedded", false).await;
    let run = shop.start(&[]).await;
    let output = shop.folder.text("protected.yaml");

    shop.add_route_for_api_key();
    shop.folder
        .run("protect")
        .expect(2, "`idempotency run` refuses the change")
        .expect(2, "API_KEY");

    assert_eq!(shop.folder.text("protected.yaml"), output);
    assert_eq!(runs_of_retried(&shop, "after").await, 1);
    let log = stop(run).await;
    assert!(!log.contains("Envoy rejects"), "{log}");
}
