//! Starts `idempotency run`, and follows what it prints.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use tempfile::TempDir;

use super::{Cli, command, run_in};
use crate::envoy::binary;
use crate::process::STATE_HOME;
use crate::{
    Client, FakeService, H1, Operator, PATIENCE, Pending, Process, Protocol, Request, Response,
    START_PATIENCE, eventually, poll_until, send_once,
};

pub struct Running {
    pub addr: SocketAddr,
    pub process: Process,
    /// It has the command's output, and is the TMPDIR of `from_command`.
    directory: TempDir,
}

impl Running {
    pub async fn start(upstream: &str, arguments: &[&str]) -> Self {
        Self::start_with(upstream, arguments, |_| {}).await
    }

    pub async fn start_with(
        upstream: &str,
        arguments: &[&str],
        change: impl FnOnce(&mut Command),
    ) -> Self {
        let mut command = command(&["run", "--upstream", upstream, "--listen", "127.0.0.1:0"]);
        command.args(arguments).env("ENVOY_PATH", binary());
        change(&mut command);
        Self::from_command(command).await
    }

    /// Runs `init --upstream` with these options in the folder, and then `run` with none. Unless
    /// they have a scope or a recipe, the caller is that of [`Request`].
    pub async fn init(folder: &Path, upstream: &str, options: &[&str]) -> Self {
        let mut init = vec!["init", "--upstream", upstream, "--listen", "0"];
        init.extend(options);
        let names_caller =
            |option: &&str| option.starts_with("--scope") || option.starts_with("--recipe");
        if !options.iter().any(names_caller) {
            init.push("--scope=header:x-account-id");
        }

        let state = folder.join(".state");
        if options.contains(&"--same-application") {
            // `init` leaves that confirmation for `run` in the state folder.
            Cli::new(&init)
                .current_dir(folder)
                .env(STATE_HOME, &state)
                .run()
                .expect(0, "wrote");
            let mut run = command(&["run", "--json"]);
            run.current_dir(folder)
                .env("ENVOY_PATH", binary())
                .env(STATE_HOME, state);
            return Self::from_command(run).await;
        }

        run_in(folder, &init).expect(0, "wrote");
        Self::start_in(folder).await
    }

    pub async fn start_in(folder: &Path) -> Self {
        let mut command = command(&["run", "--json"]);
        command.current_dir(folder).env("ENVOY_PATH", binary());
        Self::from_command(command).await
    }

    /// Gives the command a TMPDIR, since one that is killed leaves its temporary files behind.
    pub async fn from_command(mut command: Command) -> Self {
        let directory = tempfile::tempdir().unwrap();
        command.env("TMPDIR", directory.path());
        let running = Self::listening(command, directory).await;

        let is_json = !running.events("listening").is_empty();
        let output = running.output();
        let first_line = output
            .lines()
            .find(|line| !line.starts_with("still waiting for Envoy"));
        assert!(is_json || first_line.is_some_and(|line| line.starts_with("listening on ")));
        running
    }

    /// Starts the command with exactly the environment that it has.
    pub async fn spawn(command: Command) -> Self {
        Self::listening(command, tempfile::tempdir().unwrap()).await
    }

    async fn listening(command: Command, directory: TempDir) -> Self {
        let mut process = Process::start(command, directory.path().join("output"));
        let addr = poll_until(START_PATIENCE, "the command listens", async || {
            assert!(process.exited().is_none(), "{}", process.output());
            let output = process.output();
            let events = process.events("listening");
            let url = match events.first() {
                Some(event) => event["url"].as_str()?,
                None => output.split_once("listening on ")?.1.split_once('\n')?.0,
            };
            url.split_once("://")?.1.parse().ok()
        })
        .await;
        Self {
            addr,
            process,
            directory,
        }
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

    /// Where it answers probes, if it was started with `--json`.
    pub fn probes(&self) -> SocketAddr {
        self.events("listening")[0]["admin_listen"]
            .as_str()
            .unwrap()["http://".len()..]
            .parse()
            .unwrap()
    }

    pub async fn probe(&self, path: &str) -> Response {
        send_once(self.probes(), Protocol::Http1, &Request::get(path))
            .await
            .unwrap()
    }

    pub async fn ask(&self, request: &Request) -> Response {
        send_once(self.addr, Protocol::Http1, request)
            .await
            .unwrap()
    }

    pub async fn ask_raw(&self, bytes: &[u8]) -> Response {
        send_raw(self.addr, bytes).await
    }

    /// Sends a request, and returns once the service is executing it.
    pub async fn begin(&self, service: &FakeService, request: &Request) -> Pending {
        let pending = Client::connect(self.addr, Protocol::Http1)
            .await
            .start(request)
            .await
            .unwrap();
        service
            .wait_executions_of(request.value("idempotency-key").unwrap(), 1, PATIENCE)
            .await;
        pending
    }

    /// Opens the console whose address is among the start lines.
    pub async fn console(&self) -> Operator {
        let output = self.output();
        Operator::sign_in(
            output
                .lines()
                .find_map(|line| line.strip_prefix("  the console is at "))
                .unwrap(),
        )
        .await
    }

    /// The folder with Envoy's configuration, while it exists.
    pub fn folder(&self) -> Option<PathBuf> {
        let entries = std::fs::read_dir(self.directory.path()).unwrap();
        entries
            .map(|entry| entry.unwrap().path())
            .find(|path| path.is_dir())
    }

    /// The folder in /proc of the command's Envoy.
    pub fn envoy(&self) -> PathBuf {
        let envoy = *self.process.children().first().expect("an Envoy");
        PathBuf::from(format!("/proc/{envoy}"))
    }

    /// Signals the command's process group, as a terminal does.
    pub fn signal(&self, signal: libc::c_int) {
        self.process.signal_group(signal);
    }

    /// Waits for the command's end; `None` if a signal ended it.
    pub async fn exit_code(&mut self) -> Option<i32> {
        self.process.exit_code().await
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.output());
        }
    }
}

pub async fn send_raw(addr: SocketAddr, bytes: &[u8]) -> Response {
    let mut connection = H1::connect(addr).await.unwrap();
    connection.write_raw(bytes).await.unwrap();
    connection.read_response().await.unwrap()
}

/// `run` with these arguments, after a script of the shell, in namespaces in which that may mount.
pub fn after_script(folder: &Path, script: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new("unshare");
    command.args([
        "--map-root-user",
        "--mount",
        "sh",
        "-ec",
        &format!("{script}; exec \"$0\" \"$@\""),
        Cli::path(),
    ]);
    command
        .args(arguments)
        .current_dir(folder)
        .env("ENVOY_PATH", binary());
    command
}

pub fn url(service: &FakeService) -> String {
    format!("http://{}", service.addr())
}

/// Whether the process of a folder in /proc has ended. An orphan may stay a zombie.
pub fn has_ended(process: &Path) -> bool {
    !std::fs::read_to_string(process.join("status"))
        .is_ok_and(|status| !status.contains("State:\tZ"))
}
