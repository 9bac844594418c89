//! `wait_for_service` with Envoy's real errors.

use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};
use testkit::envoy::config::{cluster, endpoints};
use testkit::files::project;
use testkit::grpc::{self, call, new_call};
use testkit::*;

use super::detached::{Kind, detached_plugin, with_direct_rule};

const CONNECT_FAILURES: &str = "cluster.origin.upstream_cx_connect_fail";
/// Envoy adds the last two. The address in `x-forwarded-for` is its own.
const PROBE_HEADERS: [&str; 8] = [
    "host",
    "user-agent",
    "accept",
    "origin",
    "access-control-request-method",
    "access-control-request-headers",
    "content-length",
    "x-forwarded-for",
];

fn plugin() -> Value {
    plugin_waiting("4m")
}

fn plugin_waiting(wait: &str) -> Value {
    let rule = json!({"grpc": "protect", "execute_timeout": "5m", "wait_for_service": wait});
    with_direct_rule(detached_plugin(rule))
}

fn builder_for(service: SocketAddr) -> envoy::Builder {
    let builder = Envoy::builder()
        .workers(1)
        .plugin(plugin())
        .service_addr(service);
    with_execution(builder, &default_routes())
}

/// Sends a request to a closed port, and returns once its try and a probe have failed.
async fn begin_waiting(envoy: &Envoy, protocol: Protocol, request: &Request) -> Pending {
    let pending = begin(envoy, protocol, request).await;
    envoy.wait_metric("waiting_for_service", 1, PATIENCE).await;

    let failures = envoy.stat(CONNECT_FAILURES).await;
    envoy
        .wait_stat(CONNECT_FAILURES, failures + 1, PATIENCE)
        .await;
    pending
}

async fn assert_paid_once(envoy: &Envoy, service: &FakeService, payment: &Request, sent: Pending) {
    let response = sent.finish().await.unwrap();

    assert_eq!(response.status, 200, "{response:?}");
    assert_replayed(envoy, service, Protocol::Http1, payment, &response).await;
    envoy.assert_sound().await;
}

/// After failed probes, the tries would be five seconds apart.
async fn assert_tries_replace_probes(envoy: &Envoy) {
    const TRIES: &str = "cluster.idempotency-execute.upstream_rq_total";

    envoy.wait_stat(TRIES, 1, PATIENCE).await;
    envoy.wait_stat(TRIES, 3, Duration::from_secs(9)).await;
}

fn probes(service: &FakeService) -> Vec<Seen> {
    let mut requests = service.requests();
    requests.retain(|seen| seen.method == "OPTIONS");
    requests
}

/// Starts an Envoy without the filter, which ends TLS in front of the service.
async fn start_tls_proxy(service: &FakeService, tls: &Tls) -> Envoy {
    let socket = json!({"name": "envoy.transport_sockets.tls", "typed_config": {
        "@type": "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.DownstreamTlsContext",
        "common_tls_context": {"tls_certificates": [{
            "certificate_chain": {"filename": tls.certificate()},
            "private_key": {"filename": tls.key()},
        }]},
    }});

    let builder = Envoy::builder()
        .without_filter()
        .service_addr(service.addr());
    let builder = builder.main(|listener| {
        let mut plain = listener.to_json(service.addr(), "/dev/null".as_ref());
        plain["filter_chains"][0]["transport_socket"] = socket;
        listener.listener_patch = json!({"filter_chains": plain["filter_chains"]});
    });
    builder.start().await
}

/// A cluster that stays down. Each has its own, so that its first request is certain to be tried.
struct DeadCluster {
    kind: Kind,
    is_grpc: bool,
    is_paused: bool,
}

impl DeadCluster {
    /// More than the tries and probes that fit into one wait.
    const QUEUED_REQUESTS: u64 = 8;

    fn all() -> Vec<Self> {
        // A direct rule doesn't wait in a pause.
        let outages = [
            (Kind::Listener, false),
            (Kind::Listener, true),
            (Kind::Direct, false),
        ];

        let mut clusters = Vec::new();
        for (kind, is_paused) in outages {
            clusters.extend([false, true].map(|is_grpc| Self {
                kind,
                is_grpc,
                is_paused,
            }));
        }
        clusters
    }

    fn name(&self) -> String {
        let protocol = if self.is_grpc { "grpc" } else { "http" };
        let state = if self.is_paused { "paused" } else { "closed" };
        format!("{:?}-{protocol}-{state}", self.kind)
    }

    async fn ask(&self, envoy: &Envoy) -> Response {
        let path = format!("/{}/Pay", self.name());
        let (_, request) = if self.is_grpc {
            new_call(&path)
        } else {
            new_payment(&path)
        };

        ask(envoy, Protocol::Http2, &self.kind.apply_to(request)).await
    }

    async fn failures(&self, envoy: &Envoy) -> u64 {
        let counter = if self.is_paused {
            "upstream_rq_maintenance_mode"
        } else {
            "upstream_cx_connect_fail"
        };
        envoy
            .stat(&format!("cluster.{}.{counter}", self.name()))
            .await
    }

    async fn assert_untried_like_tried(&self, envoy: &Envoy) {
        let name = self.name();
        let tried = self.ask(envoy).await;
        let failures_before = self.failures(envoy).await;

        let queued = all_at_once((0..Self::QUEUED_REQUESTS).map(|_| self.ask(envoy))).await;

        let failures = self.failures(envoy).await - failures_before;
        assert!(failures < Self::QUEUED_REQUESTS, "{name}: all were tried");
        assert!(
            tried.status == 503 || tried.grpc_status() == Some(14),
            "{name}: {tried:?}"
        );
        // The filter's own refusal of a gRPC call has gRPC's form of that header.
        if self.is_grpc && self.kind == Kind::Direct {
            assert_eq!(tried.header("grpc-retry-pushback-ms"), Some("1000"));
        } else {
            assert_eq!(tried.header_lines("retry-after"), [b"1"], "{name}");
        }

        for response in queued {
            assert_eq!(response.status, tried.status, "{name}");
            for header in [
                "content-type",
                "retry-after",
                "grpc-status",
                "x-idempotency-refusal",
            ] {
                assert_eq!(response.header(header), tried.header(header), "{name}");
            }

            // The text of a refusal names its record.
            if self.kind == Kind::Listener {
                assert_eq!(reason_of(&response), reason_of(&tried), "{name}");
            }
        }
    }
}

/// Envoy's reason for a failure, without the socket's error that versions before 1.38 append.
fn reason_of(response: &Response) -> String {
    let text = match response.header("grpc-message") {
        Some(message) => message.to_owned(),
        None => response.text(),
    };

    match text.split_once(", transport failure reason") {
        Some((reason, _)) => reason.to_owned(),
        None => text,
    }
}

async fn wait_until_service_starts(builder: envoy::Builder) {
    let port = Port::new();
    let builder = builder
        .workers(1)
        .grpc()
        .plugin(plugin())
        .service_addr(port.addr());
    let envoy = with_execution(builder, &default_routes()).start().await;
    let payments = Kind::BOTH.map(|kind| kind.apply_to(new_payment("/pay").1));
    let calls = Kind::BOTH.map(|kind| kind.apply_to(new_call("/shop.Shop/Pay").1));

    let start_service = async {
        envoy.wait_metric("waiting_for_service", 4, PATIENCE).await;
        envoy.wait_stat(CONNECT_FAILURES, 6, PATIENCE).await;
        let service = FakeService::serve(port.listen());
        service.respond("/shop.Shop/Pay", Reply::grpc_ok("paid"));
        service
    };
    let (responses, call_responses, service) = tokio::join!(
        all_at_once(
            payments
                .iter()
                .map(|payment| ask(&envoy, Protocol::Http1, payment))
        ),
        all_at_once(calls.iter().map(|request| call(&envoy, request))),
        start_service
    );

    for (payment, response) in payments.iter().zip(&responses) {
        assert_eq!(response.status, 200, "{response:?}");
        assert_replayed(&envoy, &service, Protocol::Http1, payment, response).await;
    }
    for (request, response) in calls.iter().zip(&call_responses) {
        grpc::assert_replayed(&envoy, &service, request, response).await;
    }
    assert_eq!(service.executions(|seen| seen.body == b"amount=1"), 2);
    assert_eq!(envoy.metric("executed").await, 4);
    envoy.assert_sound().await;
}

mod also_native {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn payments_and_grpc_calls_wait_until_the_service_starts() {
        wait_until_service_starts(Envoy::builder()).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_probe_has_the_host_of_a_payment_and_nothing_else_from_its_client() {
        all_at_once(Kind::BOTH.map(async |kind| {
            let port = Port::new();
            let envoy = builder_for(port.addr()).start().await;
            let payment = kind
                .apply_to(new_payment("/pay?card=1").1)
                .header("authorization", "Bearer secret")
                .header("cookie", "cart=1")
                .header("origin", "https://checkout.test")
                .header("x-forwarded-for", "203.0.113.7")
                .header("user-agent", "checkout");

            let pending = begin_waiting(&envoy, Protocol::Http1, &payment).await;
            let service = FakeService::serve(port.listen());
            assert_paid_once(&envoy, &service, &payment, pending).await;

            let requests = service.requests();
            let (probe, paid) = (&requests[0], requests.last().unwrap());
            assert_eq!((&*probe.method, &*probe.path), ("OPTIONS", "/"));
            assert_eq!(probe.authority, paid.authority);
            assert_eq!(probe.header("user-agent"), Some("envoy-idempotency-probe"));
            let origin = format!("https://{}", paid.authority);
            assert_eq!(probe.header("origin"), Some(&*origin));
            assert_eq!(probe.body, b"");
            assert!(
                !probe
                    .header("x-forwarded-for")
                    .is_some_and(|addresses| addresses.contains("203.0.113.7"))
            );
            for (name, _) in &probe.headers {
                let name = String::from_utf8_lossy(name);
                let is_expected = name.starts_with("x-envoy-") || PROBE_HEADERS.contains(&&*name);
                assert!(is_expected, "{name}");
            }
        }))
        .await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_marked_cluster_gets_no_probe() {
        all_at_once(Kind::BOTH.map(async |kind| {
            let port = Port::new();
            let mark = json!({"filter_metadata": {"idempotency_probe": {"skip": true}}});
            let builder = builder_for(port.addr()).cluster_patch(json!({"metadata": mark}));
            let envoy = builder.start().await;
            let payment = kind.apply_to(new_payment("/pay").1);

            let pending = begin_waiting(&envoy, Protocol::Http1, &payment).await;
            let service = FakeService::serve(port.listen());

            assert_paid_once(&envoy, &service, &payment, pending).await;
            assert_eq!(service.requests().len(), 1);
        }))
        .await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn payments_go_in_place_of_probes_that_keep_breaking() {
        let port = Port::new();
        let envoy = builder_for(port.addr()).start().await;
        let payments = [(); 3].map(|()| new_payment("/pay").1);
        let mut waiting = Vec::new();
        for payment in &payments {
            waiting.push(begin(&envoy, Protocol::Http1, payment).await);
        }
        envoy.wait_metric("waiting_for_service", 3, PATIENCE).await;

        let service = FakeService::serve(port.listen());
        service.respond("/", Reply::hang_up());
        // No response lets the others go, so each payment needs a turn of its own.
        let barrier = service.hold("/pay");
        barrier.wait_arrived(3, PATIENCE).await;
        barrier.open();

        // On a busy machine, the breaks come late, and it takes four.
        assert!((2..=4).contains(&probes(&service).len()));
        for (payment, pending) in payments.iter().zip(waiting) {
            assert_paid_once(&envoy, &service, payment, pending).await;
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_probe_reaches_a_service_with_tls() {
        let service = FakeService::start().await;
        let tls = Tls::new("IP:127.0.0.1");
        let port = Port::new();
        let builder =
            builder_for(port.addr()).cluster_patch(json!({"transport_socket": tls.socket()}));
        let (envoy, tls_proxy) = tokio::join!(builder.start(), start_tls_proxy(&service, &tls));
        let (_, payment) = new_payment("/pay");

        let pending = begin_waiting(&envoy, Protocol::Http1, &payment).await;
        let _open_port = Relay::at(port.addr(), tls_proxy.addr()).await;

        assert_paid_once(&envoy, &service, &payment, pending).await;
        assert_eq!(service.requests()[0].method, "OPTIONS");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_payment_waits_until_its_cluster_has_a_host() {
        let service = FakeService::start().await;
        let folder = tempfile::tempdir().unwrap();
        let hosts_file = folder.path().join("hosts.json");
        let set_hosts = |hosts: &[SocketAddr]| {
            let assignment = json!({"resources": [{
                "@type": "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment",
                "cluster_name": "origin",
                "endpoints": endpoints(hosts),
            }]});
            // Envoy notices only a file that is moved into place.
            let draft = folder.path().join("draft");
            std::fs::write(&draft, assignment.to_string()).unwrap();
            std::fs::rename(draft, &hosts_file).unwrap();
        };
        set_hosts(&[]);
        let discovery = json!({
            "type": "EDS",
            "eds_cluster_config": {"eds_config": {"path_config_source": {"path": hosts_file}}},
        });
        let builder = builder_for(service.addr()).cluster_patch(discovery);
        let envoy = builder.start().await;
        let (_, payment) = new_payment("/pay");

        let pending = begin(&envoy, Protocol::Http1, &payment).await;
        assert_tries_replace_probes(&envoy).await;
        set_hosts(&[service.addr()]);

        assert_paid_once(&envoy, &service, &payment, pending).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_payment_waits_without_probes_in_an_original_dst_cluster() {
        let port = Port::new();
        let original = json!({
            "name": "original",
            "type": "ORIGINAL_DST",
            "lb_policy": "CLUSTER_PROVIDED",
            "original_dst_lb_config": {"use_http_header": true, "http_header_name": "x-target"},
        });
        let routes = vec![json!({"match": {"prefix": "/"}, "route": {"cluster": "original"}})];
        let builder = Envoy::builder()
            .workers(1)
            .plugin(plugin())
            .extra_cluster(original)
            .routes(routes.clone());
        let envoy = with_execution(builder, &routes).start().await;
        let (_, payment) = new_payment("/pay");
        let payment = payment.header("x-target", port.addr().to_string());

        let pending = begin(&envoy, Protocol::Http1, &payment).await;
        assert_tries_replace_probes(&envoy).await;
        let service = FakeService::serve(port.listen());

        assert_paid_once(&envoy, &service, &payment, pending).await;
        assert_eq!(probes(&service).len(), 0);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_call_waits_until_grpcio_starts() {
        let port = Port::new();
        let logs = tempfile::tempdir().unwrap();
        let mut python = Command::new("python3");
        python
            .arg(project("tests/e2e/grpc/clients/service.py"))
            .arg(port.addr().to_string())
            .env("PYTHONPATH", provided::installed("grpcio-status").await);
        let envoy = builder_for(port.addr()).grpc().start().await;
        let (key, request) = new_call("/shop.Shop/Create");
        let request = request.header("x-case", &key);

        let pending = begin_waiting(&envoy, Protocol::Http2, &request).await;
        let _service = Process::serving(python, logs.path().join("log"), port.addr())
            .await
            .unwrap();
        let response = pending.finish().await.unwrap();

        // grpcio answers a probe with the status 200, and a gRPC error for its method.
        assert!(envoy.stat("cluster.origin.upstream_rq_200").await >= 2);
        assert_eq!(response.grpc_status(), Some(0), "{response:?}");
        assert!(call(&envoy, &request).await.replays_call(&response));
        let count = Request::grpc("/test.Control/Count", &key);
        let executions = send_once(port.addr(), Protocol::Http2, &count).await;
        assert_eq!(executions.unwrap().messages(), [b"1"]);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_request_that_was_never_tried_gets_the_503_of_a_tried_one() {
        let closed = Port::new();
        let clusters = DeadCluster::all();
        let mut builder = Envoy::builder()
            .workers(1)
            .grpc()
            .plugin(plugin_waiting("3s"));
        let mut routes = Vec::new();
        let mut runtime = json!({});
        for dead in &clusters {
            let name = dead.name();
            builder = builder.extra_cluster(cluster(&name, closed.addr(), true));
            routes.push(
                json!({"match": {"prefix": format!("/{name}/")}, "route": {"cluster": name}}),
            );
            if dead.is_paused {
                runtime[format!("upstream.maintenance_mode.{name}")] = json!(100);
            }
        }
        let builder = builder.routes(routes.clone()).bootstrap_patch(
            json!({"layered_runtime": {"layers": [{"name": "pause", "static_layer": runtime}]}}),
        );
        let envoy = with_execution(builder, &routes).start().await;

        let checks = clusters
            .iter()
            .map(|dead| dead.assert_untried_like_tried(&envoy));
        all_at_once(checks).await;
        envoy.assert_sound().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn an_overflow_of_the_circuit_breaker_is_answered_at_once() {
        let builder = Envoy::builder().workers(1).plugin(plugin()).cluster_patch(
            json!({"circuit_breakers": {"thresholds": [{"max_pending_requests": 0}]}}),
        );
        let (envoy, service) = with_execution(builder, &default_routes())
            .with_service()
            .await;

        for kind in Kind::BOTH {
            let response = ask(
                &envoy,
                Protocol::Http1,
                &kind.apply_to(new_payment("/pay").1),
            )
            .await;
            assert_eq!(response.status, 503, "{kind:?}");
        }
        assert_eq!(envoy.metric("released.not_sent").await, 2);
        assert_eq!(service.requests().len(), 0);
    }
}

mod wasm_only {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_body_from_a_reader_is_kept_for_the_next_try() {
        wait_until_service_starts(Envoy::builder().body_way(BodyWay::Reader)).await;
    }
}
