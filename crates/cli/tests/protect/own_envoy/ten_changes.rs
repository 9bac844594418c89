//! Under load, `protect` applies ten changes and has one rejected. No order is lost, blocked or run
//! twice.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use testkit::{
    Behaviour, Client, FakeService, PATIENCE, Postgres, Protocol, Redis, Reply, Request, Response,
    eventually, exit, poll_until, send_once, unique_key,
};
use tokio::task::JoinSet;

use super::{Shop, child, stop};

const SETTINGS: &str = "idempotency.yaml";
const BOOTSTRAP: &str = "envoy.yaml";
const CLIENTS: usize = 12;
const PAYMENT_TIME: Duration = Duration::from_millis(400);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// How often a client tries again after an error. A 409 for a running payment is none.
const QUICK_RETRIES: usize = 2;

struct Order {
    key: String,
    request: Request,
    /// `None` if the client has given up.
    response: Option<Response>,
    errors: Vec<String>,
}

/// Clients that pay one order after the other.
struct Load {
    address: SocketAddr,
    /// Those that a rule enforces.
    paths: Mutex<Vec<&'static str>>,
    orders: Mutex<Vec<Order>>,
    hang_ups: AtomicUsize,
    is_over: AtomicBool,
}

impl Load {
    /// Each client keeps its connection for as long as it can, and every third one is impatient.
    async fn run_client(self: Arc<Self>, number: usize) {
        let protocol = Protocol::BOTH[number % 2];
        let mut connection = Client::connect(self.address, protocol).await;

        for turn in number.. {
            if self.is_over.load(Ordering::Relaxed) {
                return;
            }
            let paths = self.paths.lock().unwrap().clone();
            let key = unique_key();
            let request = Request::post(paths[turn % paths.len()]).key(&key);
            let mut order = Order {
                key,
                request: request.body("amount=1"),
                response: None,
                errors: Vec::new(),
            };

            if number.is_multiple_of(3) {
                self.hang_up(&order.request, protocol).await;
            }
            self.pay(&mut order, &mut connection, protocol).await;
            self.orders.lock().unwrap().push(order);
        }
    }

    async fn hang_up(&self, request: &Request, protocol: Protocol) {
        let client = Client::connect(self.address, protocol).await;
        let mut pending = client.start(request).await.unwrap();

        let answer = tokio::time::timeout(PAYMENT_TIME / 4, pending.head()).await;
        if answer.is_err() {
            self.hang_ups.fetch_add(1, Ordering::Relaxed);
        }
        pending.abort();
    }

    async fn pay(&self, order: &mut Order, connection: &mut Client, protocol: Protocol) {
        let deadline = tokio::time::Instant::now() + PATIENCE;

        while order.errors.len() <= QUICK_RETRIES && tokio::time::Instant::now() < deadline {
            match connection.send(&order.request).await {
                Ok(response) if response.status == 200 => {
                    order.response = Some(response);
                    return;
                }
                Ok(response) if response.status == 409 => {}
                Ok(response) => order.errors.push(format!("{:?}", response.kind())),
                Err(error) => {
                    order.errors.push(format!("{error:?}"));
                    *connection = Client::connect(self.address, protocol).await;
                }
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    async fn wait_for_more_orders(&self) {
        let count = || self.orders.lock().unwrap().len();
        let goal = count() + CLIENTS;

        eventually("more orders end", async || count() >= goal).await;
    }

    fn add_path(&self, path: &'static str) {
        self.paths.lock().unwrap().push(path);
    }
}

struct Site {
    shop: Shop,
    bank: FakeService,
    load: Arc<Load>,
}

impl Site {
    /// Edits a file, and has `protect` apply it.
    async fn change(&self, file: &str, from: &str, to: &str) {
        let folder = &self.shop.folder;
        folder.edit(file, from, to);

        let ended = folder.run("protect").expect(0, "the change is live");
        assert!(!ended.err.contains("[changed-"), "{ended:?}");
        self.load.wait_for_more_orders().await;
    }

    async fn status_of(&self, path: &str) -> u16 {
        self.shop.ask(&Request::get(path)).await.status
    }

    /// Whether a new payment reaches the bank, and not the shop.
    async fn goes_to_bank(&self, path: &str) -> bool {
        let key = unique_key();
        self.shop.ask(&Request::post(path).key(&key)).await;

        assert_eq!(self.runs_of(&key), 1);
        self.bank.executions_of(&key) == 1
    }

    fn runs_of(&self, key: &str) -> usize {
        self.shop.service.executions_of(key) + self.bank.executions_of(key)
    }

    async fn make_ten_changes(&self) {
        const ROUTES: &str = "              routes:\n";
        const RULES: &str = "rules:\n";
        let with_route = |route: &str| format!("{ROUTES}              - {route}\n");
        let with_rule = |name: &str| {
            format!(
                "{RULES}- {{ name: {name}, match: {{ path: {{ prefix: /{name} }} }}, scope: shared, execution: detached }}\n"
            )
        };

        self.change(SETTINGS, "mode: shadow", "mode: enforce").await;
        self.load.add_path("/refunds");

        let teapot = with_route("{ match: { path: /tea }, direct_response: { status: 418 } }");
        self.change(BOOTSTRAP, ROUTES, &teapot).await;
        assert_eq!(self.status_of("/tea").await, 418);

        let bank = format!(
            "  clusters:\n  - {{ name: bank, load_assignment: {{ cluster_name: bank, endpoints: [{{ lb_endpoints: [{{ \
             endpoint: {{ address: {{ socket_address: {{ address: 127.0.0.1, port_value: {} }} }} }} }}] }}] }} }}\n",
            self.bank.addr().port()
        );
        self.shop.folder.edit(BOOTSTRAP, "  clusters:\n", &bank);
        let transfers = with_route("{ match: { prefix: /transfers }, route: { cluster: bank } }");
        self.shop.folder.edit(BOOTSTRAP, ROUTES, &transfers);
        self.change(SETTINGS, RULES, &with_rule("transfers")).await;
        assert!(self.goes_to_bank("/transfers").await);
        self.load.add_path("/transfers");

        self.change(SETTINGS, RULES, &with_rule("payouts")).await;
        self.load.add_path("/payouts");

        let moved = with_route("{ match: { prefix: /payments }, route: { cluster: bank } }");
        self.change(BOOTSTRAP, ROUTES, &moved).await;
        assert!(self.goes_to_bank("/payments").await);

        self.have_a_change_rejected().await;

        let name = "- name: payments\n";
        self.change(SETTINGS, name, &format!("{name}  failed_ttl: 900h\n"))
            .await;
        self.change(
            BOOTSTRAP,
            "{ cluster: bank }",
            "{ cluster: bank, timeout: 40s }",
        )
        .await;
        self.change(SETTINGS, name, &format!("{name}  wait_for_service: 10s\n"))
            .await;

        self.change(BOOTSTRAP, "cluster: bank, timeout: 40s", "cluster: shop")
            .await;
        assert!(!self.goes_to_bank("/payments").await);

        self.change(BOOTSTRAP, "status: 418", "status: 410").await;
        assert_eq!(self.status_of("/tea").await, 410);
    }

    async fn have_a_change_rejected(&self) {
        let folder = &self.shop.folder;
        let output = folder.text("protected.yaml");
        folder.edit(BOOTSTRAP, "status: 418", "status: 99");

        folder
            .run("protect")
            .expect(exit::USAGE, "Envoy rejects the change");

        assert_eq!(folder.text("protected.yaml"), output);
        assert_eq!(self.status_of("/tea").await, 418);
        self.load.wait_for_more_orders().await;
        folder.edit(BOOTSTRAP, "status: 99", "status: 418");
    }

    async fn assert_each_order_ran_once(&self) {
        let orders = std::mem::take(&mut *self.load.orders.lock().unwrap());
        let hang_ups = self.load.hang_ups.load(Ordering::Relaxed);
        let errors: Vec<&String> = orders.iter().flat_map(|order| &order.errors).collect();
        println!(
            "{} orders, {hang_ups} hang-ups, errors: {errors:?}",
            orders.len()
        );
        assert!(hang_ups > 0);

        for order in &orders {
            assert_eq!(self.runs_of(&order.key), 1, "{:?}", order.errors);
            let Some(first) = &order.response else {
                panic!("an order is lost or blocked: {:?}", order.errors);
            };

            let retry = poll_until(PATIENCE, "the response is stored", async || {
                let retry = self.shop.ask(&order.request).await;
                (![409, 503].contains(&retry.status)).then_some(retry)
            })
            .await;
            assert!(retry.replays(first), "{retry:?}");
        }
    }

    async fn busy_workers(&self) -> usize {
        let port = self.shop.ingress.number();
        let path = format!("/stats?usedonly&filter=_{port}.worker_..downstream_cx_total");
        let stats = send_once(
            self.shop.admin.addr(),
            Protocol::Http1,
            &Request::get(&path),
        )
        .await;

        stats.unwrap().text().lines().count()
    }
}

async fn change_under_load(shop: Shop) {
    let refunds = "- { name: refunds, match: { path: { prefix: /refunds } }, scope: shared, execution: detached, \
        mode: shadow }\n";
    let settings = shop.folder.text(SETTINGS) + refunds;
    shop.folder.0.put(SETTINGS, &settings);
    shop.protect();

    let bank = FakeService::start().await;
    for service in [&shop.service, &bank] {
        let slow = async |_, _| Reply::echo(200).after(PAYMENT_TIME);
        service.on("/", Behaviour::func(slow));
    }
    let run = shop.start(&["--", "--concurrency", "3"]).await;
    let envoy = child(&run, "--config-path");
    shop.pay("first").await;

    let load = Arc::new(Load {
        address: shop.ingress.addr(),
        paths: Mutex::new(vec!["/payments"]),
        orders: Mutex::default(),
        hang_ups: AtomicUsize::default(),
        is_over: AtomicBool::default(),
    });
    let clients: JoinSet<()> = (0..CLIENTS)
        .map(|number| load.clone().run_client(number))
        .collect();
    let site = Site { shop, bank, load };

    site.load.wait_for_more_orders().await;
    site.make_ten_changes().await;
    site.load.is_over.store(true, Ordering::Relaxed);
    clients.join_all().await;

    assert!(site.busy_workers().await > 1);
    site.assert_each_order_ran_once().await;
    assert!(envoy.is_some() && child(&run, "--config-path") == envoy);
    stop(run).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_order_is_lost_blocked_or_run_twice_with_redis() {
    let redis = Redis::start().await;
    change_under_load(Shop::on_redis(&redis.blocking().url()).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_order_is_lost_blocked_or_run_twice_with_postgres() {
    let postgres = Postgres::start();
    change_under_load(Shop::behind_store_service(&postgres.url()).await).await;
}
