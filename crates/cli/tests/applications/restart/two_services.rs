//! Which payments `restart-service --payments-only` waits for, if one Envoy protects two services.
//!
//! The script restarts the cluster `shop`. The cluster `billing` has a running payment throughout.

use std::net::{SocketAddr, TcpStream};

use serde_json::{Value, json};
use testkit::{Client, Pending, Protocol, Request, eventually, send_once, unique_key};
use tokio::net::{TcpListener, TcpSocket};

use crate::restart::front::{Front, pausable_file, payment, shop_cluster};
use crate::restart::protected_shop::{ProtectedShop, start_held_request};
use crate::restart::shop::{Server, Shop};

const HASTY_RESTART: &str = "--cluster shop --payments-only --timeout 1 -- true";
const FALLBACK_NOTICE: &str = "can't count the payments of shop alone";

#[tokio::test(flavor = "multi_thread")]
async fn the_script_waits_only_for_the_payments_of_its_own_cluster() {
    let mut services = TwoServices::start(|_| {}).await;
    let protected = &mut services.protected;

    assert_waits_for_running_payment(protected).await;

    let _open = start_held_request(&protected.front, &protected.shop, stream).await;
    assert_eq!(assert_restarts(protected).await, "");

    services.finish_other_payment().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_script_waits_for_a_payment_that_is_connecting() {
    let mut services = TwoServices::start(|source| {
        shop_cluster(source)["connect_timeout"] = json!("60s");
        retry_until_connected(source);
    })
    .await;
    let protected = &mut services.protected;
    protected.shop.stop().await;
    let full_queue = listen_with_full_queue(protected.shop.addr());

    let key = unique_key();
    let connecting = start_payment(&protected.front, &key).await;
    await_stat(&protected.front, "cluster.shop.upstream_rq_pending_active").await;
    assert_waits(protected).await;

    drop(full_queue);
    protected.shop.start().await;
    let status = connecting.finish().await.unwrap().status;
    assert_eq!((status, protected.shop.runs_of(&key)), (201, 1));
    assert_restarts(protected).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_script_waits_for_a_payment_between_two_retries() {
    let mut services = TwoServices::start(retry_until_connected).await;

    let screen = assert_waits_between_retries(&mut services.protected).await;

    assert!(!screen.contains(FALLBACK_NOTICE), "{screen}");
}

/// This breaker has the gauges that the script reads, but the payments don't pass it.
#[tokio::test(flavor = "multi_thread")]
async fn with_a_breaker_of_the_users_own_the_script_still_waits_between_two_retries() {
    let mut services = TwoServices::start(|source| {
        let threshold = json!({"priority": "HIGH", "track_remaining": true});
        shop_cluster(source)["circuit_breakers"] = json!({"thresholds": [threshold]});
        retry_until_connected(source);
    })
    .await;

    let screen = assert_waits_between_retries(&mut services.protected).await;

    assert!(screen.contains(FALLBACK_NOTICE), "{screen}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_count_with_a_hidden_gauge_is_not_used() {
    let mut services = TwoServices::start(|source| {
        let hidden = json!([{"suffix": "remaining_retries"}]);
        source["stats_config"] = json!({"stats_matcher": {"exclusion_list": {"patterns": hidden}}});
    })
    .await;
    let protected = &mut services.protected;

    let screen = assert_waits_for_running_payment(protected).await;

    assert!(screen.contains(FALLBACK_NOTICE), "{screen}");
    assert_restarts(protected).await;
}

/// Each of the two clusters would overwrite the other's count.
#[tokio::test(flavor = "multi_thread")]
async fn gauges_that_two_clusters_share_are_not_used() {
    let mut services = TwoServices::start(|source| {
        source["static_resources"]["clusters"][1]["alt_stat_name"] = json!("shop");
    })
    .await;

    let screen = assert_waits(&mut services.protected).await;

    assert!(screen.contains(FALLBACK_NOTICE), "{screen}");
    services.finish_other_payment().await;
}

struct TwoServices {
    protected: ProtectedShop,
    billing: Shop,
    other_payment: Pending,
}

impl TwoServices {
    /// Protects the guide's file with a second service, after `edit` has changed it.
    async fn start(edit: impl FnOnce(&mut Value)) -> Self {
        let (shop, billing) =
            tokio::join!(Shop::new(Server::Gunicorn), Shop::new(Server::Gunicorn));

        let mut source = pausable_file(shop.addr());
        let mut cluster = shop_cluster(&mut pausable_file(billing.addr())).take();
        cluster["name"] = json!("billing");
        let clusters = source["static_resources"]["clusters"].as_array_mut();
        clusters.unwrap().push(cluster);
        let route = json!({"match": {"path": "/payments/bills"}, "route": {"cluster": "billing"}});
        routes(&mut source).insert(0, route);
        edit(&mut source);

        let front = Front::own_envoy(&source).await;
        let bill = |key: &str| Request::post("/payments/bills").key(key).body("amount=1");
        let other_payment = start_held_request(&front, &billing, bill).await;

        Self {
            protected: ProtectedShop { front, shop },
            billing,
            other_payment,
        }
    }

    async fn finish_other_payment(self) {
        self.billing.release();
        let status = self.other_payment.finish().await.unwrap().status;

        assert_eq!((status, self.billing.ledger().len()), (201, 1));
    }
}

/// Returns the script's output, once the payment has ended.
async fn assert_waits_for_running_payment(protected: &mut ProtectedShop) -> String {
    let running = start_held_request(&protected.front, &protected.shop, payment).await;
    let screen = assert_waits(protected).await;

    protected.shop.release();
    assert_eq!(running.finish().await.unwrap().status, 201);
    assert_eq!(protected.shop.ledger().len(), 1);
    screen
}

/// Returns the output of the script that waited, once the payment has ended.
async fn assert_waits_between_retries(protected: &mut ProtectedShop) -> String {
    protected.shop.stop().await;
    let key = unique_key();
    let retrying = start_payment(&protected.front, &key).await;
    await_stat(&protected.front, "cluster.shop.upstream_rq_retry").await;
    let screen = assert_waits(protected).await;

    protected.shop.start().await;
    let status = retrying.finish().await.unwrap().status;
    assert_eq!((status, protected.shop.runs_of(&key)), (201, 1));
    assert_restarts(protected).await;
    screen
}

/// Returns the script's output.
async fn assert_waits(protected: &mut ProtectedShop) -> String {
    protected
        .assert_fails(HASTY_RESTART, 1, "requests still run")
        .await
}

/// Returns the script's output.
async fn assert_restarts(protected: &ProtectedShop) -> String {
    let mut terminal = protected.call(HASTY_RESTART);

    assert_eq!(terminal.exit_code().await, Some(0), "{}", terminal.screen());
    terminal.screen()
}

fn stream(key: &str) -> Request {
    Request::get("/events").key(key)
}

async fn start_payment(front: &Front, key: &str) -> Pending {
    let client = Client::connect(front.addr(), Protocol::Http1).await;
    client.start(&payment(key)).await.unwrap()
}

/// Waits until this counter or gauge of Envoy is above zero.
async fn await_stat(front: &Front, name: &str) {
    let request = Request::get(&format!("/stats?filter={name}$"));

    eventually(name, async || {
        let response = send_once(front.admin(), Protocol::Http1, &request).await;
        let line = response.unwrap().text();
        line.starts_with(name) && !line.trim_end().ends_with(": 0")
    })
    .await;
}

fn routes(source: &mut Value) -> &mut Vec<Value> {
    let filter = &mut source["static_resources"]["listeners"][0]["filter_chains"][0]["filters"][0];
    let host = &mut filter["typed_config"]["route_config"]["virtual_hosts"][0];
    host["routes"].as_array_mut().unwrap()
}

fn retry_until_connected(source: &mut Value) {
    let shop_route = routes(source).last_mut().unwrap();
    shop_route["route"]["retry_policy"] = json!({
        "retry_on": "connect-failure",
        "num_retries": 1000,
        "retry_back_off": {"base_interval": "0.2s", "max_interval": "0.2s"},
    });
}

/// Linux leaves each further attempt to connect unanswered.
fn listen_with_full_queue(addr: SocketAddr) -> (TcpListener, TcpStream) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind(addr).unwrap();

    let listener = socket.listen(0).unwrap();
    (listener, TcpStream::connect(addr).unwrap())
}
