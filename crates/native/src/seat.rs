//! Keeps a worker for each of Envoy's threads, and decides which thread runs it.
//!
//! Stream hooks run on the stream's thread. Ticks and Redis replies arrive on this module's threads, because Envoy has no timer for HTTP
//! filters. An Envoy worker thread is reachable only through a stream, so such a task (an errand) is scheduled through an open one. If
//! none is open, the errand cannot affect a stream and runs immediately.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::thread::{self, Thread};
use std::time::Duration;

use idempotency::config::{self, Config, StoreConfig};
use idempotency::http::headers::HeaderBlock;
use idempotency::request::native_attributes::check_attributes;
use idempotency::worker::Worker;
use idempotency::worker::host::{AnswerSize, CalloutId};

use crate::abi;
use crate::host::{Answer, Confined, Envoy, Errands, now};
use crate::metrics::Metrics;
use crate::panics::{UNCOUNTED, guard};
use crate::redis::Redis;
use crate::table::lock;

/// The most answers that one callback delivers, and the most callouts that it sends. Another callback continues.
const MAX_PER_CALLBACK: usize = 64;

/// The slot that holds one worker.
#[derive(Default)]
pub struct Seat {
    /// Absent once the configuration has ended.
    worker: Mutex<Option<Confined>>,
    pace: Arc<Pace>,
}

impl Seat {
    fn open(envoy: Envoy, pace: Arc<Pace>, config: Config, own_name: &str) -> Result<Arc<Self>, String> {
        let worker = Worker::open(envoy, config, own_name)?;
        let seat = Arc::new(Self { worker: Mutex::new(Some(Confined(worker))), pace });
        seat.with(|worker| worker.host().seat = Arc::downgrade(&seat));
        Ok(seat)
    }

    /// Returns `None` if the configuration was destroyed or `act` panics.
    fn with<T>(&self, act: impl FnOnce(&mut Worker<Envoy>) -> T) -> Option<T> {
        lock(&self.worker).as_mut().and_then(|Confined(worker)| guard("seat", || act(worker)))
    }

    /// Runs a hook, which must catch its own panics, then applies the queued stream actions.
    pub fn enter<T>(&self, hook: impl FnOnce(&mut Worker<Envoy>) -> Option<T>) -> Option<T> {
        let (result, acts) = self.with(|worker| {
            worker.host().is_elsewhere = false;
            let result = hook(worker);
            worker.host().keep_way();
            if worker.host().errands.are_pending() && !worker.host().call() {
                run_without_stream(worker);
            }
            (result, std::mem::take(&mut worker.host().acts))
        })?;
        for (stream, act) in acts {
            guard("act", || stream.carry_out(act));
        }
        result
    }

    /// Submits errands to the worker from another thread.
    fn send(&self, note: impl FnOnce(&mut Errands)) {
        self.with(|worker| {
            note(&mut worker.host().errands);
            if worker.host().errands.are_pending() && !worker.host().call() {
                worker.host().is_elsewhere = true;
                run_without_stream(worker);
            }
        });
    }

    /// Delivers the result of a callout or command.
    pub fn deliver(&self, id: CalloutId, answer: Answer) {
        self.send(|errands| errands.answers.push_back((id, answer)));
    }

    /// Shuts the worker down after the configuration's last stream.
    fn end(&self) {
        let Some(Confined(mut worker)) = lock(&self.worker).take() else { return };
        worker.host().is_elsewhere = true;
        guard("config_destroy", move || worker.on_end());
    }
}

/// Without a stream, only the main thread can be woken for the errands that remain.
fn run_without_stream(worker: &mut Worker<Envoy>) {
    run_errands(worker);
    if worker.host().errands.are_pending() {
        worker.host().call_main();
    }
}

/// Runs a bounded part of the pending errands. A panic loses one errand, not the others.
pub fn run_errands(worker: &mut Worker<Envoy>) {
    let Errands { is_woken, is_tick_due, .. } = &mut worker.host().errands;
    let (is_woken, is_tick_due) = (std::mem::take(is_woken), std::mem::take(is_tick_due));
    for _ in 0..MAX_PER_CALLBACK {
        // One answer can release many waiting requests.
        if worker.host().acts.len() >= MAX_PER_CALLBACK {
            break;
        }
        let Some((id, answer)) = worker.host().errands.answers.pop_front() else { break };
        if guard("answer", || tell(worker, id, answer)).is_none() {
            // If the worker still waits for this answer, no other will come.
            guard("answer", || tell(worker, id, Answer::Missing));
        }
    }
    if is_woken {
        guard("wake", || worker.on_wake());
    }
    if is_tick_due {
        guard("tick", || worker.on_tick());
        let metrics = &worker.host().metrics;
        metrics.change(metrics.panics, UNCOUNTED.swap(0, Ordering::Relaxed));
    }
}

fn tell(worker: &mut Worker<Envoy>, id: CalloutId, answer: Answer) {
    let (lines, head, body) = match answer {
        Answer::Unsent(why) => return worker.on_unsent(id, why),
        Answer::Missing => (0, None, Vec::new()),
        // A Redis reply has no headers, but a count of zero means a failed callout.
        Answer::Given(head, body) => (head.as_ref().map_or(1, HeaderBlock::len), head, body),
    };
    let size = AnswerSize { lines, body: body.len(), trailers: 0 };
    worker.host().answer = (head.into(), body.into());
    worker.on_callout(id, size);
}

/// One configuration of the filter.
pub struct Plugin {
    seats: Vec<Arc<Seat>>,
    /// The workers of the pending callouts, by Envoy's ids.
    sent: Mutex<BTreeMap<u64, (Arc<Seat>, CalloutId)>>,
}

impl Plugin {
    /// Creates a worker per Envoy thread. Runs on the main thread. An error is a message for the operator.
    pub fn open(envoy: abi::Config, name: &str, json: &[u8]) -> Result<Self, String> {
        // Each worker loads its own configuration, because sharing would need locks.
        let load = || config::load(json).map_err(|errors| format!("configuration refused:\n{errors}"));
        let config = load()?;
        let metrics = Metrics::define(envoy, &config).ok_or("the native module needs Envoy 1.39 or newer")?;
        check_attributes(&config)?;
        config.log_remarks();
        let redis = match &config.store {
            StoreConfig::SharedData(_) => None,
            StoreConfig::Redis(store) => store.server.as_ref().map(Redis::open).transpose()?,
        };
        let seats = (0..abi::get_concurrency())
            .map(|number| {
                let pace = Arc::new(Pace::default());
                let host =
                    Envoy::new(envoy, u64::from(number), metrics.clone(), Arc::clone(&pace), redis.clone());
                Seat::open(host, pace, load()?, name)
            })
            .collect::<Result<Vec<_>, _>>()?;
        start_clock(&seats)?;
        Ok(Self { seats, sent: Mutex::default() })
    }

    /// Returns the seat for a new filter, or `None` outside Envoy's worker threads.
    pub fn seat_of(&self, filter: abi::Filter) -> Option<Arc<Seat>> {
        // SAFETY: Envoy has just passed the filter.
        self.seats.get(unsafe { abi::http_filter_get_worker_index(filter) } as usize).cloned()
    }

    /// Sends callouts of the worker with this number, and continues its errands. Only the main thread may call it.
    pub fn on_main_thread(&self, envoy: abi::Config, number: u64) {
        let Some(seat) = usize::try_from(number).ok().and_then(|number| self.seats.get(number)) else {
            return;
        };
        let callouts = seat.with(|worker| {
            let host = worker.host();
            let due: Vec<_> = host.callouts.drain(..host.callouts.len().min(MAX_PER_CALLBACK)).collect();
            host.is_main_called = false;
            if !host.callouts.is_empty() {
                host.call_main();
            }
            due
        });
        seat.send(|_| {});
        for callout in callouts.unwrap_or_default() {
            match guard("config_scheduled", || callout.send(envoy)) {
                Some(Ok(id)) => drop(lock(&self.sent).insert(id, (Arc::clone(seat), callout.id))),
                Some(Err(why)) => seat.deliver(callout.id, Answer::Unsent(why)),
                // The request may have been sent.
                None => seat.deliver(callout.id, Answer::Missing),
            }
        }
    }

    /// Delivers a callout's result on the main thread.
    pub fn deliver(&self, id: u64, answer: impl FnOnce() -> Answer) {
        let Some((seat, id)) = lock(&self.sent).remove(&id) else { return };
        seat.deliver(id, guard("callout_done", answer).unwrap_or(Answer::Missing));
    }
}

impl Drop for Plugin {
    fn drop(&mut self) {
        self.seats.iter().for_each(|seat| seat.end());
    }
}

/// A worker's tick period and next tick, in milliseconds.
#[derive(Debug, Default)]
pub struct Pace {
    period: AtomicU64,
    next: AtomicU64,
}

impl Pace {
    pub fn set(&self, period: Duration) {
        let period = u64::try_from(period.as_millis()).unwrap_or(u64::MAX);
        self.period.store(period, Ordering::Relaxed);
        self.next.store(now().as_millis().saturating_add(period), Ordering::Relaxed);
        if let Some(clock) = &*lock(&CLOCK) {
            clock.unpark();
        }
    }
}

static CLOCK: Mutex<Option<Thread>> = Mutex::new(None);
static SEATS: Mutex<Vec<Weak<Seat>>> = Mutex::new(Vec::new());

/// Registers the workers with the clock thread.
fn start_clock(seats: &[Arc<Seat>]) -> Result<(), String> {
    lock(&SEATS).extend(seats.iter().map(Arc::downgrade));
    let mut clock = lock(&CLOCK);
    if clock.is_none() {
        let thread = thread::Builder::new().name("idempotency".to_owned()).spawn(run_clock);
        *clock = Some(thread.map_err(|error| format!("no thread can be started: {error}"))?.thread().clone());
    }
    clock.iter().for_each(Thread::unpark);
    Ok(())
}

fn run_clock() {
    loop {
        let mut seats = Vec::new();
        lock(&SEATS).retain(|seat| seat.upgrade().map(|seat| seats.push(seat)).is_some());
        let now = now().as_millis();
        let mut first = u64::MAX;
        for seat in &seats {
            let Pace { period, next } = &*seat.pace;
            if next.load(Ordering::Relaxed) <= now {
                next.store(now.saturating_add(period.load(Ordering::Relaxed)), Ordering::Relaxed);
                seat.send(|errands| errands.is_tick_due = true);
            }
            first = first.min(next.load(Ordering::Relaxed));
        }
        drop(seats);
        // A changed pace or a new worker ends the wait.
        thread::park_timeout(Duration::from_millis(first.saturating_sub(now)));
    }
}
