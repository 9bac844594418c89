//! Waits until the closed listeners and the filter have finished their work.

#![allow(clippy::disallowed_methods, reason = "a drain waits in real time")]

use std::thread::sleep;
use std::time::{Duration, Instant};

use super::pause::Pause;
use super::work::Work;
use super::{Awaited, Drain, Stop, kept_open};
use crate::error::Error;
use crate::stats::Stats;

const POLL_PAUSE: Duration = Duration::from_millis(200);
/// How long nothing must run. The workers close their ports a moment after Envoy has answered, and
/// a request can be between two gauges.
const QUIET_PERIOD: Duration = Duration::from_secs(1);

/// How long clients get to close their idle connections, if Envoy is stopped right afterwards.
const IDLE_WAIT: Duration = Duration::from_secs(3);
/// How long other work holds up a stop by a signal once no payment runs. A stream may never end,
/// and the port is closed meanwhile.
pub const GRACE: Duration = Duration::from_secs(5);

pub struct Wait<'a> {
    drain: &'a Drain,
    /// Gets what is left, and the time for it, after each poll.
    on_progress: &'a mut dyn FnMut(Awaited, Duration),
    pub latest: Stats,
    /// As of the first poll after the last request of the closed listeners.
    after_requests: Option<Stats>,
    /// The latest poll that has shown a payment or a new request, which may become one.
    grace_start: Instant,
    arrivals: u64,
}

enum Waited {
    Done(Work),
    TimedOut(Work),
}

impl<'a> Wait<'a> {
    pub fn new(drain: &'a Drain, on_progress: &'a mut dyn FnMut(Awaited, Duration)) -> Self {
        Self {
            drain,
            on_progress,
            latest: drain.first_stats.clone(),
            after_requests: None,
            grace_start: Instant::now(),
            arrivals: 0,
        }
    }

    /// Returns what is left, which is idle or has had its grace.
    pub fn finish(&mut self) -> Result<Work, Error> {
        let closes_at_once = self.drain.envoy.closes_connections_at_once();
        let waited = match self.drain.stop {
            Stop::ByAdmin if closes_at_once => self.wait_for_stop(2 * self.drain.timeout)?,
            Stop::BySignal { .. } if closes_at_once => self.wait_for_stop(self.drain.timeout)?,
            Stop::No | Stop::ByAdmin | Stop::BySignal { .. } => self.wait_for_connections()?,
        };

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

    fn wait_for_connections(&mut self) -> Result<Waited, Error> {
        let Drain { envoy, timeout, .. } = self.drain;
        let mut waited = self.wait_until(is_closed, *timeout, *timeout)?;

        // Envoy closes a connection only after a response, so an idle one can outlast any limit.
        // And its last request may have begun just now.
        if matches!(waited, Waited::TimedOut(_)) && envoy.closes_connections_at_once() {
            waited = self.wait_until(|work| !work.is_running(), *timeout, *timeout)?;
        }

        envoy.check_same_process()?;
        Ok(waited)
    }

    /// Gives idle connections only a few seconds. A payment can still begin on one of them, so this
    /// returns directly after a poll that shows no work, with payments paused if Envoy allows that.
    fn wait_for_stop(&mut self, timeout: Duration) -> Result<Waited, Error> {
        let deadline = Instant::now() + timeout;
        let envoy = &self.drain.envoy;
        let pause_keys = self.drain.dump.pause_keys();

        if self.drain.refuses_requests {
            // The workers learn a moment later that they must refuse.
            sleep(POLL_PAUSE);
        } else {
            let waited = self.wait_until(is_closed, IDLE_WAIT.min(timeout), timeout)?;
            envoy.check_same_process()?;
            if matches!(waited, Waited::Done(_)) {
                return Ok(waited);
            }
        }

        loop {
            let work = self.read_work()?;
            let old_process = self.drain.awaited_old_process();

            if !self.holds_up_stop(&work) && old_process.is_none() {
                envoy.check_same_process()?;
                let pause = Pause::begin(envoy, &pause_keys);
                match self.read_work() {
                    Ok(last) if !self.holds_up_stop(&last) && last.arrivals <= work.arrivals => {
                        return Ok(Waited::Done(last));
                    }
                    // A payment that has just arrived would wait in vain.
                    Ok(_) | Err(_) => pause.end(),
                }
            }

            let time_left = deadline.checked_duration_since(Instant::now());
            match (old_process, time_left) {
                (Some(left), _) if !work.is_running() => {
                    (self.on_progress)(Awaited::OldProcess, left);
                }
                (_, Some(left)) => self.report(work, left),
                (_, None) => return Ok(Waited::TimedOut(work)),
            }
            sleep(POLL_PAUSE);
        }
    }

    fn holds_up_stop(&self, work: &Work) -> bool {
        // Without the wait for idle connections, a WebSocket has had no time yet.
        let has_websockets = self.drain.refuses_requests && work.upgraded > 0;
        let is_grace_over = self.grace_left(work).is_some_and(|left| left.is_zero());

        (work.is_running() || has_websockets) && !is_grace_over
    }

    /// `None` if this work gets the drain's whole time.
    fn grace_left(&self, work: &Work) -> Option<Duration> {
        let has_grace = matches!(
            self.drain.stop,
            Stop::BySignal {
                waits_for_all_requests: false
            }
        );

        (has_grace && self.drain.envoy.closes_connections_at_once() && !work.may_have_payments())
            .then(|| GRACE.saturating_sub(self.grace_start.elapsed()))
    }

    fn report(&mut self, work: Work, time_left: Duration) {
        let left = self.grace_left(&work).unwrap_or(time_left).min(time_left);
        (self.on_progress)(Awaited::Work(work), left);
    }

    /// Polls until `is_done` has held for the quiet period, in which no request may have begun. The
    /// progress counts down from `shown_timeout`.
    fn wait_until(
        &mut self,
        is_done: fn(&Work) -> bool,
        timeout: Duration,
        shown_timeout: Duration,
    ) -> Result<Waited, Error> {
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
            if start.elapsed() > timeout {
                return Ok(Waited::TimedOut(work));
            }
            let left = shown_timeout.saturating_sub(start.elapsed());
            self.report(work, left);
        }
    }

    fn read_work(&mut self) -> Result<Work, Error> {
        self.latest = self.drain.envoy.stats()?;
        let work = Work::read(&self.latest, &self.drain.plan)
            .map_err(|missing| Error::unfinished(self.drain.dump.explain(&missing)))?;

        if work.may_have_payments() || work.arrivals > self.arrivals {
            self.grace_start = Instant::now();
        }
        self.arrivals = work.arrivals;

        if work.has_requests() {
            self.after_requests = None;
        } else if self.after_requests.is_none() {
            self.after_requests = Some(self.latest.clone());
        }
        Ok(work)
    }
}

const fn is_closed(work: &Work) -> bool {
    work.connections == 0 && !work.is_running()
}
