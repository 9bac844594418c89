//! A stop of `run` drains Envoy, and cuts off no payment.

use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use testkit::{
    Client, PATIENCE, Pending, Protocol, Redis, Reply, Request, START_PATIENCE, all_at_once,
    eventually, poll_until, send_once, unique_key,
};

use super::{Shop, payment, stop, wait_for_output};

const CLIENTS: usize = 4;

/// Begins a payment that its service holds.
async fn begin_held_payment(shop: &Shop) -> Pending {
    let client = Client::connect(shop.ingress.addr(), Protocol::Http1).await;
    let request = Request::post("/payments/held").key("held").body("amount=1");
    let pending = client.start(&request).await.unwrap();

    shop.service.wait_executions_of("held", 1, PATIENCE).await;
    pending
}

/// Pays until `is_over`, and retries each payment until it has an answer. Returns the keys with
/// their statuses.
async fn keep_paying(ingress: SocketAddr, is_over: &AtomicBool) -> Vec<(String, u16)> {
    let mut payments = Vec::new();

    while !is_over.load(Ordering::Relaxed) {
        let key = unique_key();
        let status = poll_until(START_PATIENCE, "the payment is answered", async || {
            let response = send_once(ingress, Protocol::Http1, &payment(&key)).await;
            let status = response.ok()?.status;
            (status != 503).then_some(status)
        })
        .await;
        payments.push((key, status));
    }
    payments
}

async fn assert_restarts_harm_no_payment(shop: &Shop, restarts: usize) {
    let slow = Reply::ok("paid").after(Duration::from_millis(200));
    shop.service.respond("/payments", slow);
    let is_over = AtomicBool::new(false);
    let clients = (0..CLIENTS).map(|_| keep_paying(shop.ingress.addr(), &is_over));

    let operator = async {
        let mut run = shop.start(&[]).await;
        for _ in 0..restarts {
            let goal = shop.service.requests().len() + 2 * CLIENTS;
            eventually("payments go on", async || {
                shop.service.requests().len() >= goal
            })
            .await;
            let log = stop(run).await;
            assert!(!log.contains("No admin layer"), "{log}");
            run = shop.start(&[]).await;
        }

        is_over.store(true, Ordering::Relaxed);
        run
    };
    let (payments, run) = tokio::join!(all_at_once(clients), operator);

    let payments = payments.concat();
    for (key, status) in &payments {
        assert_eq!((*status, shop.service.executions_of(key)), (200, 1));
    }
    println!("paid once: {}", payments.len());
    stop(run).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_under_load_harms_no_payment() {
    let redis = Redis::start().await;
    assert_restarts_harm_no_payment(&Shop::on_redis(&redis.blocking().url()).await, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn if_envoy_refuses_the_drain_a_stop_still_waits_for_the_running_payment() {
    let redis = Redis::start().await;
    let shop = Shop::on_redis(&redis.blocking().url()).await;
    let barrier = shop.service.hold("/payments/held");
    let mut run = shop.start(&["--keep-open", "no-such-listener"]).await;
    assert!(run.output().contains("a drain of this Envoy would fail"));
    shop.pay("first").await;
    let pending = begin_held_payment(&shop).await;

    run.terminate();
    wait_for_output(&run, "Envoy can't be drained").await;
    barrier.open();
    drop(pending);

    assert_eq!(run.exit_code().await, Some(0), "{}", run.output());
    let completed = shop.folder.run("list --state completed").out;
    assert_eq!(completed.matches("idem:").count(), 2, "{completed}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_payment_that_outlasts_the_drain_timeout_makes_the_stop_fail() {
    let redis = Redis::start().await;
    let shop = Shop::on_redis(&redis.blocking().url()).await;
    let _barrier = shop.service.hold("/payments/held");
    let mut run = shop.start(&["--drain-timeout=1s"]).await;
    shop.pay("first").await;
    let _pending = begin_held_payment(&shop).await;

    run.terminate();

    assert_eq!(run.exit_code().await, Some(1));
    assert!(run.output().contains("may have cut off payments"));
}

#[tokio::test(flavor = "multi_thread")]
async fn envoys_own_drain_time_and_files_do_not_change_the_stop() {
    let redis = Redis::start().await;
    let shop = Shop::on_redis(&redis.blocking().url()).await;
    let barrier = shop.service.hold("/payments/held");
    let arguments =
        "-- --mode serve --drain-time-s 0 --log-path envoy.log --admin-address-path admin.txt";
    let mut run = shop.start(&Vec::from_iter(arguments.split(' '))).await;
    shop.pay("first").await;
    let pending = begin_held_payment(&shop).await;

    run.terminate();
    wait_for_output(&run, "1 running execution").await;
    barrier.open();

    assert!(pending.finish().await.unwrap().ran());
    assert_eq!(run.exit_code().await, Some(0), "{}", run.output());
    assert_eq!(shop.service.executions_of("held"), 1);
    assert_eq!(shop.folder.text("admin.txt"), shop.admin.addr().to_string());
    assert!(shop.folder.text("envoy.log").contains("exiting"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_chosen_drain_timeout_also_applies_to_requests_that_no_rule_covers() {
    let shop = Shop::on_redis("redis://127.0.0.1:1").await;
    let slow = Reply::ok("export").after(Duration::from_secs(7));
    shop.service.respond("/export", slow);
    let run = shop.start(&["--drain-timeout=1m"]).await;

    let client = Client::connect(shop.ingress.addr(), Protocol::Http1).await;
    let pending = client.start(&Request::get("/export")).await.unwrap();
    eventually("the request runs", async || {
        !shop.service.requests().is_empty()
    })
    .await;
    stop(run).await;

    assert_eq!(pending.finish().await.unwrap().text(), "export");
    assert_eq!(shop.service.requests().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_starts_if_a_stop_could_not_see_the_running_payments() {
    for (setting, message) in [
        (
            "stats_config: { stats_matcher: { inclusion_list: { patterns: [{ prefix: http. }] } } }",
            "the stats_matcher hides wasmcustom.idempotency.in_flight",
        ),
        (
            "admin: { address: { socket_address: { address: 127.0.0.1, port_value: PORT } }, allow_paths: [{ exact: /ready }] }",
            "doesn't allow /stats",
        ),
    ] {
        let shop = Shop::on_redis("redis://127.0.0.1:1").await;
        let setting = setting.replace("PORT", &shop.admin.number().to_string());
        if setting.starts_with("admin") {
            let line = format!("  admin: {}\n", shop.admin.addr());
            shop.folder.edit("idempotency.yaml", &line, "");
        }
        let start = format!("{setting}\nstatic_resources:");
        shop.folder.edit("envoy.yaml", "static_resources:", &start);

        // The user must learn of it while the earlier `run` still serves.
        let protected = shop.folder.protect_offline();
        let protected = protected.expect(0, "won't start").expect(0, message);
        assert!(!protected.out.contains("next: idempotency run"));

        shop.assert_refused(shop.command(&[]), message).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn protect_predicts_no_refusal_if_run_starts_without_a_drain() {
    let shop = Shop::on_redis("redis://127.0.0.1:1").await;
    let line = format!("  admin: {}\n", shop.admin.addr());
    shop.folder.edit("idempotency.yaml", &line, "");
    let start = "admin: { address: { socket_address: { address: 127.0.0.1, port_value: 0 } }, \
        allow_paths: [{ exact: /ready }] }\nstatic_resources:";
    shop.folder.edit("envoy.yaml", "static_resources:", start);

    let protected = shop.folder.protect_offline();
    let protected = protected.expect(0, "wrote protected.yaml");
    assert!(!format!("{protected:?}").contains("won't start"));

    let run = shop.spawn(shop.command(&[]));
    eventually("Envoy is started", async || {
        run.output().contains(" with protected.yaml")
    })
    .await;
    assert!(run.output().contains("a stop can't drain Envoy"));
}

/// The test's patience is far below the drain's time limit, for which an idle connection would
/// wait.
#[tokio::test(flavor = "multi_thread")]
async fn idle_connections_with_sparse_payments_neither_hold_up_a_stop_nor_lose_a_payment() {
    let redis = Redis::start().await;
    let shop = Shop::on_redis(&redis.blocking().url()).await;
    shop.set("admin_layer: true");
    let slow = Reply::ok("paid").after(Duration::from_millis(100));
    shop.service.respond("/payments", slow);
    let mut run = shop.start(&[]).await;
    shop.pay("first").await;

    let mut pool = Vec::new();
    for _ in 0..100 {
        let mut client = Client::connect(shop.ingress.addr(), Protocol::Http1).await;
        client.send(&Request::get("/catalog")).await.unwrap();
        pool.push(client);
    }

    run.terminate();
    eventually("the port is closed", async || {
        TcpStream::connect(shop.ingress.addr()).is_err()
    })
    .await;
    let mut keys = Vec::new();
    let mut arrivals = tokio::time::interval(Duration::from_millis(450));
    while run.exited().is_none() {
        arrivals.tick().await;
        let key = unique_key();
        let mut client = pool.pop().expect("the stop waits for each connection");
        let _ = client.send(&payment(&key)).await;
        keys.push(key);
    }
    assert_eq!(run.exit_code().await, Some(0), "{}", run.output());

    let run = shop.start(&[]).await;
    for key in keys {
        assert_eq!(shop.pay(&key).await.status, 200);
        assert_eq!(shop.service.executions_of(&key), 1);
    }
    stop(run).await;
}

mod postgres {
    use testkit::Postgres;

    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_restart_under_load_harms_no_payment() {
        let postgres = Postgres::start();
        let shop = Shop::behind_store_service(&postgres.create_database("payments")).await;
        assert_restarts_harm_no_payment(&shop, 1).await;
    }
}

mod longest {
    use testkit::Postgres;

    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn ten_restarts_harm_no_payment_on_redis() {
        let redis = Redis::start().await;
        assert_restarts_harm_no_payment(&Shop::on_redis(&redis.blocking().url()).await, 10).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn ten_restarts_harm_no_payment_on_postgres() {
        let postgres = Postgres::start();
        let shop = Shop::behind_store_service(&postgres.create_database("payments")).await;
        assert_restarts_harm_no_payment(&shop, 10).await;
    }
}
