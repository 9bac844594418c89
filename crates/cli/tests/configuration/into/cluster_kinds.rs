//! The retry guard on a real Envoy, in front of aggregate, composite and HTTP/3 clusters.
//!
//! A path is `/RULE/ROUTE/FAULT`: it chooses the rule, the way of retrying, and what the service
//! does.
//!
//! The routes retry twice, so a failing request that nothing protects runs three times. The retry
//! guard stops such a retry of a claimed request, and answers 502.

use std::net::SocketAddr;

use serde_json::{Value, json};
use testkit::envoy::config;
use testkit::merge::parse_yaml;
use testkit::retrying_shop::RefusingService;
use testkit::shipped::manager;
use testkit::{Envoy, FakeService, Reply, Tls, deep_merge, move_cluster, new_payment};

use super::protected::{Protected, detached_requests, first_host, send};

/// A bootstrap with one listener and the cluster `shop`. The tests replace its routes and clusters.
const PLAIN_SHOP: &str = include_str!("shops/retrying.yaml");
const RULES: &str = "defaults: { scope: shared }
rules:
- { name: inline, match: { path: { prefix: /inline/ } }, execution: inline }
- { name: detached, match: { path: { prefix: /detached/ } }, execution: detached }
";
/// The names of the two routes. Both have a retry policy with `retry_on: 5xx`, and `header` also
/// adds `x-envoy-retry-on`. Only on that route does the retry of a detached request reach the
/// guard.
const ROUTES: [&str; 2] = ["policy", "header"];

// Without these flags, the detached rule would fall back to inline.
const VOUCH_FOR_MEMBERS: [&str; 2] = ["--vouch-for=CLUSTER_PROVIDED", "--vouch-for=cluster_type"];
const VOUCH_FOR_HTTP3: [&str; 2] = [
    "--vouch-for=envoy.transport_sockets.quic",
    "--vouch-for=http3_protocol_options",
];

const EXTENSIONS: &str = "type.googleapis.com/envoy.extensions";
/// An HTTP/3 cluster resets a stream whose response has more headers.
const MAX_RESPONSE_HEADERS: usize = 20;

/// A service behind an Envoy of its own, which accepts HTTP/3 and retries nothing.
struct Http3Service {
    service: FakeService,
    address: SocketAddr,
    tls: Tls,
    _envoy: Envoy,
}

impl Http3Service {
    async fn start() -> Self {
        // If this service hung up, its own Envoy would answer 503, and the shop would see no reset.
        // So it sends one header too many, for which the shop's cluster resets the stream.
        let mut oversized = Reply::status(200);
        for index in 0..=MAX_RESPONSE_HEADERS {
            oversized = oversized.header(&format!("x-padding-{index}"), "1");
        }
        let service = start_service(oversized).await;

        let tls = Tls::new("DNS:shop.test");
        let mut bootstrap = parse_yaml(PLAIN_SHOP);
        move_cluster(&mut bootstrap, "shop", service.addr());
        let listeners = bootstrap["static_resources"]["listeners"].as_array_mut();
        listeners.unwrap().push(quic_listener(&tls));
        let envoy = Envoy::shipped(bootstrap).native(false).start().await;

        let listing = envoy.admin_get("/listeners").await;
        let address = listing.lines().find_map(|line| line.strip_prefix("quic::"));

        Self {
            service,
            address: address.expect("the QUIC listener").parse().unwrap(),
            tls,
            _envoy: envoy,
        }
    }

    fn cluster(&self, name: &str) -> Value {
        let options = json!({
            "explicit_http_config": {"http3_protocol_options": {}},
            "common_http_protocol_options": {"max_headers_count": MAX_RESPONSE_HEADERS},
        });
        let validation = json!({"trusted_ca": {"filename": self.tls.certificate()}});

        let mut cluster = with_options(cluster(name, self.address), options);
        cluster["transport_socket"] = json!({"name": "envoy.transport_sockets.quic", "typed_config": {
            "@type": format!("{EXTENSIONS}.transport_sockets.quic.v3.QuicUpstreamTransport"),
            "upstream_tls_context": {
                "sni": "shop.test",
                "common_tls_context": {"validation_context": validation},
            },
        }});
        cluster
    }
}

/// Returns a listener on a free UDP port, which forwards HTTP/3 to the cluster `shop`.
fn quic_listener(tls: &Tls) -> Value {
    let mut shop = parse_yaml(PLAIN_SHOP);
    manager(&mut shop, 0)["codec_type"] = json!("HTTP3");
    first_host(&mut shop, 0)["routes"] =
        json!([{"match": {"prefix": "/"}, "route": {"cluster": "shop"}}]);

    let mut listener = shop["static_resources"]["listeners"][0].take();
    let udp = json!({
        "name": "quic",
        "address": {"socket_address": {"protocol": "UDP", "port_value": 0}},
        // With SO_REUSEPORT, two tests could get the same port.
        "enable_reuse_port": false,
        "udp_listener_config": {"quic_options": {}},
    });
    deep_merge(&mut listener, &udp);

    listener["filter_chains"][0]["transport_socket"] = json!({"name": "quic", "typed_config": {
        "@type": format!("{EXTENSIONS}.transport_sockets.quic.v3.QuicDownstreamTransport"),
        "downstream_tls_context": {"common_tls_context": {"tls_certificates": [{
            "certificate_chain": {"filename": tls.certificate()},
            "private_key": {"filename": tls.key()},
        }]}},
    }});
    listener
}

/// Starts a service that answers the fault `reset` with this reply, and `busy` with 503.
async fn start_service(reset: Reply) -> FakeService {
    let service = FakeService::start().await;

    for rule in ["inline", "Inline", "detached", "uncovered"] {
        for route in ROUTES {
            service.respond(&format!("/{rule}/{route}/busy"), Reply::status(503));
            service.respond(&format!("/{rule}/{route}/reset"), reset.clone());
        }
    }
    service
}

/// Returns a cluster that speaks HTTP/1.1 to this host.
fn cluster(name: &str, host: SocketAddr) -> Value {
    config::cluster(name, host, false)
}

fn with_options(mut cluster: Value, mut options: Value) -> Value {
    const NAME: &str = "envoy.extensions.upstreams.http.v3.HttpProtocolOptions";

    options["@type"] = json!(format!("type.googleapis.com/{NAME}"));
    cluster["typed_extension_protocol_options"] = json!({NAME: options});
    cluster
}

/// Returns the cluster `shop`, of the kind `aggregate` or `composite`.
fn cluster_with_members(kind: &str, members: &Value) -> Value {
    json!({"name": "shop", "lb_policy": "CLUSTER_PROVIDED", "cluster_type": {
        "name": format!("envoy.clusters.{kind}"),
        "typed_config": {
            "@type": format!("{EXTENSIONS}.clusters.{kind}.v3.ClusterConfig"),
            "clusters": members,
        },
    }})
}

/// Returns an aggregate cluster and its only member.
fn aggregate_of(member: Value) -> [Value; 2] {
    let aggregate = cluster_with_members("aggregate", &json!([member["name"]]));

    [aggregate, member]
}

fn retrying_route(name: &str) -> Value {
    json!({
        "match": {"safe_regex": {"regex": format!("/[A-Za-z]+/{name}/.*")}},
        "route": {"cluster": "shop", "retry_policy": {
            "retry_on": "5xx",
            "num_retries": 2,
            "retry_back_off": {"base_interval": "0.001s"},
        }},
    })
}

/// Protects and starts a shop whose routes try the cluster `shop` three times.
async fn start_shop(clusters: &[Value], flags: &[&str]) -> Envoy {
    let [policy, mut header] = ROUTES.map(retrying_route);
    header["request_headers_to_add"] =
        json!([{"header": {"key": "x-envoy-retry-on", "value": "5xx"}}]);

    let mut source = parse_yaml(PLAIN_SHOP);
    first_host(&mut source, 0)["routes"] = json!([policy, header]);
    source["static_resources"]["clusters"] = json!(clusters);

    let protected = Protected::new(RULES, &source.to_string(), flags);
    protected.assert_no_fallback();

    Envoy::shipped(protected.bootstrap)
        .native(false)
        .start()
        .await
}

/// Checks that a payment which fails runs once under a rule, and three times without one.
async fn assert_only_uncovered_requests_run_again(envoy: &Envoy, service: &FakeService) {
    for route in ROUTES {
        for fault in ["busy", "reset"] {
            assert_payment(
                envoy,
                service,
                &format!("/uncovered/{route}/{fault}"),
                Outcome {
                    status: 503,
                    runs: 3,
                },
            )
            .await;
        }

        // Each rule gets two payments, and the detached rule detaches both. The client's retry
        // after the reset gets 424, and so doesn't count.
        for (rule, expected_detached) in [("inline", 0), ("detached", 2)] {
            let detached_before = detached_requests(envoy).await;

            assert_payment(
                envoy,
                service,
                &format!("/{rule}/{route}/busy"),
                Outcome {
                    status: 503,
                    runs: 1,
                },
            )
            .await;
            assert_reset_blocks_the_key(envoy, service, &format!("/{rule}/{route}/reset")).await;

            let detached = detached_requests(envoy).await - detached_before;
            assert_eq!(detached, expected_detached, "{rule} {route}");
        }
    }
}

/// The status that the client gets, and how often the service runs the payment.
#[derive(Clone, Copy)]
struct Outcome {
    status: u16,
    runs: usize,
}

/// Sends one payment, and asserts its status and how often the service has run it.
async fn assert_payment(envoy: &Envoy, service: &FakeService, path: &str, expected: Outcome) {
    let (key, request) = new_payment(path);
    let response = send(envoy, &request).await;

    assert_eq!(
        (response.status, service.executions_of(&key)),
        (expected.status, expected.runs),
        "{path}"
    );
}

async fn assert_reset_blocks_the_key(envoy: &Envoy, service: &FakeService, path: &str) {
    let (key, request) = new_payment(path);
    let first = send(envoy, &request).await;
    let retry = send(envoy, &request).await;

    assert_eq!(
        (retry.status, service.executions_of(&key)),
        (424, 1),
        "{path}"
    );
    // The guard answers 502 when it stops a retry, and the router 503 when it begins none.
    assert!(matches!(first.status, 502 | 503), "{path}: {first:?}");
}

/// Checks that the guard itself stops the router's retry of a reset, on both listeners.
async fn assert_guard_stops_the_retry(envoy: &Envoy, service: &FakeService) {
    for path in ["/inline/policy/reset", "/detached/header/reset"] {
        assert_payment(
            envoy,
            service,
            path,
            Outcome {
                status: 502,
                runs: 1,
            },
        )
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_aggregate_cluster_runs_a_payment_once() {
    let service = start_service(Reply::hang_up()).await;
    let clusters = aggregate_of(cluster("member", service.addr()));
    let envoy = start_shop(&clusters, &VOUCH_FOR_MEMBERS).await;

    assert_only_uncovered_requests_run_again(&envoy, &service).await;
    assert_guard_stops_the_retry(&envoy, &service).await;
}

/// A retry policy or upstream filters on the route's own cluster would bypass the guard. On a
/// member, Envoy ignores both settings.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_its_own_retry_policy_and_filters_runs_a_payment_once() {
    let options = json!({
        "explicit_http_config": {"http_protocol_options": {}},
        "retry_policy": {"retry_on": "5xx,envoy-ratelimited", "num_retries": 4},
        "http_filters": [{"name": "codec", "typed_config": {
            "@type": format!("{EXTENSIONS}.filters.http.upstream_codec.v3.UpstreamCodec"),
        }}],
    });

    let service = start_service(Reply::hang_up()).await;
    let clusters = aggregate_of(with_options(cluster("member", service.addr()), options));
    let envoy = start_shop(&clusters, &VOUCH_FOR_MEMBERS).await;

    assert_only_uncovered_requests_run_again(&envoy, &service).await;
    assert_guard_stops_the_retry(&envoy, &service).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_composite_cluster_runs_a_payment_once() {
    let service = start_service(Reply::hang_up()).await;
    // Each attempt goes to the next member.
    let members = json!([{"name": "first"}, {"name": "second"}, {"name": "third"}]);
    let clusters = [
        cluster_with_members("composite", &members),
        cluster("first", service.addr()),
        cluster("second", service.addr()),
        cluster("third", service.addr()),
    ];
    let envoy = start_shop(&clusters, &VOUCH_FOR_MEMBERS).await;

    assert_only_uncovered_requests_run_again(&envoy, &service).await;
    assert_guard_stops_the_retry(&envoy, &service).await;
}

/// For an HTTP/3 cluster, `--into` gives covered requests routes without the retries that could
/// run a payment twice. So this test doesn't expect the guard to stop a retry.
#[tokio::test(flavor = "multi_thread")]
async fn an_http3_cluster_runs_a_payment_once() {
    let service = Http3Service::start().await;
    let envoy = start_shop(&[service.cluster("shop")], &VOUCH_FOR_HTTP3).await;

    assert_only_uncovered_requests_run_again(&envoy, &service.service).await;
}

/// The cluster is an aggregate whose member speaks HTTP/3.
#[tokio::test(flavor = "multi_thread")]
async fn an_http3_member_runs_a_payment_once() {
    let service = Http3Service::start().await;
    let clusters = aggregate_of(service.cluster("member"));
    let envoy = start_shop(&clusters, &VOUCH_FOR_MEMBERS).await;

    assert_only_uncovered_requests_run_again(&envoy, &service.service).await;

    // The rule covers `/Inline/` too, but the routes that `--into` adds don't match that spelling.
    // So the router tries again, and the guard must stop it with 502.
    assert_payment(
        &envoy,
        &service.service,
        "/Inline/policy/reset",
        Outcome {
            status: 502,
            runs: 1,
        },
    )
    .await;

    // These paths match the added routes, which don't retry a reset. So the router answers 503.
    for path in ["/inline/policy/reset", "/detached/header/reset"] {
        assert_payment(
            &envoy,
            &service.service,
            path,
            Outcome {
                status: 503,
                runs: 1,
            },
        )
        .await;
    }
}

/// A refused HTTP/2 stream has not run, so the router may send it again.
#[tokio::test(flavor = "multi_thread")]
async fn a_stream_that_a_member_refuses_blocks_no_key() {
    let service = RefusingService::start();
    let speaks_http2 = true;
    let member = |name| config::cluster(name, service.addr(), speaks_http2);
    let composite = vec![
        cluster_with_members("composite", &json!([{"name": "first"}, {"name": "second"}])),
        member("first"),
        member("second"),
    ];

    for clusters in [aggregate_of(member("member")).to_vec(), composite] {
        let envoy = start_shop(&clusters, &VOUCH_FOR_MEMBERS).await;

        for rule in ["inline", "detached"] {
            let (_, payment) = new_payment(&format!("/{rule}/policy/ok"));
            service.refuse(1);
            let first = send(&envoy, &payment).await;
            let retry = send(&envoy, &payment).await;

            assert_eq!(
                (first.status, retry.status, service.take_executions()),
                (200, 200, 1),
                "{rule} {clusters:?}"
            );
        }
    }
}
