//! The shared event log of the clients, the upstream and the storm.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};

use super::history::{Clock, Fault, Got, Happened, KeyHistory, Millis, Rule, Try, TryId};

/// Tells the upstream the [`TryId`] of a request.
pub const TRY_HEADER: &str = "x-storm-try";

#[derive(Default)]
pub struct Ledger {
    pub clock: Clock,
    next_try: AtomicU64,
    keys: Mutex<BTreeMap<String, KeyHistory>>,
    faults: Mutex<Vec<Happened>>,
}

impl Ledger {
    pub fn register(&self, key: &str, rule: Rule) {
        let history = KeyHistory::new(rule);
        assert!(
            self.keys().insert(key.to_owned(), history).is_none(),
            "{key} is not new"
        );
    }

    pub fn begin_try(&self, envoy: usize, variant: u8) -> Try {
        let id: TryId = self.next_try.fetch_add(1, Ordering::Relaxed);
        let sent = self.clock.now();
        Try {
            id,
            envoy,
            variant,
            sent,
            ended: sent,
            got: Got::Lost,
        }
    }

    pub fn end_try(&self, key: &str, begun: Try, got: Got) {
        let ended = self.clock.now();
        self.key(key, |of_key| {
            of_key.tries.push(Try {
                ended,
                got,
                ..begun
            })
        });
    }

    pub fn answered(&self, key: &str, nth: usize) {
        let now = self.clock.now();
        self.key(key, |of_key| {
            if let Some(run) = of_key.executions.iter_mut().find(|run| run.nth == nth) {
                run.answered = Some(now);
            }
        });
    }

    pub fn happened(&self, fault: Fault, from: Millis) {
        let until = self.clock.now();
        self.faults
            .lock()
            .unwrap()
            .push(Happened { fault, from, until });
    }

    /// Lets the latest trap at a response last until now. The upstream notes it before it sends
    /// that response.
    pub fn trap_was_seen(&self) {
        let mut faults = self.faults.lock().unwrap();
        if let Some(trap) = faults
            .iter_mut()
            .rfind(|incident| matches!(incident.fault, Fault::TrapAtResponse(_)))
        {
            trap.until = self.clock.now();
        }
    }

    pub fn faults(&self) -> Vec<Happened> {
        self.faults.lock().unwrap().clone()
    }

    pub fn keys(&self) -> MutexGuard<'_, BTreeMap<String, KeyHistory>> {
        self.keys.lock().unwrap()
    }

    pub fn key(&self, key: &str, change: impl FnOnce(&mut KeyHistory)) {
        change(
            self.keys()
                .get_mut(key)
                .unwrap_or_else(|| panic!("{key} was not registered")),
        );
    }
}
