//! The workers of each Envoy in the random model: how time passes for them, how they are replaced,
//! and how they die.
//!
//! A Wasm trap kills one thread's workers, and a crash kills a whole Envoy with its shared data. A
//! configuration push gives each thread a new worker. The old worker ends later, and spills its
//! outbox into shared data. Times are in milliseconds.

use std::time::Duration;

use idempotency::metrics::Gauge;
use simulation::proxy::{Memory, Proxy};

use super::oracle::{Broken, Ending, Verdict, broken};
use super::world::{LOCK_TTL, TICK, World};

/// The time a worker has after an outage to renew its leases and flush its outbox.
const PATIENCE: u64 = LOCK_TTL / 4 + TICK;
/// The shared data key for spilled writes, and its byte limit for responses.
const SPILL: (&str, usize) = ("idem:outbox:elsewhere", 32 << 20);

/// A worker on its thread.
pub struct Seat {
    pub thread: usize,
    pub proxy: Proxy,
    pub is_replaced: bool,
}

impl World {
    /// Gives a thread a new worker. Its number in `seats` is what other methods call `worker`.
    pub fn seat(&mut self, thread: usize, proxy: Proxy) {
        self.last_seat += 1;
        self.seats.insert(
            self.last_seat,
            Seat {
                thread,
                proxy,
                is_replaced: false,
            },
        );
    }

    pub fn proxy(&mut self, worker: usize) -> &mut Proxy {
        &mut self
            .seats
            .get_mut(&worker)
            .expect("a worker that lives")
            .proxy
    }

    pub const fn threads(&self) -> usize {
        self.settings.envoys * self.settings.threads_per_envoy
    }

    pub const fn envoy_of(&self, thread: usize) -> usize {
        thread / self.settings.threads_per_envoy
    }

    fn threads_of(&self, envoy: usize) -> std::ops::Range<usize> {
        let each = self.settings.threads_per_envoy;
        envoy * each..(envoy + 1) * each
    }

    /// The worker of a thread that takes new requests.
    pub fn newest(&self, thread: usize) -> usize {
        let newest = self
            .seats
            .iter()
            .find(|(_, seat)| seat.thread == thread && !seat.is_replaced);
        *newest.expect("each thread has one").0
    }

    /// Notes that an operation of this Envoy was not answered promptly.
    pub fn disturb(&mut self, envoy: usize) {
        self.calm_since[envoy] = self.now();
    }

    /// Advances time. Every thread except `busy` ticks, possibly late.
    pub fn pass(&mut self, millis: u64, busy: Option<usize>) -> Verdict {
        let mut left = millis;
        while left > 0 {
            // Time passes in ticks, which stop at the end of an outage and are short right after
            // it.
            let since_outage = self.now().checked_sub(self.away_until);
            let time = left.min(match since_outage {
                None => TICK.min(self.away_until - self.now()),
                // Live owners now have little time to renew.
                Some(..TICK) => TICK / 10,
                Some(_) => TICK,
            });
            left -= time;
            self.envoys
                .iter()
                .for_each(|memory| memory.pass(Duration::from_millis(time)));

            // The last operations may stay pending for later steps.
            self.is_prompt = left > 0;
            if let Some(thread) = busy {
                self.disturb(self.envoy_of(thread));
            }
            self.give_up_late(busy)?;

            let ticking = self
                .seats
                .iter()
                .filter(|(_, seat)| Some(seat.thread) != busy);
            for worker in ticking.map(|(worker, _)| *worker).collect::<Vec<_>>() {
                self.call(worker, None, |proxy| proxy.pass(Duration::ZERO))?;
            }
            if time == TICK {
                self.care(busy);
            }
        }

        self.is_prompt = false;
        Ok(())
    }

    /// Tells the oracle which leases and results must be written by now.
    fn care(&mut self, busy: Option<usize>) {
        let (now, at) = (self.now(), self.store_now());
        let patience = if self.settings.remote { PATIENCE } else { 0 };
        let is_written = now >= self.away_until + patience;
        for (id, stream) in &self.streams {
            let is_calm = now >= self.calm_since[self.envoy_of(stream.thread)] + patience;
            if is_calm && !stream.is_lost && Some(stream.thread) != busy {
                self.oracle.cared_for(*id, at, is_written);
            }
        }
    }

    /// Kills a thread's workers. Their operations may still be applied.
    pub fn trap(&mut self, thread: usize) {
        self.count("a thread died");
        let next = self.seats[&self.newest(thread)].proxy.another();
        self.lose(thread);
        self.seat(thread, next);
        let envoy = self.envoy_of(thread);
        self.left_in_outbox[envoy] = None;
    }

    /// Replaces an Envoy with a new process, whose shared data is empty.
    pub fn crash(&mut self, envoy: usize) {
        self.count("an Envoy crashed");
        // A new process number gives it random bytes of its own.
        let memory = Memory::for_process(self.last_seat as u64 + 1_000);
        memory.pass(Duration::from_millis(self.now() - memory.now().as_millis()));
        for thread in self.threads_of(envoy) {
            self.lose(thread);
            self.seat(thread, Proxy::open(&memory, &self.settings.config(), true));
        }
        self.envoys[envoy] = memory;
        self.left_in_outbox[envoy] = Some(0);
    }

    /// Removes a thread's workers, and marks the requests as lost that no worker cares for any
    /// more.
    fn lose(&mut self, thread: usize) {
        let envoy = self.threads_of(self.envoy_of(thread));
        self.seats.retain(|_, seat| seat.thread != thread);
        // This worker may have adopted an earlier worker's spill.
        let gone = self
            .streams
            .iter_mut()
            .filter(|(_, stream)| !self.seats.contains_key(&stream.worker));
        for (id, stream) in gone.filter(|(_, stream)| envoy.contains(&stream.thread)) {
            (stream.is_open, stream.has_ended, stream.is_lost) = (false, true, true);
            self.oracle.lost(*id);
        }
        self.orphan();
    }

    /// Orphans the operations of dead workers.
    fn orphan(&mut self) {
        let seats = &self.seats;
        self.ops
            .retain(|_, op| seats.contains_key(&op.worker) || op.answer.is_none());
        self.ops
            .values_mut()
            .for_each(|op| op.is_awaited &= seats.contains_key(&op.worker));
    }

    /// Gives each thread of an Envoy a new worker, and leaves the old ones their open streams.
    pub fn push(&mut self, envoy: usize) {
        self.count("a configuration was pushed");
        for thread in self.threads_of(envoy) {
            let worker = self.newest(thread);
            let next = self.proxy(worker).another();
            self.seats
                .get_mut(&worker)
                .expect("a worker that lives")
                .is_replaced = true;
            self.seat(thread, next);
        }
    }

    /// A push without time to drain: the thread's clients are cut off, and its old workers end.
    pub fn replace(&mut self, thread: usize) -> Verdict {
        self.push(self.envoy_of(thread));
        let of_thread = self
            .streams
            .iter()
            .filter(|(_, stream)| stream.thread == thread);
        of_thread
            .map(|(id, _)| *id)
            .collect::<Vec<_>>()
            .into_iter()
            .try_for_each(|id| self.abort(id))?;
        (0..self.seats.len()).try_for_each(|_| self.end_worker(thread))
    }

    /// The oldest replaced worker of a thread ends, once its streams have closed. Its callouts are
    /// cancelled.
    pub fn end_worker(&mut self, thread: usize) -> Verdict {
        let mut replaced = self
            .seats
            .iter()
            .filter(|(_, seat)| seat.thread == thread && seat.is_replaced);
        let Some((&worker, _)) = replaced.next() else {
            return Ok(());
        };

        let of_worker = self
            .streams
            .iter()
            .filter(|(_, stream)| stream.worker == worker);
        let ids: Vec<u32> = of_worker.map(|(id, _)| *id).collect();
        if ids.iter().any(|id| self.streams[id].is_open) {
            return Ok(());
        }

        for &id in &ids {
            if self.streams[&id].callout.is_some() {
                self.end(id, Ending::Unknown);
            }
            self.stream(id).is_handed_over = false;
        }

        let at = self.store_now();
        if self.settings.remote && ids.iter().any(|id| self.oracle.is_owed(*id, at)) {
            self.count("a worker left an end behind");
        }
        if self.settings.is_spill_full && ids.iter().any(|id| self.oracle.is_response_owed(*id, at))
        {
            self.fill_spill(worker);
        }

        self.call(worker, None, Proxy::end)?;
        self.disturb(self.envoy_of(thread));
        self.is_at_rest(worker)?;

        // What it has spilled stays in its gauge, until another worker takes that off its own.
        let (envoy, left) = (
            self.envoy_of(thread),
            self.proxy(worker).gauge(Gauge::Outbox),
        );
        self.left_in_outbox[envoy] = self.left_in_outbox[envoy].map(|earlier| earlier + left);
        self.seats.remove(&worker);
        self.orphan();
        Ok(())
    }

    /// Fills the spill to its limit with an unreadable entry.
    fn fill_spill(&mut self, worker: usize) {
        let ((name, room), shared_data) = (SPILL, self.proxy(worker).shared_data());
        if shared_data.get(name).is_none_or(|spill| spill.is_empty()) {
            // The fields before a response take no room.
            let room = room + 128;
            // The entry has one leading byte, four bytes of length, and zeros.
            let mut spill = vec![0; 5 + room];
            spill[0] = 1;
            spill[1..5].copy_from_slice(&u32::try_from(room).unwrap().to_le_bytes());
            shared_data.overwrite(name, &spill);
            self.count("a response met a full spill");
        }
    }

    /// Checks that a worker is idle and its gauges are balanced.
    pub fn is_at_rest(&mut self, worker: usize) -> Verdict {
        let proxy = self.proxy(worker);
        let gauges = [Gauge::InFlight, Gauge::DetachedBytes].map(|gauge| proxy.gauge(gauge));
        if proxy.worker.exchanges() == 0 && gauges == [0; 2] {
            return Ok(());
        }
        let why = format!(
            "worker {worker}: {} exchanges, gauges {gauges:?}",
            proxy.worker.exchanges()
        );
        broken(Broken::LeftWaiting, why)
    }

    /// Checks the gauge `outbox`. A worker takes off what another has spilled, so only an Envoy's
    /// sum is balanced.
    pub fn is_drained(&mut self, envoy: usize) -> Verdict {
        let threads = self.threads_of(envoy);
        let seats = self
            .seats
            .values_mut()
            .filter(|seat| threads.contains(&seat.thread));
        let shares: Vec<i64> = seats.map(|seat| seat.proxy.gauge(Gauge::Outbox)).collect();
        let left = self.left_in_outbox[envoy];
        if shares.iter().all(|share| *share <= 0)
            && left.is_none_or(|left| left == -shares.iter().sum::<i64>())
        {
            return Ok(());
        }
        broken(
            Broken::LeftWaiting,
            format!("Envoy {envoy}: outbox {shares:?}, and {left:?} of ended workers"),
        )
    }
}
