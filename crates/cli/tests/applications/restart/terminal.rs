//! A shell in which deploy/restart/restart-service.sh is installed as `restart-service`.
//!
//! Its `systemctl` is a stub that only records the command, such as `restart`. The test then
//! applies that command to a [`Shop`].

use std::fs::{self};
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::{Command, ExitStatus};

use tempfile::TempDir;
use testkit::files::project;
use testkit::process::heed_hangups;
use testkit::{PATIENCE, Process, eventually, poll_until};

use crate::restart::page::SCRIPT;
use crate::restart::shop::Shop;

/// Leaves its verb in a file, and returns when the test has carried it out.
const SYSTEMCTL: &str = r#"#!/bin/sh
printf %s "$1" > order.new && mv order.new order
while [ -e order ]; do sleep 0.02; done
"#;

pub struct Terminal {
    shell: Process,
    /// The verbs that `systemctl` was called with.
    pub systemctl_calls: Vec<String>,
    folder: TempDir,
}

impl Terminal {
    /// Begins to run these lines. A single command replaces the shell.
    pub fn open(lines: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        testkit::files::write_program(&folder.path().join("systemctl"), SYSTEMCTL);
        symlink(project(SCRIPT), folder.path().join("restart-service")).unwrap();

        let path = format!(
            "{}:{}",
            folder.path().display(),
            std::env::var("PATH").unwrap()
        );
        // A test that runs in the background inherits that Ctrl-C is ignored.
        let mut shell = Command::new("env");
        shell
            .args(["--default-signal=INT,QUIT", "bash", "-e", "-c", lines])
            .current_dir(folder.path())
            .env("PATH", path)
            .env("TMPDIR", folder.path())
            .env("no_proxy", "127.0.0.1");
        heed_hangups(&mut shell);

        Self {
            shell: Process::start(shell, folder.path().join("screen")),
            systemctl_calls: Vec::new(),
            folder,
        }
    }

    /// Runs these lines, which must succeed.
    pub async fn run(lines: &str, shop: &mut Shop) -> Self {
        let mut terminal = Self::open(lines);
        let status = terminal.finish(shop).await;

        assert!(status.success(), "{status}: {}", terminal.screen());
        terminal
    }

    /// Carries out the calls of `systemctl` until the lines have ended.
    pub async fn finish(&mut self, shop: &mut Shop) -> ExitStatus {
        poll_until(PATIENCE, "the command ends", async || {
            self.obey(shop).await;
            self.shell.exited()
        })
        .await
    }

    /// Whether `systemctl` was called, and still waits.
    pub fn is_systemctl_waiting(&self) -> bool {
        self.call_file().exists()
    }

    pub fn screen(&self) -> String {
        self.shell.output()
    }

    pub async fn wait_for_text(&self, text: &str) {
        eventually(text, async || self.screen().contains(text)).await;
    }

    pub fn signal_shell(&self, number: libc::c_int) {
        self.shell.signal(number);
    }

    /// Signals the shell and its children, as a key of the terminal does.
    pub fn signal_all(&self, number: libc::c_int) {
        self.shell.signal_group(number);
    }

    /// Waits for the shell's end, and leaves a call of `systemctl` unanswered.
    pub async fn exit_code(&mut self) -> Option<i32> {
        self.shell.exit_code().await
    }

    /// Carries out the waiting call of `systemctl`, if there is one, and lets `systemctl` return.
    async fn obey(&mut self, shop: &mut Shop) {
        let Ok(verb) = fs::read_to_string(self.call_file()) else {
            return;
        };

        match verb.as_str() {
            "stop" => shop.stop().await,
            "start" => shop.spawn(),
            "reload" => shop.reload(),
            "restart" => {
                shop.stop().await;
                shop.spawn();
            }
            other => panic!("systemctl {other}"),
        }

        self.finish_systemctl_call();
    }

    /// Lets the waiting `systemctl` return.
    pub fn finish_systemctl_call(&mut self) {
        self.systemctl_calls
            .push(fs::read_to_string(self.call_file()).unwrap());
        fs::remove_file(self.call_file()).unwrap();
    }

    fn call_file(&self) -> PathBuf {
        self.folder.path().join("order")
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        self.signal_all(libc::SIGKILL);
    }
}
