//! A new user's machine: an empty folder, an empty home, nothing on `PATH`, and no package index.

use std::ffi::OsStr;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;
use testkit::cli::Running;
use testkit::process::{STATE_HOME, run};
use testkit::{FakeService, Port, Protocol, new_payment, send_once};

pub struct Machine {
    root: TempDir,
    listen: Port,
    admin: Port,
    /// Nothing listens here.
    index: Port,
}

impl Machine {
    pub fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        for folder in ["empty", "home", "bin"] {
            fs::create_dir(root.path().join(folder)).unwrap();
        }
        Self {
            root,
            listen: Port::new(),
            admin: Port::new(),
            index: Port::new(),
        }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    /// Unpacks the one archive for this kind of machine in `release`, and returns its folder.
    pub fn unpack(&self, release: &Path) -> PathBuf {
        let name = format!(
            "idempotency-{}-linux-{}",
            env!("CARGO_PKG_VERSION"),
            std::env::consts::ARCH
        );
        let archive = release.join(format!("{name}.tar.gz"));
        run(Command::new("tar")
            .arg("-xzf")
            .arg(archive)
            .current_dir(self.root.path()));
        self.path(&name)
    }

    /// The wheel for this kind of machine in `release`.
    pub fn wheel(release: &Path) -> PathBuf {
        let (version, machine) = (env!("CARGO_PKG_VERSION"), std::env::consts::ARCH);
        release.join(format!(
            "envoy_idempotency-{version}-py3-none-manylinux_2_31_{machine}.whl"
        ))
    }

    /// `program run`, in front of `upstream`.
    pub fn run(&self, program: impl AsRef<OsStr>, upstream: SocketAddr) -> Command {
        let mut command = Command::new(program);
        command
            .current_dir(self.path("empty"))
            .env_clear()
            .env("HOME", self.path("home"))
            // Otherwise the testkit gives each start a new state folder.
            .env(STATE_HOME, "")
            .env("PATH", self.path("bin"))
            .env(
                // The password and the token are there to show that no message repeats them.
                "PIP_INDEX_URL",
                format!("http://ann:secret@{}/token/simple", self.index.addr()),
            )
            .args([
                "run",
                "--upstream",
                &format!("http://{upstream}"),
                "--scope",
                "authorization",
            ])
            .args([
                "--listen",
                &self.listen.addr().to_string(),
                "--admin",
                &self.admin.addr().to_string(),
            ]);
        command
    }

    /// Asserts that the service behind `program run` executes a request once, although it is retried
    /// before and after a restart.
    pub async fn assert_protects(&self, program: impl AsRef<OsStr>, envoy_path: Option<PathBuf>) {
        let service = FakeService::start().await;
        let start = async || {
            let mut command = self.run(&program, service.addr());
            command.envs(envoy_path.as_ref().map(|path| ("ENVOY_PATH", path)));
            Running::spawn(command).await
        };
        let (key, request) = new_payment("/payments");
        let request = request.header("authorization", "Bearer ann");
        let send = async || {
            send_once(self.listen.addr(), Protocol::Http1, &request)
                .await
                .unwrap()
        };

        let running = start().await;
        let (first, retry) = (send().await, send().await);
        self.assert_stops_cleanly(running).await;

        let running = start().await;
        let after_restart = send().await;
        self.assert_stops_cleanly(running).await;

        assert_eq!(service.executions_of(&key), 1);
        assert!(
            first.ran() && retry.replays(&first) && after_restart.replays(&first),
            "{first:?}, then {retry:?}, then {after_restart:?}"
        );
    }

    async fn assert_stops_cleanly(&self, mut running: Running) {
        running.process.terminate();

        assert_eq!(running.exit_code().await, Some(0));
        assert_eq!(
            fs::read_dir(self.path("empty")).unwrap().count(),
            0,
            "files are left in the folder"
        );
    }
}
