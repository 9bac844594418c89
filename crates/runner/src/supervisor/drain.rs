//! Stops Envoy without losing a result.

use std::time::Duration;

use super::{Interruption, Supervisor, TICK};
use crate::console::Console;
use crate::error::Error;
use crate::event::Event;

/// Requests at either listener, claims, and results that the store has not accepted.
const WORK_STATS: &str =
    r"^http.(ingress|idempotency_execute).downstream_rq_active$|^wasmcustom.idempotency.(in_flight|outbox)$";

impl Supervisor<'_> {
    /// Lets the running requests finish and be stored, and ends Envoy.
    pub(super) fn stop(mut self) -> Result<(), Error> {
        self.held_log = None;
        let mut console = self.console.take();
        console.iter_mut().for_each(Console::close);
        let mut is_closed = self.admin.close_for_clients().is_some();
        // A program that passes a signal on, such as `make` or `timeout`, makes the first one arrive twice.
        let _ = self.relay(TICK);
        self.signals.take();
        self.reporter.event(Event::Stopping);
        // Two polls in a row, because the workers learn a moment later that they must refuse requests.
        let (mut was_idle, reporter) = (false, self.reporter);
        let drained = self.wait(Some(self.longest), |admin| {
            is_closed = is_closed || admin.close_for_clients().is_some();
            let is_idle = is_closed && admin.stats(WORK_STATS).is_some_and(|stats| stats.sum("") == 0);
            let is_audited = console.iter().all(Console::has_ended) && !reporter.owes_audit_lines();
            (std::mem::replace(&mut was_idle, is_idle) && is_idle && is_audited).then_some(())
        });
        let is_stored = match drained {
            Ok(()) => true,
            Err(Interruption::EnvoyEnded) => return Err(self.ended()),
            // What is left may be requests without a claim, such as downloads.
            Err(_) => self
                .admin
                .stats(WORK_STATS)
                .is_some_and(|stats| stats.sum(".in_flight") + stats.sum(".outbox") == 0),
        };
        self.envoy.terminate();
        let _ = self.wait(Some(Duration::from_secs(5)), |_| None::<()>);
        if !is_stored {
            let message =
                "stopped before all results were stored: those requests may have run, as after a crash";
            return Err(Error::interrupted(message.to_owned()));
        }
        drop(console);
        if self.reporter.owes_audit_lines() {
            return Err(Error::interrupted("stopped before all audit lines were printed".to_owned()));
        }
        self.reporter.event(Event::Stopped);
        Ok(())
    }
}
