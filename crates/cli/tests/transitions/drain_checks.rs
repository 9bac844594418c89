//! `idempotency drain` changes nothing unless the drain is safe.

use std::net::TcpStream;
use std::process::Command;

use serde_json::{Value, json};
use testkit::cli;
use testkit::files::read;
use testkit::merge::value_of;
use testkit::{
    Client, Origin, PATIENCE, Port, Protocol, Reply, Request, eventually, send_once, unique_key,
};

use super::design::Design;
use super::drain::{kept_connection, payment};
use super::manual;
use super::proxy::Proxy;
use super::recording::Recording;
use super::workplace::Workplace;

struct Shop {
    workplace: Workplace,
    proxy: Proxy,
}

impl Shop {
    /// Starts an Envoy with the protected file, after `change`.
    async fn start(change: impl FnOnce(&mut Value)) -> Self {
        let workplace = Workplace::start(&Recording::start()).await;
        let design = Design::default();
        let mut file = value_of(
            &workplace
                .protect(&design.source(), &design.rules(), &[])
                .text,
        );
        change(&mut file);

        let proxy = Proxy::start_by_manual(workplace.path(), &file.to_string()).await;
        Self { workplace, proxy }
    }

    fn command(&self, limit_seconds: u32, flags: &[&str]) -> Command {
        let mut command = manual::drain_command(self.proxy.admin_addr(), limit_seconds);
        command.args(flags);
        command
    }

    async fn drain(&self, flags: &[&str], code: i32, says: &str) {
        let (status, output) = self.proxy.run(self.command(30, flags)).await;
        assert!(
            status.code() == Some(code) && output.contains(says),
            "{status}: {output}"
        );
    }

    async fn assert_refused(&self, says: &str) {
        self.drain(&["--stop"], 4, says).await;

        let stopped = self
            .proxy
            .admin("GET", "/stats?filter=listener_stopped")
            .await;
        assert_eq!(stopped.unwrap(), "listener_manager.listener_stopped: 0\n");
    }

    /// A payment through this listener runs once, and its connection stays open.
    async fn assert_serves(&self, listener: &str) {
        let request = payment("/payments");
        for _ in 0..2 {
            let response = send_once(self.proxy.addr_of(listener), Protocol::Http1, &request)
                .await
                .unwrap();
            assert_eq!(
                (response.status, response.header("connection")),
                (200, None)
            );
        }

        let key = request.value("idempotency-key").unwrap();
        assert_eq!(self.workplace.ledger().executions_of(key), 1);
    }
}

fn list<'f>(file: &'f mut Value, name: &str) -> &'f mut Vec<Value> {
    file["static_resources"][name].as_array_mut().unwrap()
}

fn tcp_listener(name: &str, direction: &str, cluster: &str) -> Value {
    json!({
        "name": name,
        "traffic_direction": direction,
        "address": {"socket_address": {"address": "127.0.0.1", "port_value": 0}},
        "filter_chains": [{"filters": [{"name": "tcp", "typed_config": {
            "@type": "type.googleapis.com/envoy.extensions.filters.network.tcp_proxy.v3.TcpProxy",
            "stat_prefix": name,
            "cluster": cluster,
        }}]}],
    })
}

/// Moves the protected listener to `address`, behind one that passes connections on.
fn put_behind(file: &mut Value, address: &Value, outer_direction: &str) {
    let inner = &mut list(file, "listeners")[0];
    inner["name"] = json!("inner");
    if address.get("envoy_internal_address").is_some() {
        inner.as_object_mut().unwrap().remove("address");
        inner["internal_listener"] = json!({});
    } else {
        inner["address"] = address.clone();
    }

    list(file, "listeners").push(tcp_listener("ingress", outer_direction, "inner"));
    list(file, "clusters").push(json!({"name": "inner", "load_assignment": {
        "cluster_name": "inner",
        "endpoints": [{"lb_endpoints": [{"endpoint": {"address": address}}]}],
    }}));
}

fn inner_addresses() -> [Value; 2] {
    [
        json!({"envoy_internal_address": {"server_listener_name": "inner"}}),
        json!({"pipe": {"path": "inner.sock"}}),
    ]
}

/// Adds a second protected listener, which shares its `stat_prefix` with the first.
fn add_own_calls(file: &mut Value, direction: &str) {
    let mut copy = list(file, "listeners")[0].clone();
    copy["name"] = json!("own-calls");
    copy["traffic_direction"] = json!(direction);
    list(file, "listeners").push(copy);
}

#[tokio::test]
async fn an_unmarked_listener_that_hands_over_by_the_original_destination_is_refused() {
    let shop = Shop::start(|file| {
        let mut outer = tcp_listener("outer", "UNSPECIFIED", "ledger");
        outer["use_original_dst"] = json!(true);
        list(file, "listeners")[0]["bind_to_port"] = json!(false);
        list(file, "listeners").push(outer);
    })
    .await;

    shop.assert_refused("outer is not INBOUND, and can hand connections to the listener ingress")
        .await;
    shop.drain(&["--keep-open=outer"], 4, "run twice").await;
}

#[tokio::test]
async fn an_unmarked_listener_whose_cluster_leads_to_a_protected_one_is_refused() {
    for address in inner_addresses() {
        let shop = Shop::start(|file| put_behind(file, &address, "UNSPECIFIED")).await;

        shop.assert_refused(
            "ingress is not INBOUND, and can hand connections to the listener inner",
        )
        .await;
        shop.assert_serves("ingress").await;
    }
}

#[tokio::test]
async fn with_both_marked_the_drain_closes_both() {
    for address in inner_addresses() {
        let shop = Shop::start(|file| put_behind(file, &address, "INBOUND")).await;
        shop.assert_serves("ingress").await;

        shop.drain(&[], 0, "closed to new connections: inner, ingress")
            .await;
        assert!(TcpStream::connect(shop.proxy.addr()).is_err());
    }
}

#[tokio::test]
async fn a_protected_listener_stays_open_only_if_it_is_named() {
    let shop = Shop::start(|file| add_own_calls(file, "OUTBOUND")).await;
    shop.assert_refused("--keep-open own-calls").await;
    shop.drain(&["--keep-open=other"], 2, "the listeners are ingress")
        .await;
    shop.assert_serves("ingress").await;

    let barrier = shop.workplace.ledger().hold("/payments/held");
    let client = kept_connection(&shop.proxy, Protocol::Http1).await;
    let pending = client.start(&payment("/payments/held")).await.unwrap();
    barrier.wait_arrived(1, PATIENCE).await;

    let service = async {
        eventually("the port closes", async || {
            TcpStream::connect(shop.proxy.addr()).is_err()
        })
        .await;
        shop.assert_serves("own-calls").await;

        barrier.open();
        assert!(pending.finish().await.unwrap().ran());
    };
    tokio::join!(
        shop.drain(
            &["--keep-open=own-calls"],
            0,
            "open until Envoy stops: own-calls\n"
        ),
        service
    );
}

#[tokio::test]
async fn a_request_of_an_open_listener_with_the_same_stat_prefix_does_not_hold_the_drain() {
    let shop = Shop::start(|file| add_own_calls(file, "OUTBOUND")).await;

    let barrier = shop.workplace.ledger().hold("/payments/held");
    let client = Client::connect(shop.proxy.addr_of("own-calls"), Protocol::Http1).await;
    let _pending = client
        .start(&Request::get("/payments/held").key(unique_key()))
        .await
        .unwrap();
    barrier.wait_arrived(1, PATIENCE).await;

    let (status, output) = shop
        .proxy
        .run(shop.command(1, &["--keep-open=own-calls"]))
        .await;
    assert!(status.success(), "{output}");
}

#[tokio::test]
async fn the_embedded_store_gets_a_warning() {
    let embedded = read("envoy/embedded.yaml").replace("dist/idempotency.wasm", "idempotency.wasm");
    let shop = Shop::start(|file| *file = value_of(&embedded)).await;

    shop.drain(&[], 0, "retries of earlier requests will run again")
        .await;
}

#[tokio::test]
async fn an_inbound_listener_cannot_be_kept_open() {
    let shop = Shop::start(|file| add_own_calls(file, "INBOUND")).await;

    shop.drain(&["--keep-open=own-calls"], 4, "can't keep it open")
        .await;
    shop.assert_serves("own-calls").await;
}

#[tokio::test]
async fn the_filters_own_listeners_must_not_be_inbound() {
    let shop = Shop::start(|file| {
        for listener in list(file, "listeners") {
            listener["traffic_direction"] = json!("INBOUND");
        }
    })
    .await;

    shop.assert_refused("execute is INBOUND, but the filter needs it")
        .await;
    shop.assert_refused("redis_proxy is INBOUND, but the filter needs it")
        .await;
}

#[tokio::test]
async fn a_hidden_gauge_is_not_taken_for_zero() {
    for gauge in ["downstream_rq_active", "idempotency.outbox"] {
        let hidden = json!({"exclusion_list": {"patterns": [{"suffix": gauge}]}});
        let shop =
            Shop::start(|file| file["stats_config"] = json!({"stats_matcher": hidden})).await;

        shop.assert_refused(gauge).await;
    }
}

#[tokio::test]
async fn an_envoy_without_the_filter_is_drained_if_its_listener_is_marked() {
    let marked = Design::default().source();

    let shop =
        Shop::start(|file| *file = value_of(&marked.replace("INBOUND", "UNSPECIFIED"))).await;
    shop.assert_refused("ingress is not INBOUND").await;

    let shop = Shop::start(|file| *file = value_of(&marked)).await;
    shop.drain(&["--stop", "--json"], 0, "\"stopped\": true")
        .await;
    assert!(TcpStream::connect(shop.proxy.admin_addr()).is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_is_not_envoy_gets_no_post() {
    let origin = Origin::start().await;
    let closed = Port::new();
    let drain = |address: &str| cli::run(&["drain", address, "--stop"]);

    for (status, says) in [(200, "is not Envoy's"), (302, "302"), (404, "404")] {
        origin.respond("/", Reply::status(status));
        drain(&origin.addr().to_string()).expect(3, says);
    }
    assert_eq!(origin.executions(|_| true), 3);

    drain(&closed.addr().to_string()).expect(3, "found no admin interface");
    drain("https://127.0.0.1:1").expect(2, "expected http://HOST:PORT");
}
