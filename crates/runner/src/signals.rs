//! Turns the signals that ask for a stop into a flag.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};

use crate::error::Error;

pub struct Signals(Arc<AtomicBool>);

impl Signals {
    pub fn register() -> Result<Self, Error> {
        let flag = Arc::new(AtomicBool::new(false));
        for signal in stop_signals() {
            signal_hook::flag::register(signal, Arc::clone(&flag))
                .map_err(|error| Error::usage(format!("can't handle signals: {error}")))?;
        }
        Ok(Self(flag))
    }

    /// Lets the next signal end the process at once, with this exit code.
    pub fn exit_at_next(code: libc::c_int) {
        for signal in stop_signals() {
            let _ = signal_hook::flag::register_conditional_shutdown(
                signal,
                code,
                Arc::new(true.into()),
            );
        }
    }

    /// Whether a signal has arrived since the last call.
    pub fn take(&self) -> bool {
        self.0.swap(false, Ordering::SeqCst)
    }
}

/// Returns the signals that ask for a stop. `SIGHUP` is left out if it is ignored: under `nohup`, a
/// closed terminal must not stop the command.
fn stop_signals() -> impl Iterator<Item = libc::c_int> {
    let hangup = (!is_ignored(SIGHUP)).then_some(SIGHUP);
    [SIGINT, SIGQUIT, SIGTERM].into_iter().chain(hangup)
}

fn is_ignored(signal: libc::c_int) -> bool {
    // SAFETY: all zeros are a valid `sigaction`, and without a new action the call only writes the
    // current one into it.
    unsafe {
        let mut current: libc::sigaction = std::mem::zeroed();
        libc::sigaction(signal, std::ptr::null(), &raw mut current) == 0
            && current.sa_sigaction == libc::SIG_IGN
    }
}
