//! Runs a real Envoy for one test.

mod admin;
mod binary;
mod builder;
pub mod config;
pub mod credentials;
pub mod deployment;
pub mod execution;
mod files;
pub mod link;
mod logs;
pub mod native;
mod reload;
pub mod retrying_shop;
pub mod shipped;
pub mod table;
pub mod unusual;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

pub use self::binary::{binary, binary_version};
pub use self::builder::Builder;
use self::config::repository;
pub use self::config::{BodyWay, FilterSpec, ListenerSpec, Wasm};
use self::reload::ListenerStats;
use crate::port::Port;
use crate::process::{Process, resident_bytes, tail};
use crate::wait::{START_PATIENCE, poll_until};

const MAIN: &str = "main";

/// A running Envoy, killed on drop. A failing test prints the tail of its log.
pub struct Envoy {
    options: Builder,
    reserved: BTreeMap<String, Port>,
    process: Option<Process>,
    admin: SocketAddr,
    pushes: usize,
    death_expected: bool,
    dir: TempDir,
}

impl Envoy {
    /// The main listener's address.
    pub fn addr(&self) -> SocketAddr {
        self.addr_of(MAIN)
    }

    pub fn addr_of(&self, listener: &str) -> SocketAddr {
        self.reserved
            .get(listener)
            .unwrap_or_else(|| panic!("no listener {listener}"))
            .addr()
    }

    pub fn admin_addr(&self) -> SocketAddr {
        self.admin
    }

    /// Envoy's temporary directory: its configuration and logs.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub fn pid(&self) -> u32 {
        self.running().pid()
    }

    pub fn rss_bytes(&self) -> u64 {
        resident_bytes(self.pid())
    }

    /// Kills Envoy without a drain.
    pub fn kill9(&mut self) {
        let death = self.process.as_mut().and_then(Process::kill);
        self.report(death);
    }

    /// Sends SIGSTOP. Connections stay open.
    pub fn pause(&self) {
        self.running().pause();
    }

    /// Sends SIGCONT.
    pub fn resume(&self) {
        self.running().resume();
    }

    fn running(&self) -> &Process {
        self.process.as_ref().expect("a running Envoy")
    }

    /// Restarts Envoy with the same configuration and ports. In-memory state is lost.
    pub async fn restart(&mut self) {
        self.kill9();
        self.boot()
            .await
            .unwrap_or_else(|log| panic!("Envoy did not start again:\n{}", tail(&log)));
    }

    /// Allows Envoy to crash without failing the test.
    pub fn expect_death(&mut self) {
        self.death_expected = true;
    }

    pub fn is_running(&mut self) -> bool {
        self.process
            .as_mut()
            .is_some_and(|process| process.exited().is_none())
    }

    /// Fails the test if Envoy crashed unexpectedly.
    fn report(&self, death: Option<String>) {
        if let Some(death) = death.filter(|_| !self.death_expected) {
            panic!("{death}; the end of its log:\n{}", tail(&self.log_text()));
        }
    }

    fn loads_native_module(&self) -> bool {
        let names_it =
            |bootstrap: &serde_json::Value| bootstrap.to_string().contains("dynamic_module_config");
        self.options.is_native || self.options.shipped.as_ref().is_some_and(names_it)
    }

    async fn boot(&mut self) -> Result<(), String> {
        let admin_file = self.dir.path().join("admin-address");
        // A restart must not read the previous admin address.
        let _ = std::fs::remove_file(&admin_file);

        let mut command = Command::new(self.options.program.clone().unwrap_or_else(binary));
        command
            // The shipped files use paths relative to the repository.
            .current_dir(repository())
            .arg("--config-path")
            .arg(self.configuration())
            .arg("--admin-address-path")
            .arg(&admin_file)
            .args([
                "--disable-hot-restart",
                "--concurrency",
                &self.options.workers.to_string(),
            ])
            .args([
                "--log-level",
                "warning",
                "--component-log-level",
                &self.options.component_log_level,
            ])
            // Otherwise Envoy only warns about a misspelt field in a pushed listener.
            .arg("--reject-unknown-dynamic-fields")
            .args(["--file-flush-interval-msec", "20"])
            .args(["--drain-time-s", &self.options.drain_time_s.to_string()])
            .args(["--drain-strategy", "immediate"])
            .envs(
                self.loads_native_module()
                    .then(|| (native::SEARCH_PATH, native::folder())),
            )
            .envs(self.options.env.iter().cloned());
        if self.options.shipped.is_some() {
            // These files name the module by its path in `dist/`, so it must be built.
            Wasm::Dist.path();
        }
        if let (true, Some(filter)) = (self.options.is_native, &self.options.main.filter) {
            command.envs(&filter.vm_env);
        }

        let mut process = Process::start(command, self.log());
        let expected = match &self.options.shipped {
            Some(bootstrap) => bootstrap["static_resources"]["listeners"]
                .as_array()
                .map_or(0, Vec::len),
            None => 1 + self.options.listeners.len() + self.options.extra_listeners.len(),
        };

        let none = ListenerStats::default();
        let started = poll_until(START_PATIENCE, "Envoy ready", async || {
            if process.exited().is_some() {
                return Some(false);
            }
            self.admin = std::fs::read_to_string(&admin_file)
                .ok()?
                .trim()
                .parse()
                .ok()?;
            if self.try_admin_call("GET", "/ready").await.ok()?.0 != 200 {
                return None;
            }
            let stats = self.try_listener_stats().await.ok()?;
            if self.options.shipped.is_some() {
                return (stats.created >= (expected * self.options.workers) as u64).then_some(true);
            }
            stats
                .settled_after(&none, expected * self.options.workers)
                .map(|refused| !refused)
        })
        .await;

        if !started {
            process.kill();
            return Err(self.log_text());
        }
        self.process = Some(process);
        Ok(())
    }
}

impl Drop for Envoy {
    fn drop(&mut self) {
        // If the test is failing, `Process` prints the log.
        if !std::thread::panicking() {
            let death = self.process.take().and_then(|mut process| process.kill());
            self.report(death);
        }
    }
}
