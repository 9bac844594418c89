//! Says what a stop waits for, and ends the console and the settler.

use std::time::{Duration, Instant};

use envoy_admin::drain::Awaited;

use super::{Flags, LAST_LINES};
use crate::error::Error;
use crate::event::{Event, Work};

/// The least time between two lines that say what a stop waits for.
const REPORT_PAUSE: Duration = Duration::from_secs(1);

impl Flags<'_> {
    /// Reports Envoy's last lines, and how `run` has `ended`.
    pub fn finish(mut self, ended: Result<(), Error>) -> Result<(), Error> {
        self.relay_output(LAST_LINES);
        ended?;

        // Each drop joins a thread, which may still write an audit line.
        self.console = None;
        self.settle = None;
        if self.reporter.owes_audit_lines() {
            return Err(Error::interrupted(
                "stopped before all audit lines were printed",
            ));
        }

        self.reporter.event(Event::Stopped);
        Ok(())
    }

    pub(super) fn begin_stop(&mut self) {
        // A start or a reload may have been interrupted. Report Envoy's log at once from here on.
        self.held_log = None;
        if let Some(console) = &mut self.console {
            console.close();
        }
        if let Some(settle) = &self.settle {
            settle.settler.close();
        }
        self.reporter.event(Event::Stopping);
    }

    /// Says what the stop waits for, if that has changed and the last line is old enough.
    pub(super) fn report_wait(&mut self, awaited: Awaited, limit: Duration) {
        let Awaited::Work(seen) = awaited else {
            return;
        };
        let open = seen.requests.saturating_add(seen.upgraded);
        let streams = open.min(self.streams.len() as u64);
        let work = Work {
            executions: seen.executions,
            unstored: seen.unstored(),
            releases: seen.releases,
            requests: open - streams,
            streams,
        };

        let is_news = self
            .reported_work
            .is_none_or(|(last, at)| last != work && at.elapsed() >= REPORT_PAUSE);
        if is_news && work != Work::default() {
            self.reported_work = Some((work, Instant::now()));
            self.reporter.event(Event::Waiting { work, limit });
        }
    }
}
