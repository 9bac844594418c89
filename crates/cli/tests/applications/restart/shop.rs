//! A real server with two workers, which a test can stop, kill and reload.
//!
//! It appends the key of each payment to a ledger file, and then answers 201.

use std::fs::{self, Permissions};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use tempfile::TempDir;
use testkit::files::{project, read};
use testkit::provided::installed;
use testkit::{Port, Process, eventually};

const APPS: &str = "crates/cli/tests/applications/apps";

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Server {
    /// With its default workers, which close each connection.
    Gunicorn,
    /// Its connections stay open.
    GunicornWithThreads,
    PhpFpm,
}

pub struct Shop {
    server: Server,
    /// The `PYTHONPATH` with gunicorn.
    packages: String,
    process: Option<Process>,
    port: Port,
    folder: TempDir,
}

impl Shop {
    pub async fn new(server: Server) -> Self {
        let folder = tempfile::tempdir().unwrap();
        // Under root, Apache looks for the script as another user.
        fs::set_permissions(folder.path(), Permissions::from_mode(0o755)).unwrap();
        fs::write(folder.path().join("ledger"), "").unwrap();
        for app in ["wsgi_shop.py", "shop.php"] {
            fs::copy(project(APPS).join(app), folder.path().join(app)).unwrap();
        }

        let mut shop = Self {
            server,
            packages: installed("gunicorn").await,
            process: None,
            port: Port::new(),
            folder,
        };
        shop.start().await;
        shop
    }

    pub fn addr(&self) -> SocketAddr {
        self.port.addr()
    }

    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// The key of each execution, in order.
    pub fn ledger(&self) -> Vec<String> {
        let text = read(self.folder().join("ledger"));
        text.lines().map(str::to_owned).collect()
    }

    pub fn runs_of(&self, key: &str) -> usize {
        self.ledger().iter().filter(|noted| *noted == key).count()
    }

    /// Lets each payment wait after its charge, until [`Self::release`].
    pub fn hold(&self) {
        fs::write(self.folder().join("hold"), "").unwrap();
    }

    pub fn release(&self) {
        fs::remove_file(self.folder().join("hold")).unwrap();
    }

    /// Lets a payment to `/payments/nested` make a second one through this front, and pass its
    /// answer on.
    pub fn call_back_through(&self, front: SocketAddr) {
        fs::write(self.folder().join("front"), front.to_string()).unwrap();
    }

    /// Starts it, and waits until it listens.
    pub async fn start(&mut self) {
        self.spawn();

        let addr = self.addr();
        eventually("the service listens", async || {
            TcpStream::connect(addr).is_ok()
        })
        .await;
    }

    /// Starts it, and returns at once, as systemd does.
    pub fn spawn(&mut self) {
        let command = match self.server {
            Server::Gunicorn => self.gunicorn(&[]),
            Server::GunicornWithThreads => self.gunicorn(&["--threads=2"]),
            Server::PhpFpm => self.php_fpm(),
        };

        assert!(self.process.is_none(), "the service runs already");
        self.process = Some(Process::start(command, self.folder().join("log")));
    }

    /// Stops it gracefully.
    pub async fn stop(&mut self) {
        let mut process = self.process.take().unwrap();
        process.terminate();
        process.exit_code().await;
    }

    /// Lets each later start take two seconds more.
    pub fn slow_down_starts(&self) {
        fs::write(self.folder().join("slow"), "").unwrap();
    }

    /// Starts a broken release again and again, for at least this long. Returns how often it
    /// crashed.
    pub async fn crash_in_a_loop(&mut self, duration: Duration) -> usize {
        let marker = self.folder().join("broken");
        fs::write(&marker, "").unwrap();

        let end = Instant::now() + duration;
        let mut crashes = 0;
        while Instant::now() < end {
            self.spawn();
            self.await_crash().await;
            crashes += 1;
        }

        fs::remove_file(marker).unwrap();
        crashes
    }

    /// Starts a broken release, which listens until `is_due` holds, and then crashes.
    pub async fn crash_when(&mut self, is_due: impl AsyncFnMut() -> bool) {
        let marker = self.folder().join("broken");
        fs::write(&marker, "").unwrap();
        self.hold();
        self.spawn();

        eventually("the crash is due", is_due).await;
        self.release();
        self.await_crash().await;

        fs::remove_file(marker).unwrap();
    }

    pub fn reload(&self) {
        let reload_signal = match self.server {
            Server::Gunicorn | Server::GunicornWithThreads => libc::SIGHUP,
            Server::PhpFpm => libc::SIGUSR2,
        };
        self.process().signal(reload_signal);
    }

    /// Kills the server with its workers.
    pub fn kill(&mut self) {
        self.process().signal_group(libc::SIGKILL);
        self.process = None;
    }

    /// The server replaces them at once, so a proxy that sends the request again finds a worker.
    pub fn kill_workers(&self) {
        // Otherwise a worker could take that request just before its own end, and never run it.
        let workers = self.process().signal_children(libc::SIGSTOP);

        for worker in workers {
            // SAFETY: it is a system call without a pointer.
            unsafe { libc::kill(worker.cast_signed(), libc::SIGKILL) };
        }
    }

    pub fn workers(&self) -> Vec<u32> {
        self.process().children()
    }

    async fn await_crash(&mut self) {
        let mut process = self.process.take().unwrap();
        assert_ne!(process.exit_code().await, Some(0));

        // As systemd does, end any worker that is left.
        process.signal_group(libc::SIGKILL);
    }

    fn process(&self) -> &Process {
        self.process.as_ref().unwrap()
    }

    fn gunicorn(&self, options: &[&str]) -> Command {
        let mut command = Command::new("python3");
        command
            .args(["-m", "gunicorn", "wsgi_shop", "--workers=2"])
            .arg(format!("--bind={}", self.addr()))
            .arg("--no-control-socket")
            .args(options)
            .current_dir(self.folder())
            .env("PYTHONPATH", &self.packages);
        command
    }

    fn php_fpm(&self) -> Command {
        let settings = format!(
            "[global]\nerror_log = /dev/stderr\n[shop]\nlisten = {}\npm = static\npm.max_children = 2\n",
            self.addr()
        );
        let file = self.folder().join("php-fpm.conf");
        fs::write(&file, settings).unwrap();

        let mut command = Command::new(php_fpm_program());
        command
            .args(["--nodaemonize", "--allow-to-run-as-root", "--no-php-ini"])
            .arg("--fpm-config")
            .arg(file);
        command
    }
}

impl Drop for Shop {
    fn drop(&mut self) {
        if self.process.is_some() {
            self.kill();
        }
    }
}

/// Debian adds the version of PHP to its name.
fn php_fpm_program() -> PathBuf {
    for entry in fs::read_dir("/usr/sbin").unwrap() {
        let entry = entry.unwrap();
        if entry.file_name().to_string_lossy().starts_with("php-fpm") {
            return entry.path();
        }
    }
    PathBuf::from("php-fpm")
}
