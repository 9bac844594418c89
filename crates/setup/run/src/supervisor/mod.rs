//! Supervises Envoy from its start to its stop, for both kinds of `run`.
//!
//! The loop passes signals on, notices Envoy's end, and drains Envoy at a stop. What only one kind
//! does is behind [`Kind`].

#![allow(
    clippy::disallowed_methods,
    reason = "a real process runs in real time"
)]

mod drain;
mod patience;
mod stop;

use std::process::ExitStatus;
use std::time::{Duration, Instant};

use envoy_admin::drain::{Awaited, Report, Start};
use rustix::process::Signal;

pub use self::drain::DrainOptions;
pub use self::patience::Hang;
use self::patience::{Patience, Verdict};
use crate::activity::Activity;
use crate::child::{Child, reap_orphans};
use crate::error::Error;
use crate::probes::Probes;
use crate::signals::Signals;

/// The time between two polls of the signals, a file or Envoy's statistics.
pub const TICK: Duration = Duration::from_millis(100);
/// The time between two looks at whether Envoy is at work. Each reads all of `/proc`.
const ACTIVITY_PAUSE: Duration = Duration::from_secs(1);

/// What is particular to one kind of `run`.
pub trait Kind {
    /// The runtime key by which its Envoy refuses new requests, if it has one.
    const REFUSAL_KEY: Option<&'static str> = None;

    /// `None` if Envoy has no admin interface at a known address.
    fn drain_options(&self) -> Option<DrainOptions>;

    /// Waits until Envoy serves clients, and says so.
    fn start(&mut self, supervisor: &mut Supervisor) -> Result<(), Interruption>;

    /// Called once a tick between the start and the stop. It may wait through the `supervisor`.
    fn apply_changes(&mut self, supervisor: &mut Supervisor) -> Result<(), Interruption>;

    /// Does what is due at each tick, also during a wait. An error ends `run` without a drain.
    fn tick(&mut self, phase: Phase) -> Result<(), Error>;

    /// Lets this time pass. A thread with urgent news ends the pause early.
    fn pause(&mut self, duration: Duration) {
        std::thread::park_timeout(duration);
    }

    fn observe(&mut self, step: Step<'_>);

    /// Whether a stop has nothing to wait for but the drain.
    fn has_finished(&self) -> bool {
        true
    }

    /// The id of a child process for which the kind itself waits.
    fn child(&self) -> Option<u32> {
        None
    }

    /// Builds the error for an Envoy that has ended by itself.
    fn describe_end(&mut self, status: ExitStatus) -> Error;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    Starting,
    Serving,
    Stopping,
}

/// What the supervisor tells the kind.
#[derive(Clone, Copy)]
pub enum Step<'a> {
    /// Envoy is still at work on its start, or on a change, after this time.
    SlowEnvoy(Duration),
    Warning(&'a str),
    Stopping,
    /// What the drain waits for, and for how long at most.
    Waiting(Awaited, Duration),
    Drained(&'a Report),
    /// The stop ends Envoy next. Unless that Envoy refuses requests, a payment may begin meanwhile.
    EndingEnvoy,
}

/// Why a wait ended without its result.
pub enum Interruption {
    Signal,
    EnvoyHangs(Hang),
    /// `run` can't go on.
    Failed(Error),
}

pub struct Supervisor {
    envoy: Child,
    signals: Signals,
    probes: Option<Probes>,
    phase: Phase,
}

impl Supervisor {
    /// Supervises `envoy` until a signal has stopped it, or it can't go on. Either way, it has ended
    /// afterwards.
    pub fn run(
        kind: &mut impl Kind,
        envoy: Child,
        signals: Signals,
        probes: Option<Probes>,
    ) -> Result<(), Error> {
        let mut supervisor = Self {
            envoy,
            signals,
            probes,
            phase: Phase::Starting,
        };

        let result = supervisor.serve(kind).and_then(|()| supervisor.stop(kind));
        supervisor.end_envoy(kind);
        result
    }

    /// Returns at a signal for a stop.
    fn serve(&mut self, kind: &mut impl Kind) -> Result<(), Error> {
        let mut outcome = kind.start(self);

        loop {
            match outcome {
                Err(Interruption::Signal) => return Ok(()),
                Err(Interruption::Failed(error)) => return Err(error),
                // Its workers may still serve payments.
                Err(Interruption::EnvoyHangs(hang)) => {
                    kind.observe(Step::Warning(&format!("Envoy did not answer: {hang}")));
                }
                Ok(()) => {}
            }

            self.phase = Phase::Serving;
            outcome = self.tick(kind).and_then(|()| kind.apply_changes(self));
        }
    }

    /// Waits for one tick, and does what is due.
    pub fn tick(&mut self, kind: &mut impl Kind) -> Result<(), Interruption> {
        kind.pause(TICK);
        if let Some(status) = self.envoy.status() {
            return Err(Interruption::Failed(kind.describe_end(status)));
        }
        kind.tick(self.phase).map_err(Interruption::Failed)?;

        // A starting Envoy would ignore it, although it may have opened its logs.
        if self.phase != Phase::Starting && self.signals.take_log_rotation() {
            self.envoy.signal(Signal::USR1);
        }
        let mut children = vec![self.envoy.process.id()];
        children.extend(kind.child());
        reap_orphans(&children);

        if self.signals.take() {
            return Err(Interruption::Signal);
        }
        Ok(())
    }

    /// Whether `SIGHUP` has arrived since the last call.
    pub fn take_hangup(&self) -> bool {
        self.signals.take_hangup()
    }

    /// Waits until Envoy says that it has started.
    pub fn wait_until_live(&mut self, kind: &mut impl Kind) -> Result<(), Interruption> {
        self.wait_for_envoy(kind, |kind| {
            let admin = kind.drain_options()?.admin;
            (Start::read(&admin) == Start::Done).then_some(())
        })
    }

    /// Calls `probe` once a tick until it has a result, or Envoy hangs.
    pub fn wait_for_envoy<K: Kind, T>(
        &mut self,
        kind: &mut K,
        mut probe: impl FnMut(&K) -> Option<T>,
    ) -> Result<T, Interruption> {
        let start = Instant::now();
        let mut patience = Patience::default();

        loop {
            if let Some(result) = self.wait(kind, ACTIVITY_PAUSE, &mut probe)? {
                return Ok(result);
            }

            let waited = start.elapsed();
            let activity = Activity::for_process_family(self.envoy.process.id());
            match patience.observe(waited, activity) {
                Verdict::Wait => {}
                Verdict::Report => kind.observe(Step::SlowEnvoy(waited)),
                Verdict::GiveUp(hang) => return Err(Interruption::EnvoyHangs(hang)),
            }
        }
    }

    /// Calls `probe` once a tick until it has a result. Returns `None` after `limit`, and a tick
    /// after the last call, so that an Envoy which a probe has woken is idle again.
    pub fn wait<K: Kind, T>(
        &mut self,
        kind: &mut K,
        limit: Duration,
        mut probe: impl FnMut(&K) -> Option<T>,
    ) -> Result<Option<T>, Interruption> {
        let start = Instant::now();

        while start.elapsed() <= limit {
            if let Some(result) = probe(kind) {
                return Ok(Some(result));
            }
            self.tick(kind)?;
        }
        Ok(None)
    }

    /// Runs a slow `task` on a thread, and goes on supervising until it has ended.
    pub fn in_background<T: Send + 'static>(
        &mut self,
        kind: &mut impl Kind,
        task: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Interruption> {
        let thread = std::thread::spawn(task);
        self.wait(kind, Duration::MAX, |_| thread.is_finished().then_some(()))?;

        thread
            .join()
            .map_err(|_| Interruption::Failed(Error::interrupted("a thread of `run` has failed")))
    }
}
