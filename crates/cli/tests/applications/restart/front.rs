//! The filter in front of the service: `run`, or the Envoy of docs/deploy/envoy.md.
//!
//! Both have the rule of docs/reference/keys.md, which runs the requests below `/payments`
//! detached. "The page" is docs/operate/restart.md.

use std::net::SocketAddr;
use std::path::Path;

use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::cli::{Ended, Running, run_in};
use testkit::files::{payment_rules, read, sample_bootstrap, yaml_after};
use testkit::merge::parse_yaml;
use testkit::{Envoy, Port, Protocol, Redis, Request, Response, Wasm, deep_merge, send_once};

use crate::restart::page;

pub struct Front {
    proxy: Proxy,
    folder: TempDir,
}

#[derive(Debug, Clone, Copy)]
pub enum Pause {
    PaymentsOnly,
    MaintenanceMode,
}

enum Proxy {
    Run { run: Running, admin: Port },
    OwnEnvoy { envoy: Box<Envoy>, _redis: Redis },
}

impl Front {
    /// Starts `run` with the rule for payments, which here also covers PUT.
    pub async fn run(service: SocketAddr) -> Self {
        Self::run_with(service, &json!({"match": {"methods": ["POST", "PUT"]}})).await
    }

    /// Starts `run` on SQLite, with this patch merged into the rule for payments.
    pub async fn run_with(service: SocketAddr, rule_patch: &Value) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let admin = Port::new();

        let settings = json!({
            "run": {
                "upstream": format!("http://{service}"),
                "listen": "127.0.0.1:0",
                "admin": admin.addr(),
                "store": "records.db",
            },
            "rules": [patched_rule(rule_patch)],
        });
        std::fs::write(folder.path().join("idempotency.yaml"), settings.to_string()).unwrap();
        let run = Running::start_in(folder.path()).await;

        Self {
            proxy: Proxy::Run { run, admin },
            folder,
        }
    }

    /// Protects the file on Redis, as the guide does, and starts Envoy with the result.
    pub async fn own_envoy(source: &Value) -> Self {
        Self::own_envoy_with(source, &json!({})).await
    }

    /// Like [`Self::own_envoy`], with this patch merged into the rule for payments.
    pub async fn own_envoy_with(source: &Value, rule_patch: &Value) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let redis = Redis::start().await;

        let protected = protect(folder.path(), source, rule_patch, redis.addr());
        let envoy = Envoy::shipped(protected).workers(2).start().await;

        Self {
            proxy: Proxy::OwnEnvoy {
                envoy: Box::new(envoy),
                _redis: redis,
            },
            folder,
        }
    }

    pub fn is_run(&self) -> bool {
        matches!(self.proxy, Proxy::Run { .. })
    }

    pub fn addr(&self) -> SocketAddr {
        match &self.proxy {
            Proxy::Run { run, .. } => run.addr,
            Proxy::OwnEnvoy { envoy, .. } => envoy.addr(),
        }
    }

    pub fn admin(&self) -> SocketAddr {
        match &self.proxy {
            Proxy::Run { admin, .. } => admin.addr(),
            Proxy::OwnEnvoy { envoy, .. } => envoy.admin_addr(),
        }
    }

    pub async fn ask(&self, request: &Request) -> Response {
        send_once(self.addr(), Protocol::Http1, request)
            .await
            .unwrap()
    }

    /// Returns the name of the service's cluster.
    pub fn cluster(&self) -> &'static str {
        if self.is_run() { "payments" } else { "shop" }
    }

    /// Returns a counter or a gauge, which is 0 until Envoy has it.
    pub async fn stat(&self, name: &str) -> usize {
        let request = Request::get(&format!("/stats?filter={name}"));
        let stats = send_once(self.admin(), Protocol::Http1, &request).await;

        let text = stats.unwrap().text();
        let prefix = format!("{name}: ");
        let value = text.lines().find_map(|line| line.strip_prefix(&prefix));
        value.map_or(0, |value| value.parse().unwrap())
    }

    /// Returns a counter or a gauge of the filter.
    pub async fn metric(&self, name: &str) -> usize {
        self.stat(&format!("wasmcustom.idempotency.{name}")).await
    }

    /// Begins or ends a pause at once. The script would wait for the running payments.
    pub async fn set_pause(&self, pause: Pause, cluster: &str, is_on: bool) {
        let key = match pause {
            Pause::PaymentsOnly => "idempotency.pause",
            Pause::MaintenanceMode => "upstream.maintenance_mode",
        };
        let percent = if is_on { "100" } else { "" };

        let request = Request::post(&format!("/runtime_modify?{key}.{cluster}={percent}"));
        let response = send_once(self.admin(), Protocol::Http1, &request).await;
        assert_eq!(response.unwrap().status, 200);
    }

    /// Counts the failed records of `run`, as the runbook's first command does.
    pub fn summary(&self) -> Ended {
        run_in(
            self.folder.path(),
            &["list", "--state", "failed", "--summary"],
        )
    }

    /// Whether the restart script has set either kind of pause.
    pub async fn is_paused(&self) -> bool {
        let runtime = send_once(self.admin(), Protocol::Http1, &Request::get("/runtime"))
            .await
            .unwrap();

        let keys = runtime.text();
        keys.contains("maintenance_mode") || keys.contains("idempotency.pause.")
    }
}

pub fn payment(key: &str) -> Request {
    Request::post("/payments").key(key).body("amount=1")
}

/// Returns the guide's `envoy.yaml`, with these instances and the advised `idle_timeout` in its
/// cluster `shop`.
pub fn guides_file(instances: &[SocketAddr]) -> Value {
    let mut source = parse_yaml(&sample_bootstrap());
    let idle_timeout = yaml_after("docs/reference/limits.md", "closes an idle connection");
    deep_merge(shop_cluster(&mut source), &parse_yaml(&idle_timeout));

    let endpoints = &mut shop_cluster(&mut source)["load_assignment"]["endpoints"][0];
    let sample = endpoints["lb_endpoints"][0].take();
    let mut moved = Vec::new();
    for instance in instances {
        let mut endpoint = sample.clone();
        endpoint["endpoint"]["address"]["socket_address"]["port_value"] = instance.port().into();
        moved.push(endpoint);
    }
    endpoints["lb_endpoints"] = moved.into();

    source
}

/// Returns the guide's `envoy.yaml` with the page's admin layer.
pub fn pausable_file(service: SocketAddr) -> Value {
    let mut source = guides_file(&[service]);
    deep_merge(&mut source, &parse_yaml(&page::block("admin-layer")));
    source
}

pub fn shop_cluster(source: &mut Value) -> &mut Value {
    &mut source["static_resources"]["clusters"][0]
}

/// Returns the rule for payments. They wait for the service only if the patch says so.
fn patched_rule(patch: &Value) -> Value {
    let mut rule = parse_yaml(&payment_rules())["rules"][0].take();
    rule.as_object_mut().unwrap().remove("wait_for_service");
    deep_merge(&mut rule, patch);
    rule
}

/// Runs `idempotency protect` on this bootstrap, and returns its output.
fn protect(folder: &Path, source: &Value, rule_patch: &Value, redis: SocketAddr) -> Value {
    std::fs::write(folder.join("envoy.json"), format!("{source:#}")).unwrap();

    let mut settings = json!({"rules": [patched_rule(rule_patch)]});
    settings["envoy"] = json!({
        "file": "envoy.json",
        "store": format!("redis://{redis}"),
        "admin": "127.0.0.1:9901",
        "seen_by_envoy": {"module": Wasm::Dist.path()},
    });
    std::fs::write(folder.join("idempotency.yaml"), settings.to_string()).unwrap();
    run_in(folder, &["protect"]).expect(0, "");

    parse_yaml(&read(folder.join("protected.json")))
}
