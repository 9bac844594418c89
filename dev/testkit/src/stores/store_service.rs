//! Runs `idempotency serve-store`, and connects an Envoy to it.

use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, ExitStatus};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::cli;
use crate::envoy::config::{cluster, endpoints};
use crate::link::Pace;
use crate::process::{Process, blocking};
use crate::wait::{PATIENCE, eventually, poll_until};
use crate::{Protocol, Request, Response, send_once};

/// The name that Istio gives the service's cluster.
pub const CLUSTER: &str = "outbound|9000||idempotency-store.idempotency.svc.cluster.local";

const LOG: &str = "log";

/// One instance of the store service.
pub struct StoreService {
    pub process: Process,
    addr: SocketAddr,
    admin_addr: SocketAddr,
    dir: TempDir,
}

impl StoreService {
    /// Starts it on free ports, and waits until it is ready.
    pub async fn start(redis: SocketAddr) -> StoreService {
        StoreService::start_with(cli::Cli::path(), redis, &[], &[]).await
    }

    /// Like `start`, with further arguments and environment variables.
    pub async fn start_with(
        binary: impl AsRef<Path>,
        redis: SocketAddr,
        arguments: &[&str],
        env: &[(&str, &str)],
    ) -> StoreService {
        let mut command = StoreService::command(binary, redis);
        command.args(arguments).envs(env.iter().copied());
        StoreService::ready(command).await
    }

    /// Starts a whole command that has `--admin-listen`, and waits until it is ready.
    pub async fn ready(command: Command) -> StoreService {
        let service = StoreService::spawn(command).await;
        service.wait_ready().await;
        service
    }

    /// Like `command`, for any value of `--store`.
    pub fn command_on(store: &str) -> Command {
        let mut command = cli::command(&["serve-store", "--store", store]);
        command
            .env_clear()
            .args(["--listen=127.0.0.1:0", "--admin-listen=127.0.0.1:0"]);
        command
    }

    /// The command for an instance on free ports, with an empty environment.
    pub fn command(binary: impl AsRef<Path>, redis: SocketAddr) -> Command {
        let mut command = Command::new(binary.as_ref());
        command
            .env_clear()
            .args(["serve-store", "--redis", &format!("redis://{redis}")]);
        command.args(["--listen", "127.0.0.1:0", "--admin-listen", "127.0.0.1:0"]);
        command
    }

    /// Starts a whole command that has `--admin-listen`, and waits only until it listens.
    pub async fn spawn(command: Command) -> StoreService {
        blocking(move || {
            let dir = tempfile::tempdir().expect("a temporary directory");
            let log = dir.path().join(LOG);
            let printed = |flag: &str| {
                let text = std::fs::read_to_string(&log).ok()?;
                text.split_inclusive('\n')
                    .find_map(|line| line.strip_prefix(flag)?.strip_suffix('\n')?.parse().ok())
            };
            let mut process = Process::start(command, &log);
            process
                .wait_ready(|| printed("admin-listen ").is_some())
                .unwrap_or_else(|log| panic!("{log}"));
            let [addr, admin_addr] =
                ["listen ", "admin-listen "].map(|flag| printed(flag).expect("an address"));
            StoreService {
                process,
                addr,
                admin_addr,
                dir,
            }
        })
        .await
    }

    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    pub fn admin_addr(&self) -> SocketAddr {
        self.admin_addr
    }

    pub async fn admin_get(&self, path: &str) -> Response {
        send_once(self.admin_addr, Protocol::Http1, &Request::get(path))
            .await
            .expect("the admin address answers")
    }

    pub async fn wait_ready(&self) {
        eventually("the store service is ready", async || {
            self.admin_get("/readyz").await.status == 200
        })
        .await;
    }

    pub async fn metric(&self, series: &str) -> u64 {
        metric(self.admin_addr, series).await
    }

    /// Standard output and standard error so far.
    pub fn log_text(&self) -> String {
        std::fs::read_to_string(self.dir.path().join(LOG)).expect("the log")
    }

    /// Sends SIGTERM, and waits for the end.
    pub async fn stop(&mut self) -> ExitStatus {
        self.process.terminate();
        poll_until(PATIENCE, "the store service stops", async || {
            self.process.exited()
        })
        .await
    }
}

/// The value of a series, named without `idempotency_store_`: `streams` or
/// `commands_total{outcome="reply"}`.
pub async fn metric(admin: SocketAddr, series: &str) -> u64 {
    let text = send_once(admin, Protocol::Http1, &Request::get("/metrics"))
        .await
        .expect("metrics")
        .text();
    let name = format!("idempotency_store_{series} ");
    let value = text
        .lines()
        .find_map(|line| line.strip_prefix(&name)?.parse().ok());
    value.unwrap_or_else(|| panic!("no {series} in:\n{text}"))
}

/// An ordinary HTTP/2 cluster of these instances, for `Builder::extra_cluster`.
pub fn service_cluster(name: &str, instances: &[SocketAddr]) -> Value {
    let mut cluster = cluster(name, instances[0], true);
    cluster["load_assignment"]["endpoints"] = endpoints(instances);
    cluster
}

/// The plugin on a Redis behind the store service, which the cluster of this name leads to.
pub fn on_service(mut plugin: Value, cluster: &str, pace: Pace) -> Value {
    plugin["store"] =
        json!({"redis": {"cluster": cluster, "timeout": pace.timeout, "service": {}}});
    plugin
}
