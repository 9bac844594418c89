//! Waits, and meanwhile does what is due: it passes signals and warnings on, and notices Envoy's end.

use std::time::{Duration, Instant};

use idempotency_protect::control::Outcome;
use rustix::process::Signal;

use super::patience::{Patience, Verdict};
use super::{Interruption, Phase, Supervisor};
use crate::Error;
use crate::event::Event;
use crate::process::{Activity, reap_orphans};
use crate::store::{Keeper, Warnings};

/// The time between two polls of the signals, a file or Envoy's statistics.
const TICK: Duration = Duration::from_millis(100);
/// The time between two looks at whether Envoy is at work. Each reads all of `/proc`.
const ACTIVITY_PAUSE: Duration = Duration::from_secs(1);
/// A first note also searches the store for other prefixes.
const KEEPER_PATIENCE: Duration = Duration::from_secs(6);

impl Supervisor<'_> {
    /// Waits for one tick, and does what is due.
    pub(super) fn tick(&mut self) -> Result<(), Interruption> {
        self.pause(TICK);
        if let Some(status) = self.envoy.status() {
            return Err(Interruption::Failed(match &mut self.narrator {
                Some(narrator) => narrator.describe_end(status),
                None => Error::interrupted(format!(
                    "Envoy has ended by itself ({status}). Its own log says why"
                )),
            }));
        }

        match (&self.control, self.phase) {
            (Some(control), Phase::Starting) => control.refuse(&Outcome::Starting),
            (Some(control), Phase::Stopping) => control.refuse(&Outcome::Stopping),
            (None, _) | (_, Phase::Serving) => {}
        }
        // A narration begins with the address.
        if self.phase != Phase::Starting || self.narrator.is_none() {
            self.pass_on_warnings();
        }

        // A starting Envoy would ignore it, although it may have opened its logs.
        if self.phase != Phase::Starting && self.signals.take_log_rotation() {
            self.envoy.signal(Signal::USR1);
        }
        reap_orphans(self.envoy.process.id());

        if self.signals.take() {
            return Err(Interruption::Signal);
        }
        Ok(())
    }

    /// Lets this time pass. A thread with urgent news may end the pause early.
    pub(super) fn pause(&mut self, duration: Duration) {
        match &mut self.narrator {
            Some(narrator) => narrator.relay_output(duration),
            None => std::thread::park_timeout(duration),
        }
    }

    /// Reports what the parts beside Envoy have found.
    pub(super) fn pass_on_warnings(&mut self) {
        for Warnings { each, grouped } in self.keeper.iter().flat_map(Keeper::take_warnings) {
            self.reporter.event(Event::Warnings {
                each: &each,
                grouped: &grouped,
            });
        }
        if let Some(service) = &mut self.store_service {
            service.report(self.reporter);
        }
        for warning in self.operators.take_warnings() {
            self.warn(&warning);
        }
    }

    /// Calls `probe` once a tick until it has a result, or Envoy hangs.
    pub(super) fn wait_for_envoy<T>(
        &mut self,
        mut probe: impl FnMut(&Self) -> Option<T>,
    ) -> Result<T, Interruption> {
        let start = Instant::now();
        let mut patience = Patience::default();

        loop {
            if let Some(result) = self.wait(ACTIVITY_PAUSE, &mut probe)? {
                return Ok(result);
            }

            let waited = start.elapsed();
            let activity = Activity::for_process_family(self.envoy.process.id());
            match patience.observe(waited, activity) {
                Verdict::Wait => {}
                Verdict::Report => self.reporter.event(Event::WaitingForEnvoy { waited }),
                Verdict::GiveUp(hang) => return Err(Interruption::EnvoyHangs(hang)),
            }
        }
    }

    /// Calls `probe` once a tick until it has a result. Returns `None` after `limit`, and a tick
    /// after the last call, so that an Envoy which a probe has woken is idle again.
    pub(super) fn wait<T>(
        &mut self,
        limit: Duration,
        mut probe: impl FnMut(&Self) -> Option<T>,
    ) -> Result<Option<T>, Interruption> {
        let start = Instant::now();

        while start.elapsed() <= limit {
            if let Some(result) = probe(self) {
                return Ok(Some(result));
            }
            self.tick()?;
        }
        Ok(None)
    }

    /// Runs a slow `task` on a thread, and goes on supervising until it has ended.
    pub(super) fn in_background<T: Send + 'static>(
        &mut self,
        task: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Interruption> {
        let thread = std::thread::spawn(task);
        self.wait(Duration::MAX, |_| thread.is_finished().then_some(()))?;

        thread
            .join()
            .map_err(|_| Interruption::Failed(Error::interrupted("a thread of `run` has failed")))
    }

    /// Waits until the store's note has the latest configuration, so that a restart finds it there.
    /// A store that doesn't answer holds nothing up for long.
    pub(super) fn wait_for_keeper(&mut self) -> Result<(), Interruption> {
        let is_idle = |this: &Self| {
            this.keeper
                .as_ref()
                .is_none_or(Keeper::is_idle)
                .then_some(())
        };
        self.wait(KEEPER_PATIENCE, is_idle).map(drop)
    }
}
