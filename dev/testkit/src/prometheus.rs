//! A per-test Prometheus that loads backdated scrapes and scrapes live Envoys.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::client::{Protocol, Request, send_once};
use super::envoy::config::repository;
use super::port::Port;
use super::process::{Process, run};
use super::wait::{PATIENCE, poll_until};

/// The folder with `prometheus` and `promtool`.
pub fn tools() -> PathBuf {
    crate::provided::tool("prometheus")
}

/// Scrapes of `/stats/prometheus` at times that the test chooses, so that rates come out exact.
#[derive(Default)]
pub struct History(String);

impl History {
    /// Adds the filter's metrics and Envoy's Wasm metrics at `at` seconds.
    pub fn add(&mut self, scrape: &str, instance: &str, at: u64) {
        for line in scrape.lines() {
            if !["idempotency_", "envoy_wasm_"]
                .iter()
                .any(|own| line.starts_with(own))
            {
                continue;
            }
            let (series, value) = line.rsplit_once(' ').expect("a sample");
            let (name, labels) = series
                .trim_end_matches('}')
                .split_once('{')
                .expect("labels");
            let comma = if labels.is_empty() { "" } else { "," };
            writeln!(
                self.0,
                "{name}{{job=\"envoy\",instance=\"{instance}\"{comma}{labels}}} {value} {at}"
            )
            .unwrap();
        }
    }
}

pub struct Prometheus {
    _process: Process,
    port: Port,
    _directory: TempDir,
}

impl Prometheus {
    /// Starts with the project's alert rules, and scrapes the `live` admin addresses four times a
    /// second as job `live`.
    pub async fn start(history: &History, live: &[SocketAddr]) -> Prometheus {
        Self::with_rules(
            history,
            live,
            &repository().join("observability/alerts.yaml"),
        )
        .await
    }

    /// Like `start`, with custom alert rules.
    pub async fn with_rules(history: &History, live: &[SocketAddr], rules: &Path) -> Prometheus {
        let tools = tools();
        let directory = tempfile::tempdir().unwrap();
        let at = |name: &str| directory.path().join(name);
        if !history.0.is_empty() {
            std::fs::write(at("history.txt"), format!("{}# EOF\n", history.0)).unwrap();
            run(Command::new(tools.join("promtool"))
                .args(["tsdb", "create-blocks-from", "openmetrics"])
                .args([at("history.txt"), at("data")]));
        }

        let targets: Vec<String> = live.iter().map(ToString::to_string).collect();
        let native = crate::documents_of("observability/native-names.yaml").remove(0);
        let config = json!({
            "global": {"scrape_interval": "250ms", "scrape_timeout": "250ms", "evaluation_interval": "1s"},
            "rule_files": [rules],
            "scrape_configs": [{
                "job_name": "live", "metrics_path": "/stats/prometheus",
                "metric_relabel_configs": native["metric_relabel_configs"],
                "static_configs": [{"targets": targets}],
            }],
        });
        // JSON is YAML.
        std::fs::write(at("prometheus.yaml"), config.to_string()).unwrap();

        let port = Port::new();
        let addr = port.addr();
        let mut command = Command::new(tools.join("prometheus"));
        command
            .arg(format!("--config.file={}", at("prometheus.yaml").display()))
            .arg(format!("--storage.tsdb.path={}", at("data").display()))
            .arg(format!("--web.listen-address={addr}"))
            .args(["--storage.tsdb.retention.time=100y", "--log.level=warn"]);
        let process = Process::start(command, at("log"));
        let prometheus = Prometheus {
            _process: process,
            port,
            _directory: directory,
        };

        poll_until(PATIENCE, "Prometheus is ready", async || {
            let answer = send_once(addr, Protocol::Http1, &Request::get("/-/ready")).await;
            answer
                .is_ok_and(|answer| answer.status == 200)
                .then_some(())
        })
        .await;
        prometheus
    }

    /// Returns the `data` of an API response.
    pub async fn get(&self, path: &str) -> Value {
        let answer = send_once(self.port.addr(), Protocol::Http1, &Request::get(path))
            .await
            .unwrap();
        let value: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
        assert_eq!(value["status"], "success", "{path}: {}", answer.text());
        value["data"].clone()
    }

    /// The names of the alerts that fire.
    pub async fn firing(&self) -> BTreeSet<String> {
        let data = self.get("/api/v1/alerts").await;
        let alerts = data["alerts"].as_array().expect("a list").iter();
        let firing = alerts.filter(|alert| alert["state"] == "firing");
        firing
            .filter_map(|alert| alert["labels"]["alertname"].as_str())
            .map(str::to_owned)
            .collect()
    }

    /// Runs an instant query at `at` seconds, or now. Returns each series' labels and value.
    pub async fn query(&self, expr: &str, at: Option<u64>) -> Vec<(BTreeMap<String, String>, f64)> {
        let mut path = format!(
            "/api/v1/query?query={}",
            utf8_percent_encode(expr, NON_ALPHANUMERIC)
        );
        if let Some(at) = at {
            write!(path, "&time={at}").unwrap();
        }

        let data = self.get(&path).await;
        let series = data["result"].as_array().expect("a vector");
        let one = |series: &Value| {
            let labels = serde_json::from_value(series["metric"].clone()).unwrap();
            (
                labels,
                series["value"][1].as_str().unwrap().parse().unwrap(),
            )
        };
        series.iter().map(one).collect()
    }
}
