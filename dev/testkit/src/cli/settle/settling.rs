//! Starts `idempotency settle`, and follows what it prints and counts.

use std::net::SocketAddr;
use std::process::Command;

use serde_json::Value;
use tempfile::TempDir;

use super::service::{SECRET, Service};
use crate::cli::{Config, command};
use crate::{PATIENCE, Process, Protocol, Request, eventually, poll_until, send_once};

pub struct Settling {
    process: Process,
    admin: SocketAddr,
    _directory: TempDir,
}

impl Settling {
    pub async fn start(store: &str, config: &Config, service: &Service) -> Self {
        Self::start_with(store, config, service, |_| {}).await
    }

    pub async fn start_with(
        store: &str,
        config: &Config,
        service: &Service,
        change: impl FnOnce(&mut Command),
    ) -> Self {
        let mut command = command(&["settle", "--json", "--admin-listen", "0", "--store", store]);
        command
            .args(["--config", &config.file(), "--url", &service.url()])
            .env("IDEMPOTENCY_SETTLE_SECRET", SECRET);
        change(&mut command);
        let directory = tempfile::tempdir().unwrap();
        let process = Process::start(command, directory.path().join("output"));
        let mut settling = Self {
            process,
            admin: ([127, 0, 0, 1], 0).into(),
            _directory: directory,
        };
        settling.admin = poll_until(PATIENCE, "it has started", async || {
            assert!(settling.process.exited().is_none(), "{}", settling.output());
            settling.events("settle").first()?["admin_listen"]
                .as_str()?
                .parse()
                .ok()
        })
        .await;
        settling
    }

    pub fn output(&self) -> String {
        self.process.output()
    }

    pub fn events(&self, name: &str) -> Vec<Value> {
        self.process.events(name)
    }

    pub async fn wait_output(&self, text: &str) {
        eventually(text, async || self.output().contains(text)).await;
    }

    pub async fn metrics(&self) -> String {
        send_once(self.admin, Protocol::Http1, &Request::get("/metrics"))
            .await
            .unwrap()
            .text()
            .to_string()
    }

    pub async fn metric(&self, name: &str) -> Option<u64> {
        value_of(&self.metrics().await, name)
    }

    pub async fn wait_metric(&self, name: &str, value: u64) {
        eventually(&format!("{name} is {value}"), async || {
            self.metric(name).await == Some(value)
        })
        .await;
    }

    pub async fn stop(self) -> String {
        self.stop_by(Process::terminate).await
    }

    /// Every label, body and token of these tests has the word `secret`.
    pub async fn stop_by(mut self, signal: fn(&mut Process)) -> String {
        let metrics = self.metrics().await;
        signal(&mut self.process);
        let status = poll_until(PATIENCE, "it ends", async || self.process.exited()).await;
        let told = self.output() + &metrics;
        assert!(
            status.success() && !told.contains("secret") && !told.contains(&SECRET[6..20]),
            "{status}: {told}"
        );
        told
    }
}

pub fn value_of(metrics: &str, name: &str) -> Option<u64> {
    metrics.lines().find_map(|line| {
        line.strip_prefix(&format!("idempotency_settle_{name} "))?
            .parse()
            .ok()
    })
}
