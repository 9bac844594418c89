//! Stops Envoy without losing a result.

use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};

use envoy_admin::drain::wait_for_filter;
use rustix::process::Signal;

use super::drain::{DrainOptions, Drained, Message};
use super::{Interruption, Phase, Supervisor};
use crate::Error;
use crate::event::Event;
use crate::narrator::Narrator;
use crate::operators::Operators;

/// A program that passes a signal on, such as `make` or `timeout`, makes the first one arrive twice
/// within this time.
const REPEATED_SIGNAL: Duration = Duration::from_millis(200);
/// Envoy writes out its access logs, and doesn't wait for requests.
const ENVOY_STOP_PATIENCE: Duration = Duration::from_secs(10);
const POLL_PAUSE: Duration = Duration::from_millis(20);

impl Supervisor<'_> {
    /// Lets the running payments finish and be stored, and ends Envoy.
    pub(super) fn stop(&mut self) -> Result<(), Error> {
        self.phase = Phase::Stopping;
        // A stop lets a starting Envoy become live.
        self.attempt.was_live = true;
        if let Some(probes) = &self.probes {
            probes.set_stopping();
        }
        std::thread::sleep(REPEATED_SIGNAL);
        self.signals.begin_drain();

        if let Some(narrator) = &mut self.narrator {
            narrator.begin_stop();
        }
        self.operators.close();
        self.reporter.event(Event::Stopping);

        let drained = match self.drain_options() {
            Some(options) => self.drain(&options)?,
            None => Ok(None),
        };

        // A payment may begin on an idle connection at any moment, so the report comes later.
        let admin = self.admin.as_ref().filter(|_| self.narrator.is_some());
        let has_written = admin.is_none_or(Narrator::may_have_records);
        self.end_envoy(has_written);

        let report = drained.map_err(|why| {
            Error::interrupted(format!(
                "stopped before all results were stored, which may have cut off payments: {why}\n  -> once their \
                 claims have expired, find them with `idempotency list --state abandoned`"
            ))
        })?;
        if let Some(report) = report {
            self.reporter.event(Event::Drained(&report));
        }
        Ok(())
    }

    /// Ends all that is left, and says how `run` has ended.
    pub(super) fn finish(mut self, stopped: Result<(), Error>) -> Result<(), Error> {
        self.end_envoy(self.attempt.was_live);
        if let Some(narrator) = &mut self.narrator {
            narrator.relay_last_lines();
        }
        if self.attempt.was_rejected {
            return Err(Error::interrupted(format!(
                "Envoy has rejected the filter or the routes of {}. Its own log says why",
                self.source.name()
            )));
        }
        stopped?;
        self.failure.take().map_or(Ok(()), Err)?;

        self.operators = Operators::default();
        self.store_service = None;
        if self.reporter.owes_audit_lines() {
            return Err(Error::interrupted(
                "stopped before all audit lines were printed",
            ));
        }
        self.reporter.event(Event::Stopped);
        Ok(())
    }

    /// `None` if Envoy has no admin interface at a known address.
    pub(super) fn drain_options(&self) -> Option<DrainOptions> {
        Some(DrainOptions {
            admin: self.admin_address()?,
            keep_open: self.stop.keep_open.clone(),
            timeout: self.state().drain_timeout,
            waits_for_all_requests: self.stop.timeout.is_some(),
            gate: self.gate.clone(),
            // That would also close the connections of the built-in execution listener.
            fails_health_check: self.serving.built_in.is_none(),
            has_served: self.admin.is_some(),
        })
    }

    /// Returns once Envoy must stop. SIGINT or SIGQUIT ends the wait.
    fn drain(&mut self, options: &DrainOptions) -> Result<Drained, Error> {
        let start = Instant::now();
        let (sender, messages) = mpsc::channel();
        let supervision = std::thread::current();
        let send = move |message| {
            let _ = sender.send(message);
            supervision.unpark();
        };
        let for_thread = options.clone();
        std::thread::spawn(move || for_thread.drain(&send));

        let mut drained = None;
        loop {
            drained = drained.or_else(|| self.pass_on(&messages));
            let has_ended = self.operators.have_ended() && !self.reporter.owes_audit_lines();
            let has_finished = has_ended || start.elapsed() > options.timeout;
            if let Some(drained) = drained.take_if(|_| has_finished) {
                return Ok(drained);
            }

            match self.tick() {
                Ok(()) | Err(Interruption::EnvoyHangs(_)) => {}
                Err(Interruption::Failed(error)) => return Err(error),
                // What is left may be requests without a claim, such as downloads.
                Err(Interruption::Signal) => {
                    return Ok(wait_for_filter(&options.admin, Instant::now())
                        .map(|()| None)
                        .map_err(|why| format!("a second signal has ended the drain, and {why}")));
                }
            }
        }
    }

    /// Reports the drain's progress, and returns its result once it has one.
    fn pass_on(&mut self, messages: &Receiver<Message>) -> Option<Drained> {
        for message in messages.try_iter() {
            match (message, &mut self.narrator) {
                (Message::Warning(text), _) => self.warn(&text),
                (Message::Waiting(awaited, limit), Some(narrator)) => {
                    narrator.report_wait(awaited, limit)
                }
                (Message::Waiting(awaited, limit), None) => {
                    self.reporter.event(Event::Awaiting { awaited, limit })
                }
                (Message::Unfinished(report), _) => self.reporter.event(Event::Drained(&report)),
                (Message::Drained(drained), _) => return Some(drained),
            }
        }
        None
    }

    /// Ends Envoy, unless it has ended, and kills it if that takes too long. Then it tells the store's
    /// note whether this Envoy `has_written` a record.
    fn end_envoy(&mut self, has_written: bool) {
        self.envoy.signal(Signal::TERM);

        let start = Instant::now();
        while self.envoy.status().is_none() && start.elapsed() < ENVOY_STOP_PATIENCE {
            self.pause(POLL_PAUSE);
        }
        let _ = self.envoy.kill();

        if has_written {
            self.catch_up_on_note();
        }
        if let Some(keeper) = self.keeper.take() {
            keeper.stop(has_written);
        }
    }
}
