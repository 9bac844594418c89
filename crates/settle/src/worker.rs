//! The thread that works with the store. It never waits for the service: replies come to it as messages.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender};
use std::time::Instant;

use idempotency_records::clock;
use idempotency_records::record::{DENIED, Found};
use idempotency_records::{Error, ErrorKind, seal};
use tokio::runtime::Handle;

use crate::agenda::{Agenda, Item};
use crate::client::{Client, Reply};
use crate::ledger::Ledger;
use crate::metrics::{Metrics, Outcome};
use crate::pass::{PAUSE, Pass};
use crate::question::{Question, digits, subject};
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
    /// It overtakes the replies in front of [`Message::Stop`], each of which could wait for a store that is down.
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
    callers: RandomState,
    has_met_foreign: bool,
}

impl Worker {
    pub fn new(links: Links, rules: Rules, ledger: Ledger, warnings: Warnings) -> Self {
        rules.gaps.iter().for_each(|gap| warnings.always(gap));
        let now = clock::now();
        let (agenda, callers) = (Agenda::new(now), RandomState::new());
        Self {
            links,
            rules,
            ledger,
            warnings,
            agenda,
            pass: None,
            next_pass: now,
            callers,
            has_met_foreign: false,
        }
    }

    pub fn run(mut self, inbox: &Receiver<Message>) {
        while !self.links.is_stopping.load(Ordering::Relaxed) {
            let step_due = self.step_due();
            let due = self
                .agenda
                .next_due()
                .map_or(step_due, |question| question.min(step_due));
            match inbox.recv_timeout(due.saturating_duration_since(clock::now())) {
                Ok(Message::Replied(replied)) => self.conclude(&replied.0, replied.1),
                Ok(Message::Configured(json)) => self.configure(&json),
                Ok(Message::Stop) => break,
                Err(_) => {
                    if let Some(item) = self.agenda.take(clock::now()) {
                        self.ask(item);
                    }
                    if step_due <= clock::now()
                        && let Err(error) = self.step()
                    {
                        (self.pass, self.next_pass) = (None, clock::now() + PAUSE);
                        self.links.metrics.end_pass(None);
                        self.warnings.rarely(&error.message, None);
                    }
                }
            }
        }
    }

    fn configure(&mut self, json: &str) {
        match Rules::load(json) {
            // `run` refuses such a file, and goes on with the former prefix.
            Ok(rules) if rules.key_prefix != self.rules.key_prefix => {
                self.warnings
                    .always("it keeps the rules that it has: another key_prefix needs a restart");
            }
            Ok(rules) => {
                let new_gaps = rules
                    .gaps
                    .iter()
                    .filter(|gap| !self.rules.gaps.contains(gap));
                new_gaps.for_each(|gap| self.warnings.always(gap));
                self.rules = rules;
            }
            Err(why) => self
                .warnings
                .always(&format!("it keeps the rules that it has: {why}")),
        }
    }

    fn step_due(&self) -> Instant {
        let Some(pass) = &self.pass else {
            return self.next_pass;
        };
        clock::now() + pass.wait(&self.ledger.pace).unwrap_or_default()
    }

    /// Begins a pass, continues it, or ends it.
    fn step(&mut self) -> Result<(), Error> {
        let Some(mut pass) = self.pass.take() else {
            self.pass = Some(Pass::begin(&self.ledger.store, &self.rules.key_prefix)?);
            return Ok(());
        };
        for mut found in pass.step(&mut self.ledger.pace)? {
            if found.is_denied() {
                return Err(Error::store(format!("a record is unreadable: {DENIED}")));
            }
            if !self.rules.is_orphan(&found) && !self.rules.is_open(&found) {
                continue;
            }
            seal::reveal_labels(&mut found, &self.rules.keys);
            if self.rules.is_foreign(&found) {
                if !std::mem::replace(&mut self.has_met_foreign, true) {
                    self.warnings.always(FOREIGN);
                }
                continue;
            }
            pass.count(&found);
            if self.rules.is_orphan(&found) {
                let text = "it is abandoned, and the configuration lacks its rule, so an operator has to resolve it";
                self.warnings.rarely(text, Some(digits(&found)));
            } else if let Some(item) = self.item(&found) {
                self.agenda.see(item, clock::now());
            }
        }
        if pass.wait(&self.ledger.pace).is_some() {
            self.pass = Some(pass);
            return Ok(());
        }
        let (census, next_pass) = pass.end();
        self.next_pass = next_pass;
        self.links.metrics.end_pass(Some(census));
        self.agenda.end_pass();
        Ok(())
    }

    /// The records of a rule that name no caller count as one caller's.
    fn item(&self, found: &Found) -> Option<Item> {
        let caller = found.labels.texts("caller");
        let caller = self
            .callers
            .hash_one((&caller, caller.is_empty().then_some(&found.rule)));
        Some(Item {
            subject: subject(found),
            store_key: *seal::identity(found).ok()?.0.bytes(),
            caller,
        })
    }

    /// It reads the record again, because the pass may be long ago.
    fn ask(&mut self, item: Item) {
        let key = [&*self.rules.key_prefix, &hex::encode(item.store_key)].concat();
        let mut found = match self.ledger.read(&key) {
            Ok(Some(found)) if subject(&found) == item.subject && self.rules.is_open(&found) => {
                found
            }
            Ok(_) => return self.agenda.forget(&item.subject),
            Err(error) => {
                self.warnings.rarely(&error.message, None);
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
                "its labels are encrypted with the key {id:?}, and protect.keys has none that opens them, so the question lacks them"
            );
            self.warnings.rarely(&text, Some(digits(&found)));
        }
        let question = Question::about(&found, clock::unix_ms());
        let most_bytes = self
            .rules
            .of(&found)
            .map_or(0, |rule| rule.max_response_body_bytes);
        let (client, outbox) = (self.links.client.clone(), self.links.outbox.clone());
        self.links.runtime.spawn(async move {
            let reply = client.ask(question, most_bytes).await;
            let _ = outbox.send(Message::Replied(Box::new((found, reply))));
        });
    }

    fn conclude(&mut self, asked: &Found, reply: Result<Reply, String>) {
        let (outcome, warning) = match reply.map(|reply| decide(reply, asked, self.rules.of(asked)))
        {
            Ok(Verdict::Complete(answer)) => {
                match self
                    .ledger
                    .complete(asked, &answer, &self.rules.keys, &self.warnings)
                {
                    Ok(()) => (Outcome::Completed, None),
                    // An operator, a second instance or the execution itself came first.
                    Err(error) if error.kind == ErrorKind::Changed => (Outcome::NotStored, None),
                    Err(error) => (Outcome::NotStored, Some(error.to_string())),
                }
            }
            Ok(Verdict::Open) => (Outcome::Open, None),
            Ok(Verdict::Declined(why)) => (
                Outcome::Declined,
                Some(format!("the answer is not stored: {why}")),
            ),
            Ok(Verdict::Error(status)) => (
                Outcome::Error,
                Some(format!(
                    "the service has answered {status}, without outcome=complete"
                )),
            ),
            Err(why) => (Outcome::Error, Some(why)),
        };
        if let Some(warning) = warning {
            self.warnings.rarely(&warning, Some(digits(asked)));
        }
        self.links.metrics.count(outcome);
        if outcome == Outcome::Completed {
            self.agenda.forget(&subject(asked));
        } else {
            self.agenda.postpone(&subject(asked), clock::now());
        }
    }
}
