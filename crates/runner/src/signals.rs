//! Turns signals into flags.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1};

use crate::error::Error;

#[derive(Default)]
pub struct Signals {
    stop: Arc<AtomicBool>,
    /// Set by the signals that a person sends from a terminal.
    interrupt: Arc<AtomicBool>,
    hangup: Arc<AtomicBool>,
    log_rotation: Arc<AtomicBool>,
}

impl Signals {
    /// Handles the signals that ask for a stop.
    pub fn register() -> Result<Self, Error> {
        let signals = Self::default();
        for signal in stop_signals() {
            set_at(signal, &signals.stop)?;
        }
        Ok(signals)
    }

    /// Handles the signals of a process that stands in for Envoy, which neither `SIGHUP` nor
    /// `SIGUSR1` stops.
    pub(crate) fn for_proxy() -> Result<Self, Error> {
        let signals = Self::default();
        for signal in [SIGINT, SIGQUIT] {
            set_at(signal, &signals.interrupt)?;
        }
        for signal in [SIGINT, SIGQUIT, SIGTERM] {
            set_at(signal, &signals.stop)?;
        }
        set_at(SIGHUP, &signals.hangup)?;
        set_at(SIGUSR1, &signals.log_rotation)?;
        Ok(signals)
    }

    /// From here on, only a new `SIGINT` or `SIGQUIT` counts. Compose sends a `SIGTERM` for each
    /// service that it replaces.
    pub(crate) fn begin_drain(&mut self) {
        self.stop = Arc::clone(&self.interrupt);
        self.take();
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

    /// Whether a signal for a stop has arrived since the last call.
    pub fn take(&self) -> bool {
        self.stop.swap(false, Ordering::SeqCst)
    }

    pub(crate) fn take_hangup(&self) -> bool {
        self.hangup.swap(false, Ordering::SeqCst)
    }

    pub(crate) fn take_log_rotation(&self) -> bool {
        self.log_rotation.swap(false, Ordering::SeqCst)
    }
}

fn set_at(signal: libc::c_int, flag: &Arc<AtomicBool>) -> Result<(), Error> {
    signal_hook::flag::register(signal, Arc::clone(flag))
        .map(drop)
        .map_err(|error| Error::usage(format!("can't handle signals: {error}")))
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
