//! The report of `idempotency drain` must match what has really happened to the payments.

use std::time::Duration;

use serde_json::{Value, json};
use testkit::exit;
use testkit::manifests::edit;
use testkit::{
    Barrier, Behaviour, End, PATIENCE, Protocol, RawReply, RawService, Reply, Request, all_at_once,
    move_cluster, send_once, unique_key,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::design::Design;
use super::drain::{SHORTEST_DRAIN, kept_connection, payment};
use super::drain_shop::{DrainFixture, add_own_calls, list, manager};
use super::proxy::Proxy;
use super::recording::Recording;
use super::workplace::Workplace;

const FAILED_DEPENDENCY: u16 = 424;
const WORKERS_PAUSE: Duration = Duration::from_millis(250);
const UPGRADE: &str = "connection: upgrade\r\nupgrade: websocket\r\n\r\n";

/// The service calls itself through the listener that the drain closes, so its running orders fail.
#[tokio::test]
async fn payments_that_need_the_closed_listener_are_reported_as_failed() {
    const ORDERS: usize = 10;
    let workplace = Workplace::start(&Recording::start()).await;
    let design = Design::default();
    let unmarked = edit(&design.source(), "    traffic_direction: INBOUND\n", "");
    let file = workplace.protect(&unmarked, &design.rules(), &[]);
    let proxy = Proxy::start_as_documented(workplace.path(), &file.text).await;
    let mut shop = DrainFixture { workplace, proxy };

    let barrier = call_ledger_through_envoy(&shop);
    let service = shop.workplace.ledger();
    service.respond("/payments/broken", Reply::status(500));
    service.respond("/payments/busy", Reply::status(503));
    // This failure is from before the drain, and must not be counted.
    let earlier_failure = payment("/payments/broken");
    assert_eq!(shop.retry(&earlier_failure).await, (500, 1));

    // During the drain the orders fail, and one payment gets a 503, which releases its key.
    let orders: Vec<_> = (0..ORDERS).map(|_| payment("/payments/order")).collect();
    let released = payment("/payments/busy");
    let mut kept = kept_connection(&shop.proxy, Protocol::Http1).await;
    let operator = async {
        barrier.wait_arrived(ORDERS, PATIENCE).await;
        shop.drain(&["--stop"], 0, "drained: ").await
    };
    let closing = async {
        shop.wait_closed().await;
        assert_eq!(kept.send(&released).await.unwrap().status, 503);
        barrier.open();
    };
    let clients = all_at_once(orders.iter().map(|order| shop.retry(order)));
    let (output, (), answers) = tokio::join!(operator, closing, clients);

    assert_eq!(answers, [(500, 1); ORDERS]);
    assert!(
        output.contains("has stopped. 10 records failed during the drain")
            && output.contains("1 request ended without a result"),
        "{output}"
    );
    // `envoy-snippet --into` warned of such calls when it marked the listener INBOUND.
    assert!(file.messages.contains("to its ledger"), "{}", file.messages);

    assert_only_the_released_key_runs_again(&mut shop, &orders, &released).await;
}

/// After a restart, each failed order gets 424. The payment that got 503 runs a second time.
async fn assert_only_the_released_key_runs_again(
    shop: &mut DrainFixture,
    orders: &[Request],
    released: &Request,
) {
    shop.restart().await;
    for order in orders {
        assert_eq!(shop.retry(order).await, (FAILED_DEPENDENCY, 1));
    }
    assert_eq!(shop.retry(released).await, (503, 2));
}

/// Makes each order wait at the barrier, and then fail unless it reaches the ledger.
fn call_ledger_through_envoy(shop: &DrainFixture) -> Barrier {
    let barrier = Barrier::new();
    let (held, envoy) = (barrier.clone(), shop.proxy.addr());

    let take_order = move |_, _| {
        let held = held.clone();
        async move {
            held.pass().await;
            let entry = Request::get("/payments/ledger").key(unique_key());
            match send_once(envoy, Protocol::Http1, &entry).await {
                Ok(_) => Reply::echo(200),
                Err(_) => Reply::status(500),
            }
        }
    };
    let service = shop.workplace.ledger();
    service.on("/payments/order", Behaviour::func(take_order));
    barrier
}

/// The worker is a background job of the service. It pays through `own-calls`, a copy of `ingress`
/// that stays open.
#[tokio::test]
async fn a_worker_that_pays_through_an_open_listener_is_reported() {
    const PAYMENTS_WHILE_HELD: usize = 4;
    let shop = DrainFixture::start(|file| {
        add_own_calls(file, "OUTBOUND");
        let own_calls = list(file, "listeners").last_mut().unwrap();
        manager(own_calls)["stat_prefix"] = json!("own");
    })
    .await;
    // This connection keeps the drain waiting until the worker has paid a few times.
    let mut idle = Some(kept_connection(&shop.proxy, Protocol::Http1).await);

    let worker = async {
        shop.wait_closed().await;
        for number in 1..=usize::MAX {
            shop.assert_runs_once("own-calls").await;
            if number == PAYMENTS_WHILE_HELD {
                drop(idle.take());
            }
            sleep(WORKERS_PAUSE).await;
        }
    };
    let says = "warning: the listener own-calls may still be receiving requests";
    let output = tokio::select! {
        output = shop.drain(&["--keep-open=own-calls"], 0, says) => output,
        () = worker => unreachable!(),
    };

    assert!(
        output.contains("drained: ") && !output.contains("no request is running"),
        "{output}"
    );
}

#[tokio::test]
async fn a_drain_fails_the_health_check_unless_the_link_to_redis_would_close() {
    // `--into` adds a runtime key, `redis.drain_close_enabled`, that keeps the link open when the
    // health check fails.
    let with_key = async {
        let shop = DrainFixture::start(|_| {}).await;
        assert!(!is_ready_during_drain(&shop, "the health check fails").await);
    };
    let without_key = async {
        let shop = DrainFixture::start(|file| file["layered_runtime"] = Value::Null).await;
        assert!(is_ready_during_drain(&shop, "set `redis.drain_close_enabled: 0`").await);
    };

    tokio::join!(with_key, without_key);
}

/// Drains the shop, whose output must contain `says`, and returns whether `/ready` succeeded
/// meanwhile. Also asserts that a payment during the drain runs, and that no connection to the
/// Redis proxy is closed.
async fn is_ready_during_drain(shop: &DrainFixture, says: &str) -> bool {
    let mut idle = kept_connection(&shop.proxy, Protocol::Http1).await;

    let balancer = async {
        shop.wait_closed().await;
        let is_ready = shop.is_ready().await;
        assert!(idle.send(&payment("/payments")).await.unwrap().ran());
        is_ready
    };
    let (_, is_ready) = tokio::join!(shop.drain(&[], 0, says), balancer);

    let path = "/stats?filter=^redis.*downstream_cx_drain_close";
    let closed = shop.proxy.admin("GET", path).await.unwrap();
    assert!(closed.ends_with("drain_close: 0\n"), "{closed}");
    is_ready
}

#[tokio::test]
async fn a_websocket_counts_as_idle_and_a_request_beside_it_does_not() {
    let accepted = format!("HTTP/1.1 101 Switching Protocols\r\n{UPGRADE}");
    let chat = RawService::start(RawReply::new(accepted, End::HangForever)).await;
    let mut shop = DrainFixture::start(|file| {
        move_cluster(file, "members", chat.addr());
        let manager = manager(&mut list(file, "listeners")[0]);
        manager["upgrade_configs"] = json!([{"upgrade_type": "websocket"}]);
        let routes = manager["route_config"]["virtual_hosts"][0]["routes"].as_array_mut();
        let route = json!({"match": {"path": "/chat"}, "route": {"cluster": "members"}});
        routes.unwrap().insert(0, route);
    })
    .await;
    let mut websocket = open_websocket(&shop).await;

    // No rule covers a GET, so the drain can see this request only in the listener's gauges.
    let barrier = shop.workplace.ledger().hold("/payments/held");
    let client = kept_connection(&shop.proxy, Protocol::Http1).await;
    let request = Request::get("/payments/held").key(unique_key());
    let pending = client.start(&request).await.unwrap();
    barrier.wait_arrived(1, PATIENCE).await;

    let stop = || shop.command(1, &["--stop"]);
    shop.expect(stop(), exit::FINDINGS, "1 unanswered request")
        .await;
    barrier.open();
    assert_eq!(pending.finish().await.unwrap().status, 200);

    // With only the WebSocket left, the drain stops Envoy at its time limit of a second.
    shop.expect(stop(), 0, "has cut off 1 upgraded connection")
        .await;
    assert_eq!(shop.proxy.process().exit_code().await, Some(0));
    let next_byte = timeout(PATIENCE, websocket.read_u8()).await.unwrap();
    assert!(next_byte.is_err());
}

async fn open_websocket(shop: &DrainFixture) -> TcpStream {
    let mut socket = TcpStream::connect(shop.proxy.addr()).await.unwrap();
    let handshake = format!("GET /chat HTTP/1.1\r\nhost: shop\r\n{UPGRADE}");
    socket.write_all(handshake.as_bytes()).await.unwrap();

    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        let byte = timeout(PATIENCE, socket.read_u8()).await.unwrap();
        head.push(byte.unwrap().into());
    }
    assert!(head.starts_with("HTTP/1.1 101"), "{head}");
    socket
}

#[tokio::test]
async fn a_stop_spares_the_payment_of_a_hot_restarts_old_process() {
    let flags = "--drain-strategy immediate --drain-time-s 11 --parent-shutdown-time-s 12 \
                 --skip-hot-restart-parent-stats";
    let mut shop = DrainFixture::start_with(shlex::split(flags).unwrap(), |_| {}).await;

    let barrier = shop.workplace.ledger().hold("/payments/held");
    let client = kept_connection(&shop.proxy, Protocol::Http1).await;
    let request = payment("/payments/held");
    let pending = client.start(&request).await.unwrap();
    barrier.wait_arrived(1, PATIENCE).await;
    let mut old_process = shop.proxy.begin_hot_restart().await;

    // The payment runs in the old process, which may live for 12 s. A drain of one second is
    // refused.
    let hasty = shop.command(1, &["--stop"]);
    shop.expect(
        hasty,
        exit::REFUSED,
        "old process of a hot restart may run for another",
    )
    .await;
    assert!(shop.is_ready().await);

    let during_the_drain = async {
        // A drain that ignored the old process would end during this time.
        sleep(SHORTEST_DRAIN).await;
        barrier.open();
        assert!(pending.finish().await.unwrap().ran());
    };
    let says = "for the old process of a hot restart";
    tokio::join!(shop.drain(&["--stop"], 0, says), during_the_drain);
    assert_eq!(old_process.exit_code().await, Some(0));

    shop.restart().await;
    assert_eq!(shop.retry(&request).await, (200, 1));
}
