//! What a worker offers to all its exchanges: the host, the store, and the work that outlives them.

use std::collections::VecDeque;
use std::rc::Rc;

use super::ExchangeId;
use super::deferred_writes::DeferredWrites;
use super::effort::Effort;
use super::executions::Executions;
use super::host::{Host, HostError, StreamId};
use super::lost_records::LOST;
use super::probes::Probes;
use super::store::{Backend, PendingOperation, Requester, Ticket, exchange_answer};
use super::ticker::Ticker;
use super::warnings::Warnings;
use crate::clock::Timestamp;
use crate::config::store_name;
use crate::exchange::{ExchangeEnv, Handover, LogEntry, StoreAnswer};
use crate::metrics::{Counter, Gauge, Histogram};
use crate::quota::budget::Budget;
use crate::record::Owner;
use crate::store::redis::Answer;

/// Random owner tokens fetched per host call. One call each would cost more than hashing a key.
const OWNERS_PER_CALL: usize = 16;

/// The worker state that an exchange borrows for an event.
pub struct WorkerRefs<'a, H: Host> {
    pub env: &'a mut ExchangeEnv,
    pub services: &'a mut Services<H>,
}

impl<'a, H: Host> WorkerRefs<'a, H> {
    pub const fn new(env: &'a mut ExchangeEnv, services: &'a mut Services<H>) -> Self {
        Self { env, services }
    }
}

/// The state that effects act on.
pub struct Services<H: Host> {
    pub host: H,
    pub store: Backend,
    pub deferred: DeferredWrites,
    pub executions: Executions,
    pub probes: Probes,
    pub ticker: Ticker,
    pub effort: Effort,
    /// The outbox may have due writes, or room for more of them.
    pub is_flush_due: bool,
    /// Exchanges whose reply has paused between two of its steps and waits for a resume, oldest
    /// first.
    pub paused_replies: VecDeque<ExchangeId>,
    warnings: Warnings,
    /// What the log calls a store outside Envoy. The store service may have a database behind it.
    pub store_name: &'static str,
    log_fields: bool,
    owners: Vec<[u8; 16]>,
    detached: Rc<Budget>,
    /// What this worker has added to the gauge of the detached bytes.
    detached_shown: u64,
}

impl<H: Host> Services<H> {
    pub fn new(
        host: H,
        env: &ExchangeEnv,
        store: Backend,
        ticker: Ticker,
        deferred: DeferredWrites,
    ) -> Self {
        let has_service = env
            .config
            .redis()
            .is_some_and(|redis| redis.service.is_some());

        Self {
            host,
            store,
            deferred,
            executions: Executions::new(env.config.execute_cluster.as_deref()),
            probes: Probes::default(),
            ticker,
            effort: Effort::default(),
            is_flush_due: false,
            paused_replies: VecDeque::new(),
            warnings: Warnings::default(),
            store_name: store_name(has_service),
            log_fields: env.config.log_fields,
            owners: Vec::new(),
            detached: Rc::clone(&env.detached),
            detached_shown: 0,
        }
    }

    /// Returns a new random owner token, or `None` if the host has no random bytes.
    pub fn random_owner(&mut self) -> Option<Owner> {
        take_owner(&mut self.owners, &self.host)
    }

    /// Shares store health with other workers, and probes an idle remote store.
    pub fn share_health_and_probe(&mut self, now: Timestamp) {
        let Backend::Remote(remote) = &mut self.store else {
            return;
        };

        remote.health.share(&self.host.shared_data(), now);
        remote.probe(now, || take_owner(&mut self.owners, &self.host));
    }

    /// Logs `text`, unless a warning of the same `kind` was logged recently.
    pub fn warn(&mut self, kind: &'static str, text: &str, now: Timestamp) {
        if self.warnings.admit(kind, now) {
            self.host.warn(text);
        }
    }

    /// Sets the access log line and, if enabled, its fields.
    pub fn log(&mut self, stream: StreamId, entry: &LogEntry<'_>) -> Result<(), HostError> {
        let mut result = Ok(());
        entry.publish(self.log_fields, |name, value| {
            if result.is_ok() {
                result = self.host.publish(stream, name, &value);
            }
        });
        result
    }

    pub fn speed_up_ticks(&mut self) {
        self.ticker.speed_up(&mut self.host);
    }

    pub fn is_busy(&self) -> bool {
        let is_store_idle = match &self.store {
            Backend::Embedded(_) => true,
            Backend::Remote(remote) => remote.is_idle(),
        };
        !(self.deferred.is_empty() && self.executions.is_empty() && is_store_idle)
    }

    /// Counts a host error without failing the exchange.
    pub fn count_if_failed(&mut self, result: Result<(), HostError>) {
        if result.is_err() {
            self.host.count(Counter::HostErrors, 1);
        }
    }

    /// Updates this worker's contribution to the gauge of the detached executions' memory.
    pub fn update_detached_gauge(&mut self) {
        let taken = self.detached.taken();
        let signed = |bytes| i64::try_from(bytes).unwrap_or(i64::MAX);
        let shown = std::mem::replace(&mut self.detached_shown, taken);
        let change = signed(taken).saturating_sub(signed(shown));
        self.host.shift(Gauge::DetachedBytes, change);
    }

    /// Takes over the claim of this stream's request, if Envoy has redirected it internally and its
    /// earlier stream has left one.
    pub fn adopt(&mut self, stream: StreamId) -> Option<Handover> {
        if !self.deferred.has_handovers() {
            return None;
        }
        self.deferred.adopt(&self.host.offered(stream)?)
    }

    /// Sends the outbox's due writes, and counts the work as the callback's effort.
    pub fn flush_deferred(&mut self, is_reachable: bool, now: Timestamp) {
        self.deferred
            .flush(&mut self.host, &mut self.store, is_reachable, now);
        self.effort.add_bytes(self.deferred.take_inflated_bytes());
    }

    /// Passes a store's answer to whatever requested the operation, and records its latency. An
    /// answer for an exchange is returned with that exchange's id, for the caller to deliver.
    pub fn receive(
        &mut self,
        ticket: Ticket,
        mut answer: Answer,
        now: Timestamp,
    ) -> Option<(ExchangeId, StoreAnswer)> {
        let Self {
            store: Backend::Remote(remote),
            host,
            deferred,
            ..
        } = self
        else {
            return None;
        };
        let PendingOperation {
            since, requester, ..
        } = remote.finish(ticket, &mut answer, now)?;
        let millis = u64::try_from(now.since(since).as_millis()).unwrap_or(u64::MAX);
        host.record(Histogram::StoreMillis, millis);

        match requester {
            Requester::Outbox(entry) => {
                deferred.settle(host, entry, answer, now);
                self.effort.add_bytes(deferred.take_inflated_bytes());
                self.is_flush_due = true;
                None
            }
            Requester::Spill(index) => {
                deferred.on_spill_probe_answer(host, index, answer.to_write(), now);
                None
            }
            Requester::Sample => {
                if remote.lost_records.on_answer(answer.to_write(), now) {
                    host.count(Counter::RedisLosses, 1);
                    self.warn(LOST, &format!("{}: {LOST}", self.store_name), now);
                }
                None
            }
            Requester::Probe
            | Requester::Witness
            | Requester::MarkUpdate(_)
            | Requester::Nobody => None,
            Requester::Exchange { id, kind } => Some((id, exchange_answer(kind, answer))),
        }
    }
}

/// Takes an owner token from `owners`, which is refilled from the host when it is empty.
fn take_owner<H: Host>(owners: &mut Vec<[u8; 16]>, host: &H) -> Option<Owner> {
    if owners.is_empty() {
        let mut bytes = [0; OWNERS_PER_CALL * 16];
        if !host.random(&mut bytes) {
            return None;
        }
        owners.extend_from_slice(bytes.as_chunks::<16>().0);
    }

    owners.pop().map(Owner::from_bytes)
}
