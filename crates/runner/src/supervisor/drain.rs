//! Stops Envoy without losing a result.

use std::time::{Duration, Instant};

use super::{Interruption, Supervisor, TICK};
use crate::admin::Stats;
use crate::console::Console;
use crate::error::Error;
use crate::event::{Event, Work};
use crate::probes::Probes;

/// Requests at either listener, claims, and results that the store has not accepted.
const WORK_STATS: &str = r"^http.(ingress|idempotency_execute).downstream_rq_active$|^wasmcustom.idempotency.(in_flight|outbox|outbox_releases)$";

/// How long event streams and WebSockets alone hold up a stop. They have no end to wait for, and their clients reconnect.
const STREAM_GRACE: Duration = Duration::from_secs(3);
/// The same for the keys that the store has yet to release. They have no result that could be lost.
const RELEASE_GRACE: Duration = Duration::from_secs(5);
/// The least time between two lines that say what a stop waits for.
const REPORT_PAUSE: Duration = Duration::from_secs(1);

impl Supervisor<'_> {
    /// Lets the running requests finish and be stored, and ends Envoy.
    pub(super) fn stop(mut self) -> Result<(), Error> {
        self.held_log = None;
        self.setup.probes.iter().for_each(Probes::set_stopping);
        let mut console = self.console.take();
        console.iter_mut().for_each(Console::close);
        self.settle.iter().for_each(|settle| settle.settler.close());
        let mut is_closed = self.admin.close_for_clients().is_some();
        // A program that passes a signal on, such as `make` or `timeout`, makes the first one arrive twice.
        let _ = self.relay(TICK);
        self.signals.take();
        self.reporter.event(Event::Stopping);
        // Two polls in a row, because the workers learn a moment later that they must refuse requests.
        let (mut was_idle, reporter) = (false, self.reporter);
        let (start, mut reported) = (Instant::now(), None::<(Work, Instant)>);
        let drained = self.wait_on(Some(self.longest), |own| {
            is_closed = is_closed || own.admin.close_for_clients().is_some();
            let work = own.work().filter(|_| is_closed);
            let is_idle = work.is_some_and(|work| {
                let streams = if start.elapsed() < STREAM_GRACE {
                    work.streams
                } else {
                    0
                };
                let releases = if start.elapsed() < RELEASE_GRACE {
                    work.releases
                } else {
                    0
                };
                Work {
                    streams,
                    releases,
                    ..work
                } == Work::default()
            });
            if let Some(work) = work.filter(|_| !is_idle)
                && reported.is_none_or(|(last, at)| last != work && at.elapsed() >= REPORT_PAUSE)
            {
                reported = Some((work, Instant::now()));
                let limit = match work {
                    _ if (Work {
                        streams: 0,
                        releases: 0,
                        ..work
                    }) != Work::default() =>
                    {
                        own.longest
                    }
                    Work { releases: 0, .. } => STREAM_GRACE,
                    _ => RELEASE_GRACE,
                };
                reporter.event(Event::Waiting {
                    work,
                    limit: limit.saturating_sub(start.elapsed()),
                });
            }
            let is_audited = console.iter().all(Console::has_ended)
                && own.settle.iter().all(|settle| settle.settler.has_ended())
                && !reporter.owes_audit_lines();
            (std::mem::replace(&mut was_idle, is_idle) && is_idle && is_audited).then_some(())
        });
        let left = self.admin.stats(WORK_STATS);
        let is_stored = match drained {
            Ok(()) => true,
            Err(Interruption::EnvoyEnded) => return Err(self.ended()),
            // What is left may be requests without a claim, such as downloads.
            Err(_) => left
                .as_ref()
                .is_some_and(|stats| stats.sum(".in_flight") + unstored(stats) == 0),
        };
        if let Some(keys @ 1..) = left.map(|stats| stats.sum(".outbox_releases")) {
            self.warn(&format!(
                "the store did not release the keys of {keys} requests that were refused or left no result. Those that it had \
                 claimed count as abandoned after lock_ttl"
            ));
        }
        self.envoy.terminate();
        let _ = self.wait(Some(Duration::from_secs(5)), |_| None::<()>);
        if !is_stored {
            let message = "stopped before all results were stored: those requests may have run, as after a crash";
            return Err(Error::interrupted(message.to_owned()));
        }
        drop((console, self.settle.take()));
        if self.reporter.owes_audit_lines() {
            return Err(Error::interrupted(
                "stopped before all audit lines were printed".to_owned(),
            ));
        }
        self.reporter.event(Event::Stopped);
        Ok(())
    }

    fn work(&self) -> Option<Work> {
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

fn unstored(stats: &Stats) -> u64 {
    stats
        .sum(".outbox")
        .saturating_sub(stats.sum(".outbox_releases"))
}
