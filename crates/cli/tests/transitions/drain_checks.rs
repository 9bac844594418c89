//! `idempotency drain` changes nothing unless the drain is safe.
//!
//! A drain closes the listeners that are marked INBOUND. A protected listener that still got
//! requests afterwards could be stopped in the middle of a payment.
//!
//! Envoy's first listener, `ingress`, is INBOUND and has the filter. The filter's own listeners,
//! for executions and for Redis, follow.

use std::net::TcpStream;

use serde_json::{Value, json};
use testkit::cli;
use testkit::exit;
use testkit::files::read;
use testkit::merge::parse_yaml;
use testkit::{Client, FakeService, PATIENCE, Port, Protocol, Reply, Request, unique_key};

use super::design::Design;
use super::drain::{kept_connection, payment};
use super::drain_shop::{DrainFixture, add_own_calls, list};

/// The listener that has the filter, which is `ingress` unless a test renames it.
fn protected_listener(file: &mut Value) -> &mut Value {
    &mut list(file, "listeners")[0]
}

/// A listener without the filter, which passes each connection on to `cluster`.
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
/// The protected one is then named `inner`, and the outer one `ingress`.
fn put_behind_tcp_listener(file: &mut Value, address: &Value, outer_direction: &str) {
    let inner = protected_listener(file);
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

/// The two ways to a listener without a port: as an internal listener, and by a Unix socket.
fn inner_addresses() -> [Value; 2] {
    [
        json!({"envoy_internal_address": {"server_listener_name": "inner"}}),
        json!({"pipe": {"path": "inner.sock"}}),
    ]
}

#[tokio::test]
async fn an_unmarked_listener_that_hands_over_by_the_original_destination_is_refused() {
    let shop = DrainFixture::start(|file| {
        // `ingress` has no port of its own, and gets its connections from `outer`.
        let mut outer = tcp_listener("outer", "UNSPECIFIED", "ledger");
        outer["use_original_dst"] = json!(true);
        protected_listener(file)["bind_to_port"] = json!(false);
        list(file, "listeners").push(outer);
    })
    .await;

    shop.assert_refused("outer is not INBOUND, and can hand connections to the listener ingress")
        .await;
    // `--keep-open` for the outer listener is refused too.
    shop.drain(&["--keep-open=outer"], exit::REFUSED, "run twice")
        .await;
}

#[tokio::test]
async fn an_unmarked_listener_whose_cluster_leads_to_a_protected_one_is_refused() {
    for address in inner_addresses() {
        let shop =
            DrainFixture::start(|file| put_behind_tcp_listener(file, &address, "UNSPECIFIED"))
                .await;

        shop.assert_refused(
            "ingress is not INBOUND, and can hand connections to the listener inner",
        )
        .await;
        shop.assert_serves("ingress").await;
    }
}

#[tokio::test]
async fn a_drain_closes_two_chained_listeners_if_both_are_inbound() {
    for address in inner_addresses() {
        let shop =
            DrainFixture::start(|file| put_behind_tcp_listener(file, &address, "INBOUND")).await;
        shop.assert_serves("ingress").await;

        shop.drain(&[], 0, "closed to new connections: inner, ingress")
            .await;
        assert!(TcpStream::connect(shop.proxy.addr()).is_err());
    }
}

#[tokio::test]
async fn a_protected_listener_stays_open_only_if_it_is_named() {
    // `own-calls` is a copy of `ingress`, for the service's own requests. It is not INBOUND, so a
    // drain leaves it open.
    let shop = DrainFixture::start(|file| add_own_calls(file, "OUTBOUND")).await;
    shop.assert_refused("--keep-open own-calls").await;
    shop.drain(
        &["--keep-open=other"],
        exit::USAGE,
        "Its listeners are ingress",
    )
    .await;
    shop.assert_serves("ingress").await;

    // A running payment keeps the drain waiting, so that `own-calls` can be tried during it.
    let barrier = shop.workplace.ledger().hold("/payments/held");
    let client = kept_connection(&shop.proxy, Protocol::Http1).await;
    let pending = client.start(&payment("/payments/held")).await.unwrap();
    barrier.wait_arrived(1, PATIENCE).await;

    let during_the_drain = async {
        shop.wait_closed().await;
        shop.assert_runs_once("own-calls").await;

        barrier.open();
        assert!(pending.finish().await.unwrap().ran());
    };
    let (output, ()) = tokio::join!(
        shop.drain(
            &["--keep-open=own-calls"],
            0,
            "open until Envoy stops: own-calls\n"
        ),
        during_the_drain
    );
    assert!(
        output.contains("drained: no request is running"),
        "{output}"
    );
}

#[tokio::test]
async fn a_request_of_an_open_listener_with_the_same_stat_prefix_does_not_hold_the_drain() {
    // `own-calls` is a copy of `ingress`, so Envoy counts the requests of both in the same gauge.
    let shop = DrainFixture::start(|file| add_own_calls(file, "OUTBOUND")).await;

    // No rule covers this GET, and it never ends.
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
    assert!(
        output.contains("may still be arriving on own-calls"),
        "{output}"
    );
}

#[tokio::test]
async fn a_stat_prefix_that_an_open_listener_shares_is_named() {
    let shop = DrainFixture::start(|file| add_own_calls(file, "OUTBOUND")).await;

    let flags = ["--keep-open=own-calls", "--dry-run"];
    shop.drain(&flags, 0, "shares the stat_prefix shop").await;
}

#[tokio::test]
async fn the_embedded_store_gets_a_warning() {
    let embedded = read("envoy/embedded.yaml").replace("dist/idempotency.wasm", "idempotency.wasm");
    let shop = DrainFixture::start(|file| *file = parse_yaml(&embedded)).await;

    shop.drain(&[], 0, "retries of earlier requests will run again")
        .await;
}

#[tokio::test]
async fn an_inbound_listener_cannot_be_kept_open() {
    let shop = DrainFixture::start(|file| add_own_calls(file, "INBOUND")).await;

    shop.drain(
        &["--keep-open=own-calls"],
        exit::REFUSED,
        "can't keep it open",
    )
    .await;
    shop.assert_serves("own-calls").await;
}

#[tokio::test]
async fn the_filters_own_listeners_must_not_be_inbound() {
    let shop = DrainFixture::start(|file| {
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

/// The drain reads these gauges to learn of running requests and unstored results.
#[tokio::test]
async fn a_hidden_gauge_is_not_taken_for_zero() {
    for gauge in ["downstream_rq_active", "idempotency.outbox"] {
        let hidden = json!({"exclusion_list": {"patterns": [{"suffix": gauge}]}});
        let shop =
            DrainFixture::start(|file| file["stats_config"] = json!({"stats_matcher": hidden}))
                .await;

        shop.assert_refused(gauge).await;
        shop.drain(&["--dry-run"], exit::REFUSED, "change your stats_matcher")
            .await;
    }
}

#[tokio::test]
async fn an_envoy_without_the_filter_is_drained_if_its_listener_is_marked() {
    // The shop's file before it gets the filter.
    let without_filter = Design::default().source();

    let source = without_filter.replace("INBOUND", "UNSPECIFIED");
    let unmarked = DrainFixture::start(|file| *file = parse_yaml(&source)).await;
    unmarked.assert_refused("ingress is not INBOUND").await;

    let marked = DrainFixture::start(|file| *file = parse_yaml(&without_filter)).await;
    marked
        .drain(&["--stop", "--json"], 0, "\"stopped\": true")
        .await;
    assert!(TcpStream::connect(marked.proxy.admin_addr()).is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_is_not_envoy_gets_no_post() {
    let service = FakeService::start().await;
    let drain = |address: &str| cli::run(&["drain", address, "--stop"]);

    for (status, says) in [
        (200, "doesn't look like Envoy's"),
        (302, "302"),
        (404, "404"),
    ] {
        service.respond("/", Reply::status(status));
        drain(&service.addr().to_string()).expect(exit::UNREACHABLE, says);
    }
    // Each of the three drains has given up after its first request, and so has sent no POST.
    assert_eq!(service.executions(|_| true), 3);
}

#[test]
fn a_closed_port_or_an_address_with_tls_is_no_admin_interface() {
    let closed = Port::new();
    let drain = |address: &str| cli::run(&["drain", address, "--stop"]);

    drain(&closed.addr().to_string()).expect(exit::UNREACHABLE, "found no admin interface");
    drain("https://127.0.0.1:1").expect(exit::USAGE, "expected http://HOST:PORT");
}
