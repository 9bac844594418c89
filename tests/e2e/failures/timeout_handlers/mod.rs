//! Real servers answer 503 after three seconds, while the charge goes on. Under a rule with default
//! settings, the retry must not run. After a prompt 503 it must.

use std::process::Command;
use std::time::Duration;

use prost::Message as _;
use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::envoy::Builder;
use testkit::envoy::config::repository;
use testkit::provided::installed;
use testkit::*;

use crate::recipes::howto::{payments, recipe};

const FOLDER: &str = "tests/e2e/failures/timeout_handlers";
/// The transcoder takes calls at this path, and the other shops at any.
const PATH: &str = "/payments.v1.Payments/Create";

#[tokio::test(flavor = "multi_thread")]
async fn the_timeout_handler_of_go_charges_once() {
    let folder = tempfile::tempdir().unwrap();
    let program = folder.path().join("shop");
    let mut build = Command::new(installed("go").await);
    // Go first compiles its standard library, which is faster without optimization.
    build
        .args(["build", "-gcflags=all=-N -l -dwarf=false", "-o"])
        .arg(&program);
    process::run(build.arg(repository().join(FOLDER).join("shop.go")));

    let shop = Shop::start(Command::new(program)).await;
    shop.assert_only_a_prompt_503_releases(&[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn connect_timeout_of_express_charges_once() {
    let packages = [
        installed("express").await,
        installed("connect-timeout").await,
    ];
    let mut node = Command::new("node");
    node.arg(repository().join(FOLDER).join("shop.cjs"))
        .env("NODE_PATH", packages.join(":"));

    let shop = Shop::start(node).await;
    shop.assert_only_a_prompt_503_releases(&[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_unavailable_of_grpcio_charges_once_behind_the_transcoder() {
    let mut python = Command::new("python3");
    python
        .arg(repository().join(FOLDER).join("shop.py"))
        .env("PYTHONPATH", installed("grpcio-status").await);
    let descriptor = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&descriptor, payments().encode_to_vec()).unwrap();
    let mut filters = recipe("gRPC behind the JSON transcoder", "yaml");
    filters[0]["typed_config"]["proto_descriptor"] = json!(descriptor.path());

    let shop = Shop::start(python).await;
    shop.assert_only_a_prompt_503_releases(filters.as_array().unwrap())
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_prompt_503_after_a_long_wait_for_a_connection_releases_its_key() {
    // Envoy doesn't tell the native module how long an inline request has waited.
    tokio::join!(
        assert_a_queued_refusal_releases(Envoy::builder().native(false)),
        assert_a_queued_refusal_releases(detached(&[])),
    );
}

async fn assert_a_queued_refusal_releases(builder: Builder) {
    let one_connection = json!({"circuit_breakers": {"thresholds": [{"max_connections": 1}]}});
    let builder = builder.workers(1).cluster_patch(one_connection);
    let (envoy, service) = builder.with_service().await;
    let delay = Duration::from_secs(4);
    service.respond("/slow", Reply::status(201).after(delay));
    service.respond("/busy", Reply::status(503));

    let (slow_key, slow) = new_payment("/slow");
    let _pending = begin(&envoy, Protocol::Http1, &slow).await;
    eventually("the only connection is taken", async || {
        service.executions_of(&slow_key) == 1
    })
    .await;

    let (key, queued) = new_payment("/busy");
    let started = std::time::Instant::now();
    assert_eq!(ask(&envoy, Protocol::Http1, &queued).await.status, 503);
    assert!(started.elapsed() > Duration::from_millis(2500));

    let (retry, _) = ask_until_decided(&envoy, Protocol::Http1, &queued).await;
    assert_eq!((retry.status, service.executions_of(&key)), (503, 2));
}

/// An Envoy with a detached rule, and these filters in its execution listener.
fn detached(filters: &[Value]) -> Builder {
    let mut plugin = plugin_with(json!({"execution": "detached", "execute_timeout": "20s"}));
    plugin["execute_cluster"] = execution_cluster()["name"].take();

    Envoy::builder()
        .plugin(plugin)
        .extra_listener(execution_listener(&default_routes(), json!(filters)))
        .extra_cluster(execution_cluster())
        .internal_listeners()
}

/// A server of this folder. It refuses a request with `x-service: busy` at once.
struct Shop {
    _process: Process,
    port: Port,
    folder: TempDir,
}

impl Shop {
    async fn start(mut command: Command) -> Self {
        let (port, folder) = (Port::new(), tempfile::tempdir().unwrap());
        command
            .arg(port.addr().to_string())
            .arg(folder.path().join("runs"));
        let process = Process::serving(command, folder.path().join("log"), port.addr()).await;

        Self {
            _process: process.unwrap(),
            port,
            folder,
        }
    }

    /// Pays inline and detached. A shop behind a `transcoder` speaks HTTP/2.
    async fn assert_only_a_prompt_503_releases(&self, transcoder: &[Value]) {
        let start = |builder: Builder| {
            let builder = builder.service_addr(self.port.addr());
            builder.service_http2(!transcoder.is_empty()).start()
        };
        let (inline, detached) = tokio::join!(
            start(Envoy::builder().filters_after(transcoder.to_vec())),
            start(detached(transcoder)),
        );

        let busy = tokio::join!(self.pay(&inline, "busy"), self.pay(&detached, "busy"));
        assert_eq!(busy, ((503, 2), (503, 2)));

        let slow = tokio::join!(self.pay(&inline, "slow"), self.pay(&detached, "slow"));
        assert_eq!(slow, ((424, 1), (424, 1)));
    }

    /// Sends a payment that gets 503. Returns the status of its retry, and how often it has run.
    async fn pay(&self, envoy: &Envoy, wish: &str) -> (u16, usize) {
        let key = unique_key();
        let request = Request::post(PATH).key(&key).header("x-service", wish);
        let request = request.json(&json!({"amount": 7}));

        let first = ask(envoy, Protocol::Http1, &request).await;
        assert_eq!(first.status, 503, "{first:?}");
        let (retry, _) = ask_until_decided(envoy, Protocol::Http1, &request).await;

        let runs = std::fs::read_to_string(self.folder.path().join("runs")).unwrap();
        (retry.status, runs.matches(&key).count())
    }
}
