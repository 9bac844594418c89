//! Says what a stop waits for, and whether Envoy has left records.

use std::time::{Duration, Instant};

use envoy_admin::Admin;
use envoy_admin::drain::Awaited;

use super::Narrator;
use crate::event::{Event, Work};

/// The statistics of which one is above 0 once a request has got a record.
const RECORD_STATS: &str = r"^wasmcustom\.idempotency\.(executed|in_flight|outbox|retained\..*)$";
/// The least time between two lines that say what a stop waits for.
const REPORT_PAUSE: Duration = Duration::from_secs(1);

impl Narrator<'_> {
    /// A start or a reload may have been interrupted, and held the log back.
    pub fn begin_stop(&mut self) {
        self.held_log = None;
    }

    /// The built-in bootstrap hides no statistic, so they can tell.
    pub fn may_have_records(admin: &Admin) -> bool {
        admin
            .stats(RECORD_STATS)
            .is_none_or(|stats| stats.sum("") > 0)
    }

    /// Says what the stop waits for, if that has changed and the last line is old enough.
    pub fn report_wait(&mut self, awaited: Awaited, limit: Duration) {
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
