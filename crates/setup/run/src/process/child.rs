//! A child process that never outlives the command.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::{self, Command, ExitStatus};

use rustix::process::{Pid, Signal};

/// It is killed on drop.
pub struct Child {
    pub process: process::Child,
}

impl Child {
    /// Call it on the main thread: the kernel kills the child when the calling thread ends.
    pub fn spawn(command: &mut Command) -> io::Result<Self> {
        // The terminal sends Ctrl-C to a whole group, and the child would drop its requests at
        // once.
        command.process_group(0);
        end_with_parent(command);

        Ok(Self {
            process: command.spawn()?,
        })
    }

    /// How it has ended, if it has.
    pub fn status(&mut self) -> Option<ExitStatus> {
        self.process.try_wait().ok().flatten()
    }

    /// Signals the group, in case the program is a script that starts another.
    pub fn signal(&mut self, signal: Signal) {
        // The id of a process that was waited for may already be that of another.
        if self.status().is_none() {
            let _ = rustix::process::kill_process_group(Pid::from_child(&self.process), signal);
        }
    }

    /// Ends it, unless it has ended, and returns how it ended.
    pub fn kill(&mut self) -> io::Result<ExitStatus> {
        self.signal(Signal::KILL);
        self.process.wait()
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        let _ = self.kill();
    }
}

/// Waits for the ended orphans that a container's first process inherits, such as those of a health
/// check. Otherwise they would stay as zombies. A [`Child`] waits for `envoy`.
#[cfg(target_os = "linux")]
pub fn reap_orphans(envoy: u32) {
    if process::id() != 1 {
        return;
    }

    let children = std::fs::read_to_string("/proc/1/task/1/children").unwrap_or_default();
    for id in children.split_whitespace() {
        if let Ok(id) = id.parse::<u32>()
            && id != envoy
            && let Some(orphan) = Pid::from_raw(id.cast_signed())
        {
            let _ = rustix::process::waitpid(Some(orphan), rustix::process::WaitOptions::NOHANG);
        }
    }
}

#[cfg(not(target_os = "linux"))]
pub fn reap_orphans(_: u32) {}

/// Has the kernel kill the child when this process ends, even by SIGKILL. That misses Envoy if
/// `ENVOY_PATH` is a script without `exec`.
#[cfg(target_os = "linux")]
fn end_with_parent(command: &mut Command) {
    let parent = rustix::process::getpid();
    let arm = move || {
        rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
        // The parent may have ended before that call.
        if rustix::process::getppid() == Some(parent) {
            Ok(())
        } else {
            Err(io::ErrorKind::Interrupted.into())
        }
    };
    // SAFETY: `arm` only makes two system calls, and neither allocates nor takes a lock.
    unsafe { command.pre_exec(arm) };
}

/// Only Linux has a signal for the death of the parent.
#[cfg(not(target_os = "linux"))]
fn end_with_parent(_: &mut Command) {}
