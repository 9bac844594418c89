//! Decides when a request that waits for its service may try again.
//!
//! A request that reaches a service which is not ready may be blocked for good. So a harmless probe
//! goes first, then one request at a time, and the others follow as responses complete. Only a
//! request that was never sent begins an outage, so that no caller can make other callers wait.
//!
//! Where a probe can't be sent or may do harm, one waiting request stands in for it.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use super::broken_probes::BrokenProbes;
use crate::clock::Timestamp;
use crate::response::outage::{Cause, ProbeResult};

const FIRST_PROBE_DELAY: Duration = Duration::from_millis(500);
const SECOND_PROBE_DELAY: Duration = Duration::from_secs(1);
const LATER_PROBE_DELAY: Duration = Duration::from_secs(2);
/// Frameworks answer a probe before their handlers work.
const WARM_UP: Duration = Duration::from_secs(1);

const MIN_TRY_INTERVAL: Duration = Duration::from_secs(1);
const MAX_TRY_INTERVAL: Duration = Duration::from_secs(4);
/// A probe may have reached another instance than the request after it, which then tries again.
const RECONNECTS: u8 = 3;
const RECONNECT_DELAY: Duration = Duration::from_millis(250);
/// After this time, even a failed probe is followed by a try, because a service may mishandle
/// probes.
const MAX_TIME_WITHOUT_TRY: Duration = Duration::from_secs(5);
const RELEASED_PER_RESPONSE: usize = 4;

const FAILED_PROBES_TO_QUEUE: u32 = 2;
/// How long new requests wait without a try of their own.
const QUEUEING_TIME: Duration = Duration::from_secs(5);

/// The clusters that are down or paused, as far as this worker knows.
#[derive(Debug, Default)]
pub struct Outages {
    by_cluster: BTreeMap<Vec<u8>, Outage>,
    broken_probes: BrokenProbes,
}

/// A request's place among those that wait for one cluster. Dropping it gives the place up.
#[derive(Debug)]
pub(super) struct Place {
    _counted: Rc<()>,
    /// When the request joined, if it did so without a try.
    untried_since: Option<Timestamp>,
}

/// What a waiting request is to do.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Turn {
    Wait,
    Probe { authority: String },
    Try,
}

/// A request that was never sent.
#[derive(Debug, Clone, Copy)]
pub(super) struct Unsent<'a> {
    pub cause: Cause,
    pub authority: &'a str,
    pub has_waited: bool,
}

#[derive(Debug)]
struct Outage {
    cause: Cause,
    /// That of the latest request which could not be sent.
    authority: String,
    /// Each [`Place`] has a clone.
    places: Rc<()>,
    last_waiter: Timestamp,
    next: Next,
    is_paused: bool,
    /// The failed probes and stand-ins since the last answer.
    failed_probes: u32,
    /// Whether the latest probe was answered, or its stand-in has not come back unsent.
    may_be_up: bool,
    /// Whether the latest try went in place of a probe.
    has_stand_in: bool,
    last_probe: Timestamp,
    last_try: Timestamp,
    try_interval: Duration,
    reconnects_left: u8,
    /// How many requests may go at once, without a probe.
    released: usize,
    /// The latest reason to let new requests wait without a try.
    queueing_since: Option<Timestamp>,
}

/// The next step in finding out whether the service works.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Next {
    Probe(Timestamp),
    ProbeResult,
    Try(Timestamp),
}

impl Outages {
    /// Notes a request that was never sent, and gives it a place.
    pub(super) fn join(&mut self, cluster: &[u8], unsent: Unsent<'_>, now: Timestamp) -> Place {
        if !unsent.has_waited {
            self.by_cluster.retain(|_, outage| !outage.is_stale(now));
        }

        let outage = self
            .by_cluster
            .entry(cluster.to_vec())
            .or_insert_with(|| Outage::new(unsent.cause, now));
        outage.on_unsent(unsent, now);
        outage.add_place(None, now)
    }

    /// Whether a new request should wait without a try of its own.
    pub(super) fn is_queueing(&self, cluster: &[u8], now: Timestamp) -> bool {
        let outage = self.by_cluster.get(cluster);
        outage.is_some_and(|outage| outage.is_queueing(now))
    }

    /// Gives a place to a request that has not tried, and says why the cluster is down.
    pub(super) fn join_untried(
        &mut self,
        cluster: &[u8],
        now: Timestamp,
    ) -> Option<(Place, Cause)> {
        let outage = self.by_cluster.get_mut(cluster)?;
        Some((outage.add_place(Some(now), now), outage.cause))
    }

    pub(super) fn take_turn(&mut self, cluster: &[u8], place: &Place, now: Timestamp) -> Turn {
        let Some(outage) = self.by_cluster.get_mut(cluster) else {
            return Turn::Try;
        };

        let turn = outage.take_turn(place, now);
        if matches!(turn, Turn::Probe { .. }) && self.broken_probes.is_suspended(cluster, now) {
            outage.on_probe_result(ProbeResult::NotSent, now);
            return outage.take_turn(place, now);
        }
        turn
    }

    /// Lets another request go in place of one that has not needed its turn.
    pub(super) fn pass_turn_on(&mut self, cluster: &[u8]) {
        if let Some(outage) = self.by_cluster.get_mut(cluster) {
            outage.release(1);
        }
    }

    pub fn on_probe_result(&mut self, cluster: &[u8], result: ProbeResult, now: Timestamp) {
        let Some(outage) = self.by_cluster.get_mut(cluster) else {
            return;
        };

        self.broken_probes
            .note(cluster, result, outage.last_probe, now);
        if outage.next == Next::ProbeResult {
            outage.on_probe_result(result, now);
        }
    }

    /// Notes a response which shows that the service works.
    pub(super) fn on_success(&mut self, cluster: &[u8], now: Timestamp) {
        let Some(outage) = self.by_cluster.get_mut(cluster) else {
            return;
        };

        if outage.waiters() == 0 {
            self.by_cluster.remove(cluster);
        } else {
            outage.on_success(now);
        }
    }

    /// Notes that a request which had waited has failed at the service.
    pub(super) fn on_failed_try(&mut self, cluster: &[u8], now: Timestamp) {
        if let Some(outage) = self.by_cluster.get_mut(cluster) {
            // The service fails without probes too, so they are not the cause.
            if outage.has_stand_in {
                self.broken_probes.forget(cluster);
            }
            outage.on_failed_try(now);
        }
    }
}

impl Outage {
    fn new(cause: Cause, now: Timestamp) -> Self {
        Self {
            cause,
            authority: String::new(),
            places: Rc::default(),
            last_waiter: now,
            next: Next::Probe(now.after(FIRST_PROBE_DELAY)),
            is_paused: false,
            failed_probes: 0,
            may_be_up: false,
            has_stand_in: false,
            last_probe: now,
            last_try: now,
            try_interval: MIN_TRY_INTERVAL,
            reconnects_left: 0,
            released: 0,
            queueing_since: None,
        }
    }

    fn waiters(&self) -> usize {
        Rc::strong_count(&self.places).saturating_sub(1)
    }

    /// Whether nobody has waited for so long that the service may have been up in between.
    fn is_stale(&self, now: Timestamp) -> bool {
        self.waiters() == 0 && now.since(self.last_waiter) >= QUEUEING_TIME
    }

    fn is_queueing(&self, now: Timestamp) -> bool {
        self.queueing_since
            .is_some_and(|since| now.since(since) < QUEUEING_TIME)
    }

    fn add_place(&mut self, untried_since: Option<Timestamp>, now: Timestamp) -> Place {
        // A turn that nobody was there to take rests on old news.
        if self.waiters() == 0 {
            self.released = 0;
            if !self.is_paused && matches!(self.next, Next::Try(due) if due <= now) {
                self.next = Next::Probe(now);
            }
        }

        self.last_waiter = now;
        Place {
            _counted: Rc::clone(&self.places),
            untried_since,
        }
    }

    fn take_turn(&mut self, place: &Place, now: Timestamp) -> Turn {
        self.last_waiter = now;
        if self.released > 0 {
            self.released -= 1;
            self.last_try = now;
            return Turn::Try;
        }
        if self.was_queued_needlessly(place, now) {
            return Turn::Try;
        }

        match self.next {
            Next::Probe(due) if now >= due => {
                self.last_probe = now;
                self.next = Next::ProbeResult;
                Turn::Probe {
                    authority: self.authority.clone(),
                }
            }
            // The next step doesn't wait for the end of this try, which may be slow or hang.
            Next::Try(due) if now >= due => {
                self.last_try = now;
                self.next = if self.is_paused {
                    Next::Try(now.after(MIN_TRY_INTERVAL))
                } else {
                    Next::Probe(now.after(self.try_interval))
                };
                Turn::Try
            }
            Next::Probe(_) | Next::ProbeResult | Next::Try(_) => Turn::Wait,
        }
    }

    /// Whether the queueing has run out without a failure since this request was queued. New
    /// requests are sent again, so this one needn't wait for the first responses of a slow service.
    fn was_queued_needlessly(&self, place: &Place, now: Timestamp) -> bool {
        let Some((queued, queueing_since)) = place.untried_since.zip(self.queueing_since) else {
            return false;
        };

        queued >= queueing_since
            && !self.is_queueing(now)
            && (self.may_be_up || self.is_paused)
            && self.try_interval == MIN_TRY_INTERVAL
    }

    fn on_unsent(&mut self, unsent: Unsent<'_>, now: Timestamp) {
        let was_paused = std::mem::replace(&mut self.is_paused, unsent.cause.is_pause());
        self.cause = unsent.cause;
        unsent.authority.clone_into(&mut self.authority);
        self.may_be_up = false;
        self.last_try = now;
        let was_stand_in = unsent.has_waited && std::mem::take(&mut self.has_stand_in);

        if self.is_paused {
            // A probe would pass the pause, so only a request can find out that it has ended.
            self.queueing_since = Some(now);
            self.reconnects_left = 0;
            if !was_paused {
                self.next = Next::Try(now.after(MIN_TRY_INTERVAL));
            }
        } else if was_paused {
            self.next = Next::Probe(now.after(FIRST_PROBE_DELAY));
        } else if was_stand_in {
            self.on_failed_probe(now);
        } else if unsent.has_waited && self.reconnects_left > 0 {
            self.reconnects_left -= 1;
            self.next = Next::Try(now.after(RECONNECT_DELAY));
        }
    }

    fn on_probe_result(&mut self, result: ProbeResult, now: Timestamp) {
        self.may_be_up = matches!(result, ProbeResult::Answered | ProbeResult::NotSent);
        self.has_stand_in = result == ProbeResult::NotSent;
        self.reconnects_left = 0;

        match result {
            ProbeResult::Answered => self.on_answered_probe(now),
            ProbeResult::Failed | ProbeResult::Broken => self.on_failed_probe(now),
            ProbeResult::NotSent => self.next = Next::Try(now),
        }
    }

    fn on_answered_probe(&mut self, now: Timestamp) {
        let has_just_started = std::mem::take(&mut self.failed_probes) > 0;
        let due = if has_just_started {
            now.after(WARM_UP)
        } else {
            now
        };

        self.next = Next::Try(due);
        self.reconnects_left = RECONNECTS;
    }

    fn on_failed_probe(&mut self, now: Timestamp) {
        self.count_failed_probe(now);

        self.next = if now.since(self.last_try) >= MAX_TIME_WITHOUT_TRY {
            Next::Try(now)
        } else if self.failed_probes == 1 {
            Next::Probe(now.after(SECOND_PROBE_DELAY))
        } else {
            Next::Probe(now.after(LATER_PROBE_DELAY))
        };
    }

    fn count_failed_probe(&mut self, now: Timestamp) {
        self.failed_probes = self.failed_probes.saturating_add(1);
        if self.failed_probes >= FAILED_PROBES_TO_QUEUE {
            self.queueing_since = Some(now);
        }
    }

    fn release(&mut self, requests: usize) {
        self.released = (self.released + requests).min(self.waiters());
    }

    fn on_success(&mut self, now: Timestamp) {
        self.release(RELEASED_PER_RESPONSE);
        self.queueing_since = None;
        self.has_stand_in = false;
        self.failed_probes = 0;
        self.reconnects_left = 0;
        self.try_interval = MIN_TRY_INTERVAL;

        if std::mem::take(&mut self.is_paused) {
            self.next = Next::Probe(now.after(self.try_interval));
        }
    }

    fn on_failed_try(&mut self, now: Timestamp) {
        if std::mem::take(&mut self.has_stand_in) {
            self.count_failed_probe(now);
        }

        self.is_paused = false;
        self.reconnects_left = 0;
        self.try_interval = self.try_interval.saturating_mul(2).min(MAX_TRY_INTERVAL);
        self.next = Next::Probe(now.after(self.try_interval));
    }
}
