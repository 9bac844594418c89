//! Stops Envoy without losing a result.

use std::time::{Duration, Instant};

use idempotency_admin::Stats;

use super::{Interruption, Supervisor, TICK};
use crate::console::Console;
use crate::error::Error;
use crate::event::{Event, Work};

/// Requests at either listener, claims, and results that the store has not accepted.
const WORK_STATS: &str = r"^http.(ingress|idempotency_execute).downstream_rq_active$|^wasmcustom.idempotency.(in_flight|outbox|outbox_releases)$";

/// How long event streams and WebSockets alone hold up a stop. They have no end to wait for, and
/// their clients reconnect.
const STREAM_GRACE: Duration = Duration::from_secs(3);
/// How long the keys that the store has yet to release hold up a stop. They have no result that
/// could be lost.
const RELEASE_GRACE: Duration = Duration::from_secs(5);
/// The least time between two lines that say what a stop waits for.
const REPORT_PAUSE: Duration = Duration::from_secs(1);

/// What a stop remembers from one poll to the next.
struct Drain {
    start: Instant,
    /// Whether Envoy has closed its port for clients.
    is_closed: bool,
    was_idle: bool,
    /// The work that was reported last, and when.
    reported: Option<(Work, Instant)>,
}

impl Supervisor<'_> {
    /// Lets the running requests finish and be stored, and ends Envoy.
    pub(super) fn stop(mut self) -> Result<(), Error> {
        // A start or a reload may have been interrupted. Report Envoy's log at once from here on.
        self.held_log = None;
        if let Some(probes) = &self.setup.probes {
            probes.set_stopping();
        }
        let mut console = self.console.take();
        if let Some(console) = &mut console {
            console.close();
        }
        if let Some(settle) = &self.settle {
            settle.settler.close();
        }
        let is_closed = self.admin.close_for_clients().is_some();

        // A program that passes a signal on, such as `make` or `timeout`, makes the first one
        // arrive twice.
        let _ = self.relay_output(TICK);
        self.signals.begin_drain();
        self.reporter.event(Event::Stopping);

        let mut drain = Drain {
            start: Instant::now(),
            is_closed,
            was_idle: false,
            reported: None,
        };
        let drained = self.wait(self.max_request_time, |supervisor| {
            let is_drained = drain.poll(supervisor);
            let is_audited = supervisor.is_audited(console.as_ref());
            (is_drained && is_audited).then_some(())
        });

        let left = self.admin.stats(WORK_STATS);
        let is_stored = match drained {
            Ok(Some(())) => true,
            Err(Interruption::EnvoyEnded) => return Err(self.reap_envoy()),
            // What is left may be requests without a claim, such as downloads.
            Ok(None) | Err(_) => left.as_ref().is_some_and(has_stored_all_results),
        };
        if let Some(stats) = &left {
            self.warn_of_unreleased_keys(stats);
        }

        self.record_stop_in_history();
        self.envoy.terminate();
        // Relay Envoy's last lines until it has ended. The probe never has a result.
        let _ = self.wait(Duration::from_secs(5), |_| None::<()>);
        if !is_stored {
            let message = "stopped before all results were stored: those requests may have run, as after a crash";
            return Err(Error::interrupted(message.to_owned()));
        }

        let settle = self.settle.take();
        // Each drop joins a thread, which may still write an audit line.
        drop(console);
        drop(settle);
        if self.reporter.owes_audit_lines() {
            return Err(Error::interrupted(
                "stopped before all audit lines were printed".to_owned(),
            ));
        }

        self.reporter.event(Event::Stopped);
        Ok(())
    }

    /// Warns if the store has yet to release some keys.
    fn warn_of_unreleased_keys(&self, stats: &Stats) {
        let keys = stats.sum(".outbox_releases");
        if keys > 0 {
            self.warn(&format!(
                "the store did not release the keys of {keys} requests that were refused or left no result. Those that it had \
                 claimed count as abandoned after lock_ttl"
            ));
        }
    }

    /// Whether the console and the settler have ended, and all their audit lines are written.
    fn is_audited(&self, console: Option<&Console>) -> bool {
        console.is_none_or(Console::has_ended)
            && self
                .settle
                .as_ref()
                .is_none_or(|settle| settle.settler.has_ended())
            && !self.reporter.owes_audit_lines()
    }

    /// Reads from Envoy's statistics what it still has to do. Returns `None` if it doesn't answer.
    fn read_work(&self) -> Option<Work> {
        let stats = self.admin.stats(WORK_STATS)?;
        let open = stats.sum("ingress.downstream_rq_active");
        let streams = open.min(self.streams.len() as u64);

        Some(Work {
            executions: stats
                .sum(".in_flight")
                .max(stats.sum("idempotency_execute.downstream_rq_active")),
            unstored: unstored(&stats),
            releases: stats.sum(".outbox_releases"),
            requests: open - streams,
            streams,
        })
    }
}

impl Drain {
    /// Asks Envoy what it still has to do, and returns whether it is done.
    fn poll(&mut self, supervisor: &Supervisor<'_>) -> bool {
        if !self.is_closed {
            self.is_closed = supervisor.admin.close_for_clients().is_some();
        }

        let mut is_idle = false;
        if let Some(work) = supervisor.read_work()
            && self.is_closed
        {
            is_idle = self.is_idle(work);
            if !is_idle {
                self.report(work, supervisor);
            }
        }

        // Two polls in a row, because the workers learn a moment later that they must refuse
        // requests.
        let was_idle = std::mem::replace(&mut self.was_idle, is_idle);
        was_idle && is_idle
    }

    /// Whether nothing is left but streams and releases whose grace is over.
    fn is_idle(&self, mut work: Work) -> bool {
        if self.start.elapsed() >= STREAM_GRACE {
            work.streams = 0;
        }
        if self.start.elapsed() >= RELEASE_GRACE {
            work.releases = 0;
        }
        work == Work::default()
    }

    /// Says what the stop waits for, if that has changed and the last line is old enough.
    fn report(&mut self, work: Work, supervisor: &Supervisor<'_>) {
        if let Some((last, at)) = self.reported
            && (last == work || at.elapsed() < REPORT_PAUSE)
        {
            return;
        }
        self.reported = Some((work, Instant::now()));

        let without_grace = Work {
            streams: 0,
            releases: 0,
            ..work
        };
        let limit = if without_grace != Work::default() {
            supervisor.max_request_time
        } else if work.releases == 0 {
            STREAM_GRACE
        } else {
            RELEASE_GRACE
        };
        supervisor.reporter.event(Event::Waiting {
            work,
            limit: limit.saturating_sub(self.start.elapsed()),
        });
    }
}

/// The number of results that the store has not accepted: the filter's queued writes (its outbox),
/// without those that only release a key.
fn unstored(stats: &Stats) -> u64 {
    stats
        .sum(".outbox")
        .saturating_sub(stats.sum(".outbox_releases"))
}

/// Whether no claim is held, and no result waits for the store.
fn has_stored_all_results(stats: &Stats) -> bool {
    stats.sum(".in_flight") + unstored(stats) == 0
}
