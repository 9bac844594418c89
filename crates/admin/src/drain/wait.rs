//! Waits until the closed listeners and the filter have finished their work.

#![allow(clippy::disallowed_methods, reason = "a drain waits in real time")]

use std::thread::sleep;
use std::time::{Duration, Instant};

use super::work::Work;
use super::{Awaited, Drain, kept_open};
use crate::error::Error;
use crate::stats::Stats;

const POLL_PAUSE: Duration = Duration::from_millis(200);
/// How long nothing must run. The workers close their ports a moment after Envoy has answered, and
/// a request can be between two gauges.
const QUIET_PERIOD: Duration = Duration::from_secs(1);

pub struct Wait<'a> {
    drain: &'a Drain,
    /// Gets what is left, and the time for it, after each poll.
    on_progress: &'a mut dyn FnMut(Awaited<'_>, Duration),
    pub latest: Stats,
    /// As of the first poll after the last request of the closed listeners.
    after_requests: Option<Stats>,
}

enum Waited {
    Done(Work),
    TimedOut(Work),
}

impl<'a> Wait<'a> {
    pub fn new(drain: &'a Drain, on_progress: &'a mut dyn FnMut(Awaited<'_>, Duration)) -> Self {
        Self {
            drain,
            on_progress,
            latest: drain.first_stats.clone(),
            after_requests: None,
        }
    }

    /// Returns what is left, which is idle.
    pub fn finish(&mut self) -> Result<Work, Error> {
        let envoy = &self.drain.envoy;
        let mut waited = self.wait_until(|work| work.connections == 0 && !work.is_running())?;

        // Envoy closes a connection only after a response, so an idle one can outlast any limit.
        // And its last request may have begun just now.
        if matches!(waited, Waited::TimedOut(_)) && envoy.closes_connections_at_once() {
            waited = self.wait_until(|work| !work.is_running())?;
        }

        envoy.check_same_process()?;
        match waited {
            Waited::Done(work) => Ok(work),
            Waited::TimedOut(work) => {
                let mut lines = vec![format!(
                    "the drain has timed out, and Envoy still has {work}. Envoy keeps running, but its \
                     INBOUND listeners accept no new connections\n  -> {}",
                    self.advice(&work)
                )];
                lines.extend(self.drain.plan.describe_shared_prefixes());
                Err(Error::unfinished(lines.join("\n")))
            }
        }
    }

    /// The labels of the listeners of `--keep-open` that still take requests.
    pub fn busy_listeners(&self) -> Vec<String> {
        match &self.after_requests {
            Some(since) => kept_open::busy_listeners(&self.drain.plan, since, &self.latest),
            None => Vec::new(),
        }
    }

    fn advice(&self, work: &Work) -> &'static str {
        if work.has_unstored_results() || self.busy_listeners().is_empty() {
            work.advice()
        } else {
            "stop the clients that use the listeners of --keep-open, and drain again"
        }
    }

    /// Polls until `is_done` has held for the quiet period, in which no request may have begun.
    fn wait_until(&mut self, is_done: fn(&Work) -> bool) -> Result<Waited, Error> {
        let start = Instant::now();
        let mut quiet_since = start;
        let mut previous = self.read_work()?;

        loop {
            sleep(POLL_PAUSE);
            let work = self.read_work()?;
            let is_quiet = is_done(&work) && work.arrivals <= previous.arrivals;
            previous = work;

            if is_quiet {
                if let Some(left) = self.drain.awaited_old_process() {
                    (self.on_progress)(Awaited::OldProcess, left);
                } else if quiet_since.elapsed() >= QUIET_PERIOD {
                    return Ok(Waited::Done(work));
                }
                continue;
            }

            quiet_since = Instant::now();
            let Some(left) = self.drain.timeout.checked_sub(start.elapsed()) else {
                return Ok(Waited::TimedOut(work));
            };
            (self.on_progress)(Awaited::Work(&work), left);
        }
    }

    fn read_work(&mut self) -> Result<Work, Error> {
        self.latest = self.drain.envoy.stats()?;
        let work = Work::read(&self.latest, &self.drain.plan)
            .map_err(|missing| Error::unfinished(self.drain.dump.explain(&missing)))?;

        if work.has_requests() {
            self.after_requests = None;
        } else if self.after_requests.is_none() {
            self.after_requests = Some(self.latest.clone());
        }
        Ok(work)
    }
}
