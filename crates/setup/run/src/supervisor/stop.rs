//! Stops Envoy without losing a result.

use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};

use envoy_admin::drain::wait_for_filter;
use rustix::process::Signal;

use super::drain::{DrainOptions, Drained, Message};
use super::{Interruption, Kind, Phase, Step, Supervisor};
use crate::error::Error;

/// A program that passes a signal on, such as `make` or `timeout`, makes the first one arrive twice
/// within this time.
const REPEATED_SIGNAL: Duration = Duration::from_millis(200);
/// Envoy writes out its access logs, and doesn't wait for requests.
const ENVOY_STOP_PATIENCE: Duration = Duration::from_secs(10);
const POLL_PAUSE: Duration = Duration::from_millis(20);

impl Supervisor {
    /// Lets the running payments finish and be stored, and ends Envoy.
    pub(super) fn stop<K: Kind>(&mut self, kind: &mut K) -> Result<(), Error> {
        self.phase = Phase::Stopping;
        if let Some(probes) = &self.probes {
            probes.set_stopping();
        }
        std::thread::sleep(REPEATED_SIGNAL);
        self.signals.begin_drain();
        kind.observe(Step::Stopping);

        let drained = match kind.drain_options() {
            Some(options) => self.drain(kind, &options)?,
            None => Ok(None),
        };

        // A payment may begin on an idle connection at any moment, so the report comes later.
        kind.observe(Step::EndingEnvoy);
        self.end_envoy(kind);

        let report = drained.map_err(|why| {
            Error::interrupted(format!(
                "stopped before all results were stored, which may have cut off payments: {why}\n  -> once their \
                 claims have expired, find them with `idempotency list --state abandoned`"
            ))
        })?;
        if let Some(report) = report {
            kind.observe(Step::Drained(&report));
        }
        Ok(())
    }

    /// Returns once Envoy must stop. SIGINT or SIGQUIT ends the wait.
    fn drain<K: Kind>(&mut self, kind: &mut K, options: &DrainOptions) -> Result<Drained, Error> {
        let start = Instant::now();
        let (sender, messages) = mpsc::channel();
        let supervision = std::thread::current();
        let send = move |message| {
            let _ = sender.send(message);
            supervision.unpark();
        };
        let for_thread = options.clone();
        std::thread::spawn(move || for_thread.drain(K::REFUSAL_KEY, &send));

        let mut drained = None;
        loop {
            drained = drained.or_else(|| pass_on(&messages, kind));
            let has_finished = kind.has_finished() || start.elapsed() > options.timeout;
            if let Some(drained) = drained.take_if(|_| has_finished) {
                return Ok(drained);
            }

            match self.tick(kind) {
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

    /// Ends Envoy, unless it has ended, and kills it if that takes too long.
    pub(super) fn end_envoy(&mut self, kind: &mut impl Kind) {
        self.envoy.signal(Signal::TERM);

        let start = Instant::now();
        while self.envoy.status().is_none() && start.elapsed() < ENVOY_STOP_PATIENCE {
            kind.pause(POLL_PAUSE);
        }
        let _ = self.envoy.kill();
    }
}

/// Tells the kind of the drain's progress, and returns its result once it has one.
fn pass_on(messages: &Receiver<Message>, kind: &mut impl Kind) -> Option<Drained> {
    for message in messages.try_iter() {
        match message {
            Message::Warning(text) => kind.observe(Step::Warning(&text)),
            Message::Waiting(awaited, left) => kind.observe(Step::Waiting(awaited, left)),
            Message::Unfinished(report) => kind.observe(Step::Drained(&report)),
            Message::Drained(drained) => return Some(drained),
        }
    }
    None
}
