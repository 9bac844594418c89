//! Starts the `idempotency` command, which `make` has built beside this program.

use std::ffi::OsString;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::process::run;
use testkit::{
    PATIENCE, Process, START_PATIENCE, documents_of, poll_until, unique_key, wait_until,
};

use crate::proxy::Proxy;
use crate::service::{SETTLED_RULE, Service};

const RECORDS: &str = "records.db";

/// The command, until it is dropped.
pub struct Started {
    pub proxy: Proxy,
    process: Process,
    arguments: Vec<OsString>,
    folder: TempDir,
}

pub fn subcommand(name: &str) -> Command {
    let program = std::env::current_exe()
        .expect("the demo's path")
        .with_file_name("idempotency");
    let mut command = Command::new(program);
    command.arg(name);
    command
}

/// The command line without a choice of rules.
pub fn in_front_of(upstream: &str, [listen, admin]: [SocketAddr; 2]) -> Command {
    let mut command = subcommand("run");
    command.args(["--upstream", upstream]);
    command.args([
        "--listen",
        &listen.to_string(),
        "--admin",
        &admin.to_string(),
    ]);
    command
}

impl Started {
    /// Runs the command with the plugin configuration of a shipped Envoy file, and with a rule
    /// whose records are settled.
    pub async fn with_rules_of(file: &str, service: &Service, addresses: [SocketAddr; 2]) -> Self {
        let bootstrap = documents_of(file).remove(0);
        let manager =
            &bootstrap["static_resources"]["listeners"][0]["filter_chains"][0]["filters"][0];
        let plugin = &manager["typed_config"]["http_filters"][0]["typed_config"]["config"];
        let rules = plugin["configuration"]["value"]
            .as_str()
            .expect("a plugin configuration");
        let mut rules: Value = serde_json::from_str(rules).expect("JSON");
        rules["rules"]
            .as_array_mut()
            .expect("rules")
            .insert(0, settled_rule());
        let folder = tempfile::tempdir().expect("a temporary folder");
        let config = folder.path().join("idempotency.json");
        std::fs::write(&config, rules.to_string()).expect("a temporary file");
        let mut command = in_front_of(
            &format!("http://{}", service.fake_service().addr()),
            addresses,
        );
        command
            .arg("--config")
            .arg(config)
            .args(["--settle", &service.settle_url()]);
        Self::start_in(folder, command, addresses).await
    }

    pub async fn start(command: Command, addresses: [SocketAddr; 2]) -> Self {
        Self::start_in(
            tempfile::tempdir().expect("a temporary folder"),
            command,
            addresses,
        )
        .await
    }

    async fn start_in(folder: TempDir, command: Command, [addr, admin]: [SocketAddr; 2]) -> Self {
        let proxy = Proxy {
            addr,
            admin,
            log: folder.path().join("run.log"),
        };
        let arguments: Vec<_> = command.get_args().skip(1).map(Into::into).collect();
        let process = spawn(&arguments, folder.path(), &proxy.log);
        let mut started = Self {
            process,
            proxy,
            arguments,
            folder,
        };
        started.wait_for_start(1).await;
        started
    }

    /// Ends the command with SIGKILL, and starts it again.
    pub async fn crash(&mut self) {
        let starts = self.starts();
        self.process.kill();
        for addr in [self.proxy.addr, self.proxy.admin] {
            wait_until(PATIENCE, "Envoy has ended", || {
                TcpStream::connect(addr).err()
            });
        }
        self.process = spawn(&self.arguments, self.folder.path(), &self.proxy.log);
        self.wait_for_start(starts + 1).await;
    }

    async fn wait_for_start(&mut self, number: usize) {
        poll_until(START_PATIENCE, "`idempotency run` listens", async || {
            assert!(
                self.is_running(),
                "`idempotency run` has ended:\n{}",
                self.proxy.log_text()
            );
            (self.starts() == number).then_some(())
        })
        .await;
    }

    fn starts(&self) -> usize {
        self.proxy.log_text().matches("listening on").count()
    }

    /// What `idempotency list` prints about the command's records.
    pub fn list(&self, arguments: &[&str]) -> String {
        run(subcommand("list")
            .args(arguments)
            .arg("--store")
            .arg(self.folder.path().join(RECORDS)))
    }

    pub fn is_running(&mut self) -> bool {
        self.process.exited().is_none()
    }
}

/// The records are in `folder`, and so are the temporary files, which a command that is killed
/// leaves behind.
fn spawn(arguments: &[OsString], folder: &Path, log: &Path) -> Process {
    let mut command = subcommand("run");
    command
        .args(arguments)
        .arg("--store")
        .arg(folder.join(RECORDS))
        .env("TMPDIR", folder);
    // Hexadecimal digits are base64, too.
    command.env(
        "IDEMPOTENCY_SETTLE_SECRET",
        format!("whsec_{}", unique_key().replace('-', "")),
    );
    Process::start(command, log)
}

/// Lets the command stop its Envoy and remove its files.
impl Drop for Started {
    fn drop(&mut self) {
        self.process.terminate();
        wait_until(PATIENCE, "`idempotency run` ends", || self.process.exited());
    }
}

fn settled_rule() -> Value {
    json!({
        "name": SETTLED_RULE,
        "match": {"path": {"prefix": "/settled/"}},
        "respond_timeout": "1s",
        "labels": ["key", "caller", "error", {"name": "order", "from": {"body": "/order"}}],
    })
}
