//! Runs `--into` on a bootstrap, such as one of `shops/`, and observes the result on a real Envoy.
//!
//! The helpers expect the service's cluster, and the `stat_prefix` of the user's listener, to be
//! `shop`.

use std::net::SocketAddr;

use serde_json::Value;
use testkit::cli::{Ended, run_in};
use testkit::envoy::config::endpoints;
use testkit::merge::parse_yaml;
use testkit::scratch::Scratch;
use testkit::shipped::manager;
use testkit::{
    Barrier, Behaviour, Envoy, FakeService, PATIENCE, Protocol, Reply, Request, Response, ask,
    ask_until_decided, begin, eventually, files, native, unique_key,
};

use super::insert;

/// What each warning of a fallback says.
pub const RUNS_INLINE: &str = "runs inline";
pub const DETACHED_RULE: &str = "rules:
- name: payments
  match: { methods: [POST], path: { prefix: /payments } }
  scope: [{ header: x-account-id }]
  execution: detached
  execute_timeout: 2m
";

const DEFAULT_SOCKET: &str = "/tmp/idempotency-execute.sock";

/// Reads a file of `shops/`.
pub fn shop(name: &str) -> String {
    files::read(format!("crates/cli/tests/configuration/into/shops/{name}"))
}

/// Returns the first virtual host of the listener with this index.
pub fn first_host(bootstrap: &mut Value, listener: usize) -> &mut Value {
    &mut manager(bootstrap, listener)["route_config"]["virtual_hosts"][0]
}

/// The result of `--into`.
pub struct Protected {
    pub bootstrap: Value,
    /// The changes and warnings.
    pub messages: String,
}

impl Protected {
    /// Runs `--into` with these flags on the bootstrap `source`. It must succeed.
    #[track_caller]
    pub fn new(rules: &str, source: &str, flags: &[&str]) -> Self {
        Self::from_output(insert(rules, source, flags))
    }

    /// Protects a file with the native module. The execution socket is in `scratch`.
    #[track_caller]
    pub fn native(scratch: &Scratch, rules: &str, source: &str) -> Self {
        scratch.put("idempotency.yaml", rules);
        scratch.put("envoy.yaml", source);

        let module = native::folder().join("libidempotency.so");
        let arguments = [
            "envoy-snippet",
            "idempotency.yaml",
            "--into=envoy.yaml",
            "--host=native",
            &format!("--module={}", module.display()),
        ];
        let mut ended = run_in(scratch.path(), &arguments);

        let socket = scratch.path().join("execute.sock");
        ended.out = ended.out.replace(DEFAULT_SOCKET, socket.to_str().unwrap());
        Self::from_output(ended)
    }

    #[track_caller]
    fn from_output(ended: Ended) -> Self {
        let ended = ended.expect(0, "");

        Self {
            bootstrap: parse_yaml(&ended.out),
            messages: ended.err,
        }
    }

    #[track_caller]
    pub fn assert_says(&self, words: &str) {
        assert!(self.messages.contains(words), "{words}\n{}", self.messages);
    }

    #[track_caller]
    pub fn assert_no_fallback(&self) {
        assert!(!self.messages.contains(RUNS_INLINE), "{}", self.messages);
    }

    /// Runs `validate` on the file as it is now.
    pub fn validate(&self) -> Ended {
        let scratch = Scratch::with_files(&[("envoy.json", &format!("{:#}", self.bootstrap))]);

        run_in(scratch.path(), &["validate", "envoy.json"])
    }

    /// Gives a cluster this one endpoint, also in place of an internal listener.
    pub fn redirect(&mut self, cluster_name: &str, address: SocketAddr) {
        let clusters = self.bootstrap["static_resources"]["clusters"].as_array_mut();
        let cluster = clusters
            .into_iter()
            .flatten()
            .find(|cluster| cluster["name"] == cluster_name)
            .unwrap_or_else(|| panic!("no cluster {cluster_name}"));

        cluster["load_assignment"]["endpoints"] = endpoints(&[address]);
    }

    /// Starts an Envoy with one worker, in front of this service.
    pub async fn start(mut self, service: &FakeService) -> Envoy {
        self.redirect("shop", service.addr());

        Envoy::shipped(self.bootstrap).native(false).start().await
    }
}

/// How many requests the execution listener has got.
pub async fn detached_requests(envoy: &Envoy) -> u64 {
    envoy
        .stat("http.idempotency_execute.downstream_rq_total")
        .await
}

/// Waits until the connection manager with this `stat_prefix` has no request.
pub async fn wait_until_idle(envoy: &Envoy, stat_prefix: &str) {
    let gauge = format!("http.{stat_prefix}.downstream_rq_active");

    eventually(&format!("{gauge} is 0"), async || {
        envoy.stat(&gauge).await == 0
    })
    .await;
}

/// Sends a request, and leaves while the service runs it. The service answers 201 once Envoy has
/// noticed.
pub async fn send_and_leave(envoy: &Envoy, service: &FakeService, request: &Request) {
    let barrier = Barrier::new();
    let created = Behaviour::Barrier(barrier.clone(), Reply::echo(201));
    service.on(&request.path, created);

    let pending = begin(envoy, Protocol::Http1, request).await;
    barrier.wait_arrived(1, PATIENCE).await;
    pending.abort();

    wait_until_idle(envoy, "shop").await;
    barrier.open();
}

/// Retries a request until its first attempt is no longer in flight.
pub async fn retry(envoy: &Envoy, request: &Request) -> Response {
    let (response, _) = ask_until_decided(envoy, Protocol::Http1, request).await;

    response
}

pub async fn send(envoy: &Envoy, request: &Request) -> Response {
    ask(envoy, Protocol::Http1, request).await
}

/// Returns the access log's lines for the requests with this `x-label`, sorted and without the
/// label.
pub async fn logged_lines(envoy: &Envoy, label: &str) -> Vec<String> {
    wait_until_idle(envoy, "shop").await;
    wait_until_idle(envoy, "idempotency_execute").await;

    // One worker writes all lines, so none can be outstanding once a later request has its own.
    let marker = unique_key();
    send(envoy, &Request::get("/").header("x-label", &marker)).await;
    envoy.wait_log(&marker, PATIENCE).await;

    let prefix = format!("{label} ");
    let mut lines: Vec<String> = envoy
        .log_text()
        .lines()
        .filter_map(|line| line.strip_prefix(&prefix))
        .map(str::to_owned)
        .collect();
    lines.sort();
    lines
}
