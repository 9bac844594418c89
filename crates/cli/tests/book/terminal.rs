//! A reader's terminal: a shell whose jobs are killed when it is dropped.

use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use tempfile::NamedTempFile;
use testkit::{PATIENCE, Process, wait_until};

/// The longest time that one block of a page may take.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);

pub struct Terminal {
    shell: Process,
    _log: NamedTempFile,
}

impl Terminal {
    pub fn open(command: Command) -> Self {
        let log = NamedTempFile::new().unwrap();
        Self {
            shell: Process::start(command, log.path()),
            _log: log,
        }
    }

    pub fn wait_until_it_serves(&mut self, port: u16) -> Result<(), String> {
        self.shell
            .wait_ready(|| TcpStream::connect(("127.0.0.1", port)).is_ok())
    }

    pub fn wait_for_exit(&mut self) -> Option<i32> {
        wait_until(COMMAND_TIMEOUT, "the command ends", || self.shell.exited()).code()
    }

    pub fn press_ctrl_c(&mut self) {
        self.shell.signal_group(libc::SIGINT);
        self.wait_for_exit();
    }

    pub fn screen(&self) -> String {
        self.shell.output()
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        self.shell.signal_group(libc::SIGKILL);
        wait_until(PATIENCE, "the shell ends", || self.shell.exited());
    }
}
