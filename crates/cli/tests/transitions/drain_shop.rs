//! A protected Envoy on which the tests run `idempotency drain`.
//!
//! Its file is what `--into` makes of `shop.yaml` and `rules.yaml`. The first listener, `ingress`,
//! routes `/payments` to the service `ledger`, under a detached rule on Redis.

use std::net::TcpStream;
use std::process::Command;

use serde_json::{Value, json};
use testkit::exit;
use testkit::merge::parse_yaml;
use testkit::{Protocol, Request, Response, eventually, send_once};

use super::design::Design;
use super::drain::payment;
use super::manual;
use super::proxy::{Proxy, Resources};
use super::recording::Recording;
use super::workplace::Workplace;

pub struct DrainFixture {
    pub workplace: Workplace,
    pub proxy: Proxy,
}

impl DrainFixture {
    /// Starts an Envoy with the protected file, after `change`.
    pub async fn start(change: impl FnOnce(&mut Value)) -> Self {
        Self::start_with(manual::envoy_flags(), change).await
    }

    pub async fn start_with(flags: Vec<String>, change: impl FnOnce(&mut Value)) -> Self {
        let workplace = Workplace::start(&Recording::start()).await;
        let design = Design::default();
        let protected = workplace.protect(&design.source(), &design.rules(), &[]);
        let mut file = parse_yaml(&protected.text);
        change(&mut file);

        let file = file.to_string();
        let proxy = Proxy::start_with(workplace.path(), &file, Resources::Static, flags).await;
        Self { workplace, proxy }
    }

    pub fn command(&self, limit_seconds: u32, flags: &[&str]) -> Command {
        let mut command = manual::drain_command(self.proxy.admin_addr(), limit_seconds);
        command.args(flags);
        command
    }

    /// Returns the output.
    pub async fn drain(&self, flags: &[&str], code: i32, says: &str) -> String {
        self.expect(self.command(30, flags), code, says).await
    }

    /// Returns the output.
    pub async fn expect(&self, command: Command, code: i32, says: &str) -> String {
        let (status, output) = self.proxy.run(command).await;
        assert!(
            status.code() == Some(code) && output.contains(says),
            "{status}: {output}"
        );
        output
    }

    /// A dry run and a drain refuse alike, and change nothing.
    pub async fn assert_refused(&self, says: &str) {
        self.drain(&["--stop", "--dry-run"], exit::REFUSED, says)
            .await;
        self.drain(&["--stop"], exit::REFUSED, says).await;

        let stopped = self
            .proxy
            .admin("GET", "/stats?filter=listener_stopped")
            .await;
        assert_eq!(stopped.unwrap(), "listener_manager.listener_stopped: 0\n");
        assert!(self.is_ready().await);
    }

    /// What a load balancer learns.
    pub async fn is_ready(&self) -> bool {
        self.proxy.admin("GET", "/ready").await.is_some()
    }

    pub async fn wait_closed(&self) {
        eventually("the port closes", async || {
            TcpStream::connect(self.proxy.addr()).is_err()
        })
        .await;
    }

    /// A payment through this listener runs once, and its connection stays open.
    pub async fn assert_serves(&self, listener: &str) {
        let replay = self.assert_runs_once(listener).await;
        assert_eq!(replay.header("connection"), None);
    }

    /// Pays through this listener, and returns the answer to the retry.
    pub async fn assert_runs_once(&self, listener: &str) -> Response {
        let request = payment("/payments");
        let pay = || send_once(self.proxy.addr_of(listener), Protocol::Http1, &request);

        let first = pay().await.unwrap();
        let retry = pay().await.unwrap();
        assert_eq!((first.status, retry.status), (200, 200));
        assert_eq!(self.runs_of(&request), 1);
        retry
    }

    /// Returns the status of a retry, and how often the payment has run after it.
    pub async fn retry(&self, request: &Request) -> (u16, usize) {
        let response = send_once(self.proxy.addr(), Protocol::Http1, request).await;
        (response.unwrap().status, self.runs_of(request))
    }

    /// Starts Envoy again, after a drain has stopped it.
    pub async fn restart(&mut self) {
        assert_eq!(self.proxy.process().exit_code().await, Some(0));
        self.proxy.start_cold().await;
    }

    fn runs_of(&self, request: &Request) -> usize {
        let key = request.value("idempotency-key").unwrap();
        self.workplace.ledger().executions_of(key)
    }
}

/// The file's `listeners` or `clusters`.
pub fn list<'f>(file: &'f mut Value, name: &str) -> &'f mut Vec<Value> {
    file["static_resources"][name].as_array_mut().unwrap()
}

/// The settings of a listener's HTTP connection manager.
pub fn manager(listener: &mut Value) -> &mut Value {
    &mut listener["filter_chains"][0]["filters"][0]["typed_config"]
}

/// Adds a second protected listener, which shares its `stat_prefix` with the first.
pub fn add_own_calls(file: &mut Value, direction: &str) {
    let mut copy = list(file, "listeners")[0].clone();
    copy["name"] = json!("own-calls");
    copy["traffic_direction"] = json!(direction);
    list(file, "listeners").push(copy);
}
