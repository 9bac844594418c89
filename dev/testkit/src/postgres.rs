//! A real PostgreSQL, with a blocking interface.

use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use crate::port::Port;
use crate::process::{self, Process};
use crate::wait::{PATIENCE, wait_until};

/// PostgreSQL refuses to run as root.
const NOBODY: u32 = 65534;

/// A server that trusts the user `postgres`, and flushes its commits. It is killed on drop.
pub struct Postgres {
    process: Process,
    port: Port,
    settings: Vec<String>,
    directory: TempDir,
}

impl Postgres {
    pub fn start() -> Postgres {
        Postgres::start_with(&[])
    }

    /// Each setting is `NAME=VALUE`.
    pub fn start_with(settings: &[&str]) -> Postgres {
        let directory = own_directory();
        let mut initdb = program("initdb", directory.path());
        process::run(initdb.args([
            "--no-sync",
            "--no-locale",
            "--auth=trust",
            "--username=postgres",
            "data",
        ]));
        Postgres::serve(directory, settings)
    }

    fn serve(directory: TempDir, settings: &[&str]) -> Postgres {
        let (port, settings) = (Port::new(), settings.iter().map(|&it| it.to_owned()).collect::<Vec<_>>());
        Postgres { process: serve(directory.path(), port.addr(), &settings), port, settings, directory }
    }

    pub fn addr(&self) -> SocketAddr {
        self.port.addr()
    }

    pub fn url(&self) -> String {
        self.url_of("postgres")
    }

    pub fn url_of(&self, database: &str) -> String {
        format!("postgres://postgres@{}/{database}", self.addr())
    }

    /// Returns the URL of a new database.
    pub fn create_database(&self, name: &str) -> String {
        self.sql(&format!("CREATE DATABASE {name}"));
        self.url_of(name)
    }

    /// Returns the rows of the last statement, with `|` between the columns. Panics on an error.
    pub fn sql(&self, statements: &str) -> String {
        sql(&self.url(), statements)
    }

    /// The postmaster and its children.
    pub fn pids(&self) -> Vec<u32> {
        let own = self.process.pid();
        let children =
            std::fs::read_to_string(format!("/proc/{own}/task/{own}/children")).unwrap_or_default();
        std::iter::once(own)
            .chain(children.split_whitespace().map(|pid| pid.parse().expect("a pid")))
            .collect()
    }

    /// Sends SIGKILL to all of its processes.
    pub fn kill(&mut self) {
        if self.process.exited().is_some() {
            return;
        }
        // A stopped postmaster neither starts a child nor reaps one, so the ids stay valid.
        self.process.pause();
        let children = self.pids().split_off(1);
        for child in &children {
            // SAFETY: it is a system call without a pointer.
            unsafe { libc::kill(child.cast_signed(), libc::SIGKILL) };
        }
        let has_ended = |pid: &u32| {
            std::fs::read_to_string(format!("/proc/{pid}/stat")).map_or(true, |stat| stat.contains(") Z "))
        };
        wait_until(PATIENCE, "the end of PostgreSQL", || children.iter().all(has_ended).then_some(()));
        self.process.kill();
    }

    /// Kills it, and starts it again at the same address.
    pub fn restart(&mut self) {
        self.kill();
        self.process = serve(self.directory.path(), self.addr(), &self.settings);
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        self.kill();
    }
}

/// The same as [`Postgres::sql`] for any database.
pub fn sql(url: &str, statements: &str) -> String {
    let mut psql = program("psql", "/".as_ref());
    psql.args(["--no-psqlrc", "--quiet", "--no-align", "--tuples-only", "--set=ON_ERROR_STOP=1"]);
    process::run(psql.args([url, "--command", statements])).trim_end().to_owned()
}

fn serve(directory: &Path, addr: SocketAddr, settings: &[String]) -> Process {
    let port = addr.port().to_string();
    let mut command = program("postgres", directory);
    command.args(["-D", "data", "-h", "127.0.0.1", "-p", &port, "-k", ""]);
    // A kill would leave other kinds of shared memory behind.
    command.args(["-c", "dynamic_shared_memory_type=mmap"]);
    command.args(settings.iter().flat_map(|setting| ["-c", setting]));
    let mut process = Process::start(command, directory.join("log"));
    let mut probe = program("pg_isready", directory);
    probe.args(["--quiet", "--host=127.0.0.1", "--username=postgres", "--port", &port]);
    process
        .wait_ready(|| probe.status().is_ok_and(|status| status.success()))
        .unwrap_or_else(|why| panic!("{why}"));
    process
}

fn own_directory() -> TempDir {
    let directory = tempfile::tempdir().expect("a temporary directory");
    if is_root() {
        std::os::unix::fs::chown(directory.path(), Some(NOBODY), Some(NOBODY))
            .expect("a folder for PostgreSQL");
    }
    directory
}

/// A program of the newest PostgreSQL that Debian has installed, or else of `PATH`.
fn program(name: &str, directory: &Path) -> Command {
    let versions = std::fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let newest =
        versions.map(|version| version.path().join("bin")).filter(|bin| bin.join("postgres").exists()).max();
    let mut command = Command::new(newest.map_or_else(|| PathBuf::from(name), |bin| bin.join(name)));
    command.current_dir(directory);
    if is_root() {
        command.uid(NOBODY).gid(NOBODY);
    }
    command
}

fn is_root() -> bool {
    std::fs::metadata("/proc/self").is_ok_and(|own| own.uid() == 0)
}
