//! The shipped files close an idle connection before a service such as gunicorn does, and so does a
//! user's cluster with the lines that `validate` shows.
//!
//! Otherwise the service could close a connection just as a payment arrives on it, which leaves the
//! outcome unknown. The shipped files have `idle_timeout: 1s`.

use std::time::Duration;

use serde_json::{Value, json};
use testkit::cli::run;
use testkit::files::read;
use testkit::manifests::edit;
use testkit::merge::parse_yaml;
use testkit::scratch::Scratch;
use testkit::shipped::manager;
use testkit::{
    Envoy, FakeService, Port, Protocol, Request, Server, ask, eventually, shipped, unique_key,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::time::timeout;

use super::Cases;

/// How long gunicorn keeps an idle connection by default.
const KEEP_ALIVE: Duration = Duration::from_secs(2);

/// Answers one request on a connection, as a service that closes at the worst moment.
///
/// It reports the run on `runs` once Envoy has closed the connection, or after `KEEP_ALIVE`. If a
/// further request then arrives on the connection, it closes without an answer.
async fn serve(mut stream: TcpStream, runs: UnboundedSender<()>) {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap());
    }
    let response = b"HTTP/1.1 204 No Content\r\n\r\n";
    stream.write_all(response).await.unwrap();

    let _ = timeout(KEEP_ALIVE, stream.read_u8()).await;
    runs.send(()).unwrap();
    let _ = stream.read_u8().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_payment_after_the_services_keep_alive_time_runs_once() {
    for file in ["envoy/minimal.yaml", "envoy/detached.yaml"] {
        let (sender, mut runs) = unbounded_channel();
        let service = Server::start(Port::new().listen(), move |stream| {
            serve(stream, sender.clone())
        });
        let bootstrap = shipped(file, &[("payments", &[service.addr])]);
        let envoy = Envoy::shipped(bootstrap).workers(1).start().await;

        // `runs.recv()` delays the second payment until the first one's connection has been idle
        // for long. If Envoy still used that connection, the second payment would fail.
        for _ in 0..2 {
            let payment = Request::post("/payments").key(unique_key());
            let first = ask(&envoy, Protocol::Http1, &payment).await;
            let retry = ask(&envoy, Protocol::Http1, &payment).await;

            assert_eq!((first.status, retry.status), (204, 204), "{file}");
            runs.recv().await.unwrap();
            assert!(runs.is_empty(), "{file}");
        }
    }
}

/// Earlier releases shipped `idle_timeout: 4s`. `&[]` is the list of the expected findings.
#[test]
fn the_earlier_idle_timeout_of_four_seconds_gets_no_warning() {
    let file = read("envoy/embedded.yaml");

    let mut cases = Cases::default();
    cases.add(edit(&file, "idle_timeout: 1s", "idle_timeout: 4s"), &[]);
    cases.check();
}

/// Clusters without an idle timeout, each with the protocol in which it forwards a request of
/// HTTP/2.
/// `$TYPED` stands for [`TYPED`], the start of the typed HTTP options. It opens two braces, which
/// each row closes.
const CLUSTERS: [(&str, &str); 8] = [
    ("{}", "http1"),
    ("typed_extension_protocol_options: {}", "http1"),
    ("http_protocol_options: { enable_trailers: true }", "http1"),
    (
        "{ protocol_selection: USE_DOWNSTREAM_PROTOCOL, http2_protocol_options: {} }",
        "http2",
    ),
    (
        "{ protocol_selection: USE_DOWNSTREAM_PROTOCOL, common_http_protocol_options: { max_headers_count: 50 } }",
        "http2",
    ),
    (
        "$TYPED use_downstream_protocol_config: { http2_protocol_options: {} } } }",
        "http2",
    ),
    (
        "$TYPED explicit_http_config: { http_protocol_options: {} }, common_http_protocol_options: { max_headers_count: 50 } } }",
        "http1",
    ),
    (
        "$TYPED use_downstream_protocol_config: {}, common_http_protocol_options: {} } }\ncommon_http_protocol_options: { idle_timeout: 1s }",
        "http2",
    ),
];
/// A cluster that negotiates its protocol. It needs TLS, so no request goes there.
const NEGOTIATING: &str = "$TYPED auto_config: {} } }
transport_socket: { name: tls, typed_config: { '@type': type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext } }";
const TYPED: &str = "typed_extension_protocol_options: { envoy.extensions.upstreams.http.v3.HttpProtocolOptions: { \
                     '@type': type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions,";

/// A bootstrap with the filter, in which `/payments/N/` leads to the cluster `cN` with these
/// settings.
fn with_clusters(all_settings: &[&str], service: &FakeService) -> Value {
    let mut bootstrap = shipped("envoy/minimal.yaml", &[("payments", &[service.addr()])]);
    let endpoints = bootstrap["static_resources"]["clusters"][0]["load_assignment"].clone();

    let mut clusters = Vec::new();
    let mut routes = Vec::new();
    for (number, settings) in all_settings.iter().enumerate() {
        let mut cluster = parse_yaml(&settings.replace("$TYPED", TYPED));
        cluster["name"] = json!(format!("c{number}"));
        cluster["load_assignment"] = endpoints.clone();

        let prefix = format!("/payments/{number}/");
        routes.push(
            json!({ "match": { "prefix": prefix }, "route": { "cluster": cluster["name"] } }),
        );
        clusters.push(cluster);
    }

    bootstrap["static_resources"]["clusters"] = json!(clusters);
    manager(&mut bootstrap, 0)["route_config"]["virtual_hosts"][0]["routes"] = json!(routes);
    bootstrap
}

fn warnings_of_idle_connections(bootstrap: &Value) -> Vec<Value> {
    let scratch = Scratch::new();
    let file = scratch.put("envoy.json", &format!("{bootstrap:#}"));
    let report = run(&["--json", "validate", &file]).json();

    let findings = report["files"][0]["findings"].as_array().unwrap().iter();
    findings
        .filter(|finding| finding["code"] == "idle-connections")
        .cloned()
        .collect()
}

/// Pastes the lines at the place that the advice names. None may replace a setting.
fn follow(warning: &Value, bootstrap: &mut Value) {
    let message = warning["message"].as_str().unwrap();
    let (_, rest) = message.split_once("idle connections to ").unwrap();
    let (name, _) = rest.split_once(' ').unwrap();

    // The advice names the place as "in the cluster, under KEY > KEY, with a time …".
    let advice = warning["advice"].as_str().unwrap();
    let (sentence, lines) = advice.split_once('\n').unwrap();
    let (place, _) = sentence.split_once(", with a time").unwrap();
    let keys = place
        .split_once(", under ")
        .into_iter()
        .flat_map(|(_, keys)| keys.split(" > "));

    let clusters = bootstrap["static_resources"]["clusters"]
        .as_array_mut()
        .unwrap();
    let cluster = clusters
        .iter_mut()
        .find(|cluster| cluster["name"] == name)
        .unwrap();
    let parent = keys.fold(cluster, |parent, key| &mut parent[key]);

    for (key, value) in parse_yaml(lines).as_object().unwrap() {
        let replaced = parent
            .as_object_mut()
            .unwrap()
            .insert(key.clone(), value.clone());
        assert_eq!(replaced, None, "{advice}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_lines_of_the_warning_close_idle_connections_and_keep_each_protocol() {
    let service = FakeService::start().await;
    let mut all_settings = CLUSTERS.map(|(settings, _)| settings).to_vec();
    all_settings.push(NEGOTIATING);
    let mut bootstrap = with_clusters(&all_settings, &service);

    // Each cluster gets the warning, and none does once its advice is followed.
    let warnings = warnings_of_idle_connections(&bootstrap);
    assert_eq!(warnings.len(), all_settings.len(), "{warnings:#?}");
    for warning in warnings {
        follow(&warning, &mut bootstrap);
    }
    let remaining = warnings_of_idle_connections(&bootstrap);
    assert!(remaining.is_empty(), "{remaining:#?}");

    let envoy = Envoy::shipped(bootstrap).start().await;
    assert_each_cluster_keeps_its_protocol(&envoy).await;
    assert_each_cluster_closes_its_idle_connection(&envoy).await;
}

async fn assert_each_cluster_keeps_its_protocol(envoy: &Envoy) {
    for (number, (settings, protocol)) in CLUSTERS.into_iter().enumerate() {
        let request = Request::get(&format!("/payments/{number}/"));
        ask(envoy, Protocol::Http2, &request).await;

        let connections = format!("cluster.c{number}.upstream_cx_{protocol}_total");
        assert_eq!(envoy.stat(&connections).await, 1, "{settings}");
    }
}

async fn assert_each_cluster_closes_its_idle_connection(envoy: &Envoy) {
    for number in 0..CLUSTERS.len() {
        let closed = format!("cluster.c{number}.upstream_cx_idle_timeout");
        eventually(&closed, async || envoy.stat(&closed).await == 1).await;
    }
}
