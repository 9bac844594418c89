//! Keeps the running configuration in the store's history, and warns of what it does to the records
//! of earlier ones. It has a thread of its own, so a store that is down holds up nothing else.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};

use idempotency_check::{Code, repeats};
use idempotency_protect::journal::{
    Configuration, EarlierSettings, Followed, Journal, Service, TIMEOUT, comparable,
    describe_note_failure,
};
use idempotency_protect::{Effect, effects};
use idempotency_records::store::Store;

const UNREADABLE: &str = "settings that this version doesn't know are gone, so retries of earlier requests may run again";

/// Where the configurations are noted.
pub struct Noting {
    pub store: Store,
    /// How a warning names it.
    pub name: String,
    /// Whether it was gone at the start, which has a warning of its own.
    pub is_lost: bool,
}

pub struct Keeper {
    pub store: Store,
    messages: Sender<Message>,
    /// How many configurations it has yet to take to the store.
    backlog: Arc<AtomicUsize>,
    /// Disconnects when the thread has ended.
    warnings: Receiver<Warnings>,
}

/// The same warnings one by one, and with equal ones grouped.
pub struct Warnings {
    pub each: Vec<String>,
    pub grouped: Vec<String>,
}

enum Message {
    Follow(Entry),
    Stop { has_written: bool },
}

struct Entry {
    service: Service,
    configuration: Configuration,
    /// The changes that the user has accepted.
    accepted: Vec<Code>,
}

/// The thread's part.
struct Writer {
    noting: Noting,
    warnings: Sender<Warnings>,
    backlog: Arc<AtomicUsize>,
    /// The effects that have had their warning, by their IDs and successors.
    told: BTreeSet<(String, Option<String>)>,
    has_compared: bool,
    has_failed: bool,
}

impl Keeper {
    pub fn start(noting: Noting) -> Self {
        let (messages, received) = mpsc::channel();
        let (sender, warnings) = mpsc::channel();
        let keeper = Self {
            store: noting.store.clone(),
            messages,
            backlog: Arc::default(),
            warnings,
        };

        let writer = Writer {
            has_failed: noting.is_lost,
            noting,
            warnings: sender,
            backlog: Arc::clone(&keeper.backlog),
            told: BTreeSet::new(),
            has_compared: false,
        };
        std::thread::spawn(move || writer.keep(&received));
        keeper
    }

    /// Notes that this configuration writes the records from now on.
    pub fn follow(&self, service: Service, configuration: Configuration, accepted: Vec<Code>) {
        self.backlog.fetch_add(1, Ordering::SeqCst);
        let _ = self.messages.send(Message::Follow(Entry {
            service,
            configuration,
            accepted,
        }));
    }

    /// Whether it has noted each configuration, or has tried to.
    pub fn is_idle(&self) -> bool {
        self.backlog.load(Ordering::SeqCst) == 0
    }

    pub fn take_warnings(&self) -> impl Iterator<Item = Warnings> {
        self.warnings.try_iter()
    }

    /// Notes that Envoy has ended. If that takes too long, the entry's lease runs out instead.
    pub fn stop(self, has_written: bool) {
        let _ = self.messages.send(Message::Stop { has_written });
        while self.warnings.recv_timeout(TIMEOUT).is_ok() {}
    }
}

impl Writer {
    /// Notes each configuration, and renews the note until the stop.
    fn keep(mut self, messages: &Receiver<Message>) {
        let Ok(Message::Follow(mut entry)) = messages.recv() else {
            return;
        };
        let mut journal = Journal::new(self.noting.store.clone(), entry.service.clone());
        let mut is_new = true;

        let has_written = loop {
            let followed = journal.follow(&entry.configuration, &entry.accepted);
            self.report(followed, &entry.configuration, is_new);
            if std::mem::take(&mut is_new) {
                self.backlog.fetch_sub(1, Ordering::SeqCst);
            }

            match messages.recv_timeout(journal.pause(self.has_failed)) {
                Ok(Message::Follow(next)) => {
                    journal.set_service(next.service.clone());
                    (entry, is_new) = (next, true);
                }
                Ok(Message::Stop { has_written }) => break has_written,
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => break true,
            }
        };

        // The store may be back, and have records of this configuration.
        if self.has_failed && has_written {
            journal.follow(&entry.configuration, &entry.accepted);
        }
        journal.leave(&entry.configuration, has_written);
    }

    fn report(&mut self, followed: Followed, configuration: &Configuration, is_new: bool) {
        let Followed { earlier, failure } = followed;
        let had_failed = std::mem::replace(&mut self.has_failed, failure.is_some());
        if let Some(failure) = failure.filter(|_| !had_failed) {
            let each = vec![describe_note_failure(&failure)];
            let grouped = each.clone();
            let _ = self.warnings.send(Warnings { each, grouped });
        }

        // `decide` has compared a reload with this service's own entries. Other instances warn of
        // their own changes.
        let has_compared = self.has_compared;
        let is_news = |earlier: &&EarlierSettings| !has_compared || (is_new && earlier.is_doubtful);
        for earlier in earlier.iter().filter(is_news) {
            // A store that was away has refused nothing.
            let was_checked = !had_failed;
            self.warn_of_effects(earlier, configuration, was_checked);
        }
        self.has_compared |= !self.has_failed || !earlier.is_empty();
    }

    fn warn_of_effects(
        &mut self,
        earlier: &EarlierSettings,
        current: &Configuration,
        was_checked: bool,
    ) {
        let Some(current) = comparable(&current.json) else {
            return;
        };
        let mut found = match &earlier.config {
            Some(config) => effects(config, &current),
            None => vec![Effect {
                id: String::new(),
                text: UNREADABLE.to_owned(),
                fact: UNREADABLE.to_owned(),
                successor: None,
                needs_acceptance: false,
            }],
        };
        found.retain(|effect| {
            self.told
                .insert((effect.id.clone(), effect.successor.clone()))
        });

        let describe = |effect: &Effect| {
            let advice = match (earlier.is_doubtful, was_checked && effect.needs_acceptance) {
                (false, true) => {
                    "That change was accepted. This warning ends when those records have expired"
                }
                (false, false) => {
                    "If this change is a slip, as after a checkout of older files, stop now and undo it; if it undoes a slip, go on"
                }
                (true, _) => {
                    "If this change is a slip, stop now and undo it; if it undoes a slip, or if that one belongs to another \
                     service with the same upstream, go on"
                }
            };
            format!(
                "{} may have live records of an earlier configuration. Since that one, {}. {advice}",
                self.noting.name, effect.text
            )
        };
        let place = |effect: &Effect| effect.successor.as_ref().map(|name| format!("rule {name}"));

        let groups = repeats::group(&Vec::from_iter(&found), |effect| &effect.fact);
        let grouped = groups
            .iter()
            .map(|group| describe(group.first) + &group.describe_others(place));
        let _ = self.warnings.send(Warnings {
            each: found.iter().map(describe).collect(),
            grouped: grouped.collect(),
        });
    }
}
