//! Delivers the answers that have arrived, and sends the work that is queued.

use super::host::Host;
use super::link::{Finding, RISK_GAUGES};
use super::services::{Services, WorkerRefs};
use super::store::{Backend, Ticket};
use super::{ExchangeId, Worker};
use crate::clock::Timestamp;
use crate::exchange::{Event, ExecutionAnswer};
use crate::response::outage::ProbeResult;
use crate::store::redis::{Answer, Eviction};

impl<H: Host> Worker<H> {
    /// Delivers ticks and replies and sends queued work, until idle or out of effort. Must not run
    /// in a stream callback.
    pub(super) fn pump(&mut self, now: Timestamp) {
        self.services.effort.renew();
        self.continue_pump(now);
    }

    /// Delivers ticks and replies and sends queued work, with the effort that the callback has
    /// left. Wakes the worker for the rest.
    pub(super) fn continue_pump(&mut self, now: Timestamp) {
        self.continue_sweep(now);
        while let Some(cluster) = self.services.probes.dispatch(&mut self.services.host) {
            self.env
                .on_probe_result(&cluster, ProbeResult::NotSent, now);
        }
        self.deliver_answers(now);

        if std::mem::take(&mut self.services.is_flush_due) {
            let is_reachable = self.link.as_ref().is_none_or(|link| link.is_reachable(now));
            self.services.flush_deferred(is_reachable, now);
        }

        loop {
            let Services {
                executions,
                host,
                effort,
                ..
            } = &mut self.services;
            if let Some((id, why)) = executions.dispatch(host, effort, now) {
                let answer = ExecutionAnswer::NotDispatched(why);
                self.answer_exchange(id, Event::Executed(answer), now);
                continue;
            }

            self.send(now, true);
            if !self.deliver_answers(now) {
                break;
            }
        }

        if self.services.effort.is_spent() {
            self.services.host.wake();
        }
        self.report_findings(now);
        self.count_out_of_memory();
        self.services.update_detached_gauge();
    }

    /// Delivers as many answers of the link as the callback has effort for, and returns whether
    /// there was one.
    fn deliver_answers(&mut self, now: Timestamp) -> bool {
        let mut has_delivered = false;
        while !self.services.effort.is_spent()
            && let Some((ticket, answer)) =
                self.link.as_mut().and_then(|link| link.next_answer(now))
        {
            self.services.effort.add_step();
            self.receive(ticket, answer, now);
            has_delivered = true;
        }
        has_delivered
    }

    /// Hands the queued store operations to the link and sends them. `may_open` allows new streams
    /// and callouts, and must be `false` in a stream's callback, with which they would end.
    fn send(&mut self, now: Timestamp, may_open: bool) {
        let (Some(link), Backend::Remote(remote)) = (&mut self.link, &mut self.services.store)
        else {
            return;
        };

        while let Some(request) = remote.next_request() {
            link.submit(&self.services.host, request);
        }
        if may_open {
            link.submit_note(&self.services.host, &mut remote.notes, now);
        }
        if !link.send(&mut self.services.host, now, may_open) {
            self.services.host.wake();
        }
        self.services.effort.add_bytes(link.inflated_bytes());
    }

    /// Sends the store operations queued by a stream callback.
    pub(super) fn send_from_stream(&mut self) {
        if let Backend::Remote(remote) = &self.services.store
            && let Some(now) = remote.asked_at()
        {
            self.send(now, false);
        }
    }

    /// Logs the link's findings and the causes of failed operations, and updates the risk gauges.
    fn report_findings(&mut self, now: Timestamp) {
        let Some(link) = &mut self.link else { return };
        let risks = link.risks();
        let store = self.services.store_name;

        for finding in link.take_findings() {
            match finding {
                Finding::Fault(fault) => {
                    self.services.warn(fault, &format!("{store}: {fault}"), now)
                }
                Finding::Eviction(found @ (Eviction::Drops { .. } | Eviction::Unknown)) => {
                    self.services.host.warn(&format!("{store}: {found}"));
                }
                Finding::Eviction(found @ Eviction::Keeps) => log::info!("{store}: {found}"),
            }
        }

        for cause in link.take_causes() {
            self.services
                .warn(cause, &format!("{store}: operations failed: {cause}"), now);
        }

        self.set_risk_gauges(risks);
    }

    /// Sets this worker's contributions to the `RISK_GAUGES`.
    pub(super) fn set_risk_gauges(&mut self, risks: [bool; 4]) {
        let shown = std::mem::replace(&mut self.risks_shown, risks);
        if shown == risks {
            return;
        }

        for ((gauge, risk), shown) in RISK_GAUGES.into_iter().zip(risks).zip(shown) {
            let change = i64::from(risk) - i64::from(shown);
            self.services.host.shift(gauge, change);
        }
    }

    /// Passes a store's answer to whatever requested the operation.
    pub(super) fn receive(&mut self, ticket: Ticket, answer: Answer, now: Timestamp) {
        if let Some((id, answer)) = self.services.receive(ticket, answer, now) {
            self.answer_exchange(id, Event::StoreAnswered(answer), now);
        }
    }

    /// Delivers the reply to an exchange's pending operation, and drops the exchange if it is over.
    pub(super) fn answer_exchange(&mut self, id: ExchangeId, event: Event<'_>, now: Timestamp) {
        let Some(entry) = self.exchanges.get_mut(&id) else {
            return;
        };

        let mut refs = WorkerRefs::new(&mut self.env, &mut self.services);
        entry.deliver_answer(event, now, &mut refs);

        if entry.is_over() {
            self.exchanges.remove(&id);
        }
    }
}
