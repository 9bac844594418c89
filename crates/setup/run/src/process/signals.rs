//! Turns signals into flags.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};

use signal_hook::consts::{SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2};

use crate::Error;

/// The flags of a process that stands in for Envoy.
static OF_PROXY: LazyLock<Signals> = LazyLock::new(Signals::default);
/// While it is set, a signal for a stop ends such a process at once.
static IS_PREPARING: LazyLock<Arc<AtomicBool>> = LazyLock::new(|| Arc::new(true.into()));

/// Signals stay pending until it is dropped.
pub struct HeldSignals(());

#[derive(Clone, Default)]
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

    /// Holds back the signals whose meaning is not known yet. Call it before any thread starts.
    #[must_use]
    pub fn hold() -> HeldSignals {
        change_mask(libc::SIG_BLOCK);
        HeldSignals(())
    }

    /// Handles signals as `run` needs it. Only those for a stop end the process: at once and with 0,
    /// until it has something to clean up. Without a handler, a container's first process would
    /// never get them.
    pub fn stand_in_for_envoy() -> Result<(), Error> {
        for signal in [SIGINT, SIGQUIT] {
            set_at(signal, &OF_PROXY.interrupt)?;
        }
        for signal in [SIGINT, SIGQUIT, SIGTERM] {
            set_at(signal, &OF_PROXY.stop)?;
            signal_hook::flag::register_conditional_shutdown(signal, 0, Arc::clone(&IS_PREPARING))
                .map_err(|error| unhandled(&error))?;
        }
        set_at(SIGHUP, &OF_PROXY.hangup)?;
        set_at(SIGUSR1, &OF_PROXY.log_rotation)?;
        set_at(SIGUSR2, &Arc::default())?;

        // If the parent has left it ignored, the end of Envoy can't be seen.
        // SAFETY: the default action is no code of ours.
        unsafe { libc::signal(SIGCHLD, libc::SIG_DFL) };
        Ok(())
    }

    /// From here on, a signal for a stop only sets its flag. It needs `stand_in_for_envoy`.
    pub(crate) fn for_proxy() -> Self {
        IS_PREPARING.store(false, Ordering::SeqCst);
        OF_PROXY.clone()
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

impl Drop for HeldSignals {
    fn drop(&mut self) {
        change_mask(libc::SIG_UNBLOCK);
    }
}

fn set_at(signal: libc::c_int, flag: &Arc<AtomicBool>) -> Result<(), Error> {
    signal_hook::flag::register(signal, Arc::clone(flag))
        .map(drop)
        .map_err(|error| unhandled(&error))
}

fn unhandled(error: &std::io::Error) -> Error {
    Error::usage(format!("can't handle signals: {error}"))
}

fn change_mask(how: libc::c_int) {
    // SAFETY: `sigemptyset` initializes the set, which outlives the calls.
    unsafe {
        let mut set: libc::sigset_t = std::mem::zeroed();
        libc::sigemptyset(&raw mut set);
        for signal in [SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2] {
            libc::sigaddset(&raw mut set, signal);
        }
        libc::pthread_sigmask(how, &raw const set, std::ptr::null_mut());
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
