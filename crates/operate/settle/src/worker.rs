//! The thread that works with the store. It never waits for the service: replies come to it as
//! messages.
//!
//! An open record is a failed or abandoned one whose retries are refused until someone decides its
//! outcome. A pass scans the store for such records, in steps, and puts them on the agenda.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender};
use std::time::Instant;

use idempotency_records::answer::Answer;
use idempotency_records::clock;
use idempotency_records::record::{Found, Obstacle};
use idempotency_records::ring::Ring;
use idempotency_records::{Error, ErrorKind, seal};
use tokio::runtime::Handle;

use crate::agenda::{Agenda, Item};
use crate::client::{Client, Reply};
use crate::ledger::Ledger;
use crate::metrics::{Metrics, Outcome};
use crate::pass::{PAUSE, Pass};
use crate::query::{StatusQuery, subject};
use crate::rules::Rules;
use crate::verdict::{Verdict, decide};
use crate::warnings::Warnings;

const FOREIGN: &str = "it skips the records that these rules can't have made: those of another application on this store, or of an \
                       earlier namespace or scope";

pub enum Message {
    Replied(Box<(Found, Result<Reply, String>)>),
    /// A new configuration, as JSON.
    Configured(String),
    Stop,
}

/// What the worker shares with other threads.
pub struct Links {
    pub client: Client,
    pub runtime: Handle,
    pub outbox: Sender<Message>,
    pub metrics: Arc<Metrics>,
    /// This flag overtakes the replies in front of [`Message::Stop`], each of which could wait for
    /// a store that is down.
    pub is_stopping: Arc<AtomicBool>,
}

pub struct Worker {
    links: Links,
    rules: Rules,
    ledger: Ledger,
    warnings: Warnings,
    agenda: Agenda,
    pass: Option<Pass>,
    next_pass: Instant,
    /// `None` for a database.
    ring: Option<Ring>,
    caller_hasher: RandomState,
    has_warned_of_foreign: bool,
}

impl Worker {
    pub fn new(links: Links, rules: Rules, ledger: Ledger, warnings: Warnings) -> Self {
        for warning in &rules.warnings {
            warnings.warn(warning);
        }

        let now = clock::now();
        Self {
            ring: Ring::for_store(&ledger.store, &rules.key_prefix),
            links,
            rules,
            ledger,
            warnings,
            agenda: Agenda::new(now),
            pass: None,
            next_pass: now,
            caller_hasher: RandomState::new(),
            has_warned_of_foreign: false,
        }
    }

    /// Handles messages until it is stopped. Whenever none is waiting, it sends the status queries
    /// and takes the steps that are due.
    pub fn run(mut self, inbox: &Receiver<Message>) {
        while !self.links.is_stopping.load(Ordering::Relaxed) {
            let step_at = self.next_step_at();
            let ring_at = self.next_ring_step_at();
            let due = [self.agenda.next_due(), ring_at]
                .into_iter()
                .flatten()
                .fold(step_at, Instant::min);

            match inbox.recv_timeout(due.saturating_duration_since(clock::now())) {
                Ok(Message::Replied(replied)) => {
                    let (asked, reply) = *replied;
                    self.handle_reply(&asked, reply);
                }
                Ok(Message::Configured(json)) => self.configure(&json),
                Ok(Message::Stop) => break,
                Err(_) => self.do_due_work(step_at, ring_at),
            }
        }
    }

    /// Sends the next status query and takes the next steps of the pass and the ring, each if it is
    /// due.
    fn do_due_work(&mut self, step_at: Instant, ring_at: Option<Instant>) {
        if let Some(item) = self.agenda.take(clock::now()) {
            self.ask(item);
        }

        if step_at <= clock::now()
            && let Err(error) = self.step()
        {
            self.pass = None;
            self.next_pass = clock::now() + PAUSE;
            self.links.metrics.end_pass(None);
            self.warnings.warn_throttled(&error.message, None);
        } else if ring_at.is_some_and(|at| at <= clock::now()) {
            self.read_ring();
        }
    }

    fn next_ring_step_at(&self) -> Option<Instant> {
        let wait = self.ring.as_ref()?.time_to_next_step(&self.ledger.pace);
        Some(clock::now() + wait)
    }

    /// Puts the records that the ring's next entries name on the agenda. An error is ignored: the
    /// pass finds these records too, and reports a store that is down.
    fn read_ring(&mut self) {
        let Some(ring) = &mut self.ring else {
            return;
        };
        let hints = ring.step(&|_| true).unwrap_or_default();
        ring.charge(&mut self.ledger.pace);

        for mut found in hints.found.into_iter().rev() {
            seal::reveal_labels(&mut found, &self.rules.keys);
            if !self.rules.is_open(&found) || self.rules.is_foreign(&found) {
                continue;
            }

            match self.item(&found) {
                Some(item) if hints.is_newest => self.agenda.note_recent(item, clock::now()),
                Some(item) => self.agenda.note_found(item, clock::now()),
                None => {}
            }
        }
    }

    /// Switches to the rules in `json`, and shows those of their warnings that are new. It keeps
    /// the old rules if the new ones are invalid or have another key prefix.
    fn configure(&mut self, json: &str) {
        match Rules::load(json) {
            // `run` refuses such a file, and goes on with the former prefix.
            Ok(rules) if rules.key_prefix != self.rules.key_prefix => {
                self.warnings
                    .warn("it keeps the rules that it has: another key_prefix needs a restart");
            }
            Ok(rules) => {
                for warning in &rules.warnings {
                    if !self.rules.warnings.contains(warning) {
                        self.warnings.warn(warning);
                    }
                }
                self.rules = rules;
            }
            Err(why) => self
                .warnings
                .warn(&format!("it keeps the rules that it has: {why}")),
        }
    }

    /// Returns when the current pass may take its next step, or the next pass may begin.
    fn next_step_at(&self) -> Instant {
        let Some(pass) = &self.pass else {
            return self.next_pass;
        };
        clock::now()
            + pass
                .time_to_next_step(&self.ledger.pace)
                .unwrap_or_default()
    }

    /// Begins a pass, continues it, or ends it.
    fn step(&mut self) -> Result<(), Error> {
        let Some(mut pass) = self.pass.take() else {
            self.pass = Some(Pass::begin(&self.ledger.store, &self.rules.key_prefix)?);
            return Ok(());
        };

        for found in pass.step(&mut self.ledger.pace)? {
            self.visit(found, &mut pass)?;
        }
        if pass.time_to_next_step(&self.ledger.pace).is_some() {
            self.pass = Some(pass);
            return Ok(());
        }

        let (census, next_pass) = pass.end();
        self.next_pass = next_pass;
        self.links.metrics.end_pass(Some(census));
        self.agenda.end_pass();
        Ok(())
    }

    /// Counts a record that `pass` has found, and puts it on the agenda, if it is open and this
    /// application's.
    fn visit(&mut self, mut found: Found, pass: &mut Pass) -> Result<(), Error> {
        if found.is_denied() {
            return Err(Error::store(format!(
                "a record is unreadable: {}",
                Obstacle::Denied
            )));
        }
        // An orphan is abandoned under a rule that no longer exists. It is counted like an open
        // record, but never asked about.
        if !self.rules.is_orphan(&found) && !self.rules.is_open(&found) {
            return Ok(());
        }

        seal::reveal_labels(&mut found, &self.rules.keys);
        if self.rules.is_foreign(&found) {
            if !self.has_warned_of_foreign {
                self.has_warned_of_foreign = true;
                self.warnings.warn(FOREIGN);
            }
            return Ok(());
        }

        pass.count(&found);
        if self.rules.is_orphan(&found) {
            let text = "it is abandoned, and the configuration lacks its rule, so an operator has to resolve it";
            self.warn_about(&found, text);
        } else if let Some(item) = self.item(&found) {
            self.agenda.note_found(item, clock::now());
        }
        Ok(())
    }

    /// Builds the agenda's item for a record, or returns `None` if its key or fingerprint is
    /// malformed. The records of a rule that name no caller count as one caller's.
    fn item(&self, found: &Found) -> Option<Item> {
        let (store_key, _) = seal::identity(found).ok()?;

        let caller = found.labels.texts("caller");
        let rule = caller.is_empty().then_some(&found.rule);

        Some(Item {
            subject: subject(found),
            store_key: *store_key.bytes(),
            caller: self.caller_hasher.hash_one((&caller, rule)),
        })
    }

    /// Sends the status query about a record. It reads the record again, because the pass may be
    /// long ago.
    fn ask(&mut self, item: Item) {
        let key = [&*self.rules.key_prefix, &hex::encode(item.store_key)].concat();
        let mut found = match self.ledger.read(&key) {
            Ok(Some(found)) if subject(&found) == item.subject && self.rules.is_open(&found) => {
                found
            }
            Ok(_) => return self.agenda.forget(&item.subject),
            Err(error) => {
                self.warnings.warn_throttled(&error.message, None);
                return self.agenda.postpone(&item.subject, clock::now());
            }
        };

        seal::reveal_labels(&mut found, &self.rules.keys);
        // The configuration may have changed since the pass.
        if self.rules.is_foreign(&found) {
            return self.agenda.forget(&item.subject);
        }
        if let Some(id) = found.labels.sealed_with() {
            let text = format!(
                "its labels are encrypted with the key {id:?}, and protect.keys has none that opens them, so the status query lacks them"
            );
            self.warn_about(&found, &text);
        }

        let query = StatusQuery::about(&found, clock::unix_ms());
        let max_bytes = self
            .rules
            .enforced_rule(&found)
            .map_or(0, |rule| rule.max_response_body_bytes);
        let client = self.links.client.clone();
        let outbox = self.links.outbox.clone();
        self.links.runtime.spawn(async move {
            let reply = client.ask(query, max_bytes).await;
            let _ = outbox.send(Message::Replied(Box::new((found, reply))));
        });
    }

    /// Acts on the reply to a status query: stores the answer or warns, and counts the outcome.
    /// Unless the record is completed, it is asked about again later.
    fn handle_reply(&mut self, asked: &Found, reply: Result<Reply, String>) {
        let verdict = reply.map(|reply| decide(reply, asked, self.rules.enforced_rule(asked)));
        let outcome = match verdict {
            Ok(Verdict::Complete(answer)) => self.complete(asked, &answer),
            Ok(Verdict::Open) => Outcome::Open,
            Ok(Verdict::Declined(why)) => {
                self.warn_about(asked, &format!("the answer is not stored: {why}"));
                Outcome::Declined
            }
            Ok(Verdict::Error(status)) => {
                let text = format!("the service has answered {status}, without outcome=complete");
                self.warn_about(asked, &text);
                Outcome::Error
            }
            Err(why) => {
                self.warn_about(asked, &why);
                Outcome::Error
            }
        };

        self.links.metrics.count(outcome);
        if outcome == Outcome::Completed {
            self.agenda.forget(&subject(asked));
        } else {
            self.agenda.postpone(&subject(asked), clock::now());
        }
    }

    /// Stores the service's answer.
    fn complete(&mut self, asked: &Found, answer: &Answer) -> Outcome {
        let stored = self
            .ledger
            .complete(asked, answer, &self.rules.keys, &self.warnings);
        match stored {
            Ok(()) => Outcome::Completed,
            // An operator, a second instance or the execution itself came first.
            Err(error) if error.kind == ErrorKind::Changed => Outcome::NotStored,
            Err(error) => {
                self.warn_about(asked, &error.to_string());
                Outcome::NotStored
            }
        }
    }

    fn warn_about(&mut self, record: &Found, text: &str) {
        self.warnings.warn_throttled(text, Some(record.record_id()));
    }
}
