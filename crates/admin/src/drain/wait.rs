//! Waits until the closed listeners and the filter have finished their work.

#![allow(clippy::disallowed_methods, reason = "a drain waits in real time")]

use std::thread::sleep;
use std::time::{Duration, Instant};

use super::envoy::Envoy;
use super::plan::Plan;
use super::work::Work;
use crate::error::Error;

const POLL_PAUSE: Duration = Duration::from_millis(200);
/// How long nothing must run. The workers close their ports a moment after Envoy has answered, and
/// a request can be between two gauges.
const QUIET_PERIOD: Duration = Duration::from_secs(1);

pub struct Wait<'a> {
    pub envoy: &'a Envoy,
    pub plan: &'a Plan,
    pub timeout: Duration,
    /// Gets what is left, and the time for it, after each poll.
    pub on_progress: &'a mut dyn FnMut(&Work, Duration),
}

enum Waited {
    Done(Work),
    TimedOut(Work),
}

impl Wait<'_> {
    pub fn finish(&mut self) -> Result<u64, Error> {
        let mut waited = self.wait_until(|work| work.connections == 0 && !work.is_running())?;

        // Envoy closes a connection only after a response, so an idle one can outlast any limit.
        // And its last request may have begun just now.
        if matches!(waited, Waited::TimedOut(_)) && self.envoy.closes_connections_at_once {
            waited = self.wait_until(|work| !work.is_running())?;
        }

        match waited {
            Waited::Done(work) => Ok(work.connections),
            Waited::TimedOut(work) => Err(Error::unfinished(format!(
                "the time is over, and Envoy still has {work}. It runs on, closed to new connections\n  -> {}",
                work.advice()
            ))),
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
                if quiet_since.elapsed() >= QUIET_PERIOD {
                    return Ok(Waited::Done(work));
                }
                continue;
            }

            quiet_since = Instant::now();
            let Some(left) = self.timeout.checked_sub(start.elapsed()) else {
                return Ok(Waited::TimedOut(work));
            };
            (self.on_progress)(&work, left);
        }
    }

    fn read_work(&self) -> Result<Work, Error> {
        Work::read(&self.envoy.stats()?, self.plan).map_err(Error::unfinished)
    }
}
