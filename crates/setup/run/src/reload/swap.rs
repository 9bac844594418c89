//! Replaces Envoy's files one after another, and puts them back if Envoy rejects one.

#![allow(
    clippy::disallowed_methods,
    reason = "a real process runs in real time"
)]

use std::time::{Duration, Instant};

use envoy_admin::Admin;

use super::counters::Counters;
use super::folder::PrivateFolder;
use crate::split::PartKind as Content;
use crate::supervisor::{Interruption, Kind, Supervisor};

/// Twice the time after which Envoy, by default, stops waiting for a cluster's hosts.
const WARMING_PATIENCE: Duration = Duration::from_secs(30);

/// The new text of one file.
pub struct Update {
    pub content: Content,
    pub file: String,
    /// What stands before the names of its counters, with the final dot.
    pub stats: String,
    pub text: String,
    /// The text that undoes it.
    pub previous_text: String,
}

/// Numbers the texts of the filter. Envoy reuses the filter of a text that it still knows, and can
/// then end that filter's executions early. So even an undone change needs a text of its own.
#[derive(Default)]
pub struct Versions(usize);

/// Why Envoy doesn't have the change. Each text is a clause.
pub enum Failure {
    /// Nothing was changed. Envoy would take the files, but no client would get their rules.
    Draining,
    /// Envoy serves with its earlier configuration.
    Rejected(String),
    /// The same, although Envoy has found no fault in the change.
    Impossible(String),
    /// Envoy may have a part of the change.
    Unknown(String),
}

struct Swapper<'a, K> {
    supervisor: &'a mut Supervisor,
    kind: &'a mut K,
    admin: &'a Admin,
    folder: &'a PrivateFolder,
}

/// What ends a swap before its last step.
enum Halt {
    Failed(Failure),
    Interrupted(Interruption),
}

impl Versions {
    /// Returns an unused number. The files of the start have 0.
    pub const fn take(&mut self) -> usize {
        self.0 += 1;
        self.0
    }

    /// Whether Envoy has had only the files of the start.
    pub const fn is_first(&self) -> bool {
        self.0 == 0
    }
}

impl From<Interruption> for Halt {
    fn from(interruption: Interruption) -> Self {
        match interruption {
            Interruption::EnvoyHangs(_) => {
                Self::Failed(Failure::Unknown("Envoy did not answer".to_owned()))
            }
            Interruption::Signal | Interruption::Failed(_) => Self::Interrupted(interruption),
        }
    }
}

/// Gives Envoy the `updates` in their order, and returns once it uses the last.
///
/// Their order must be safe after each of them, since requests arrive in between, and a signal
/// leaves Envoy with those that it has by then.
pub fn swap(
    supervisor: &mut Supervisor,
    kind: &mut impl Kind,
    admin: &Admin,
    folder: &PrivateFolder,
    updates: &[Update],
) -> Result<Result<(), Failure>, Interruption> {
    let mut swapper = Swapper {
        supervisor,
        kind,
        admin,
        folder,
    };

    match swapper.check(updates).and_then(|()| swapper.apply(updates)) {
        Ok(()) => Ok(Ok(())),
        Err(Halt::Failed(failure)) => Ok(Err(failure)),
        Err(Halt::Interrupted(interruption)) => Err(interruption),
    }
}

impl<K: Kind> Swapper<'_, K> {
    fn check(&mut self, updates: &[Update]) -> Result<(), Halt> {
        let counters = self.wait_until(|_| true).map_err(|halt| match halt {
            // Nothing has changed yet.
            Halt::Failed(Failure::Unknown(why)) => Halt::Failed(Failure::Impossible(why)),
            Halt::Failed(_) | Halt::Interrupted(_) => halt,
        })?;
        if counters.is_draining() {
            return Err(Halt::Failed(Failure::Draining));
        }

        // Envoy has read each file at its start.
        let is_hidden = |update: &&Update| counters.loads(&update.stats).accepted == 0;
        match updates.iter().find(is_hidden) {
            Some(hidden) => Err(Halt::Failed(Failure::Impossible(format!(
                "Envoy's statistics lack {}update_success, which shows whether it has taken a change",
                hidden.stats
            )))),
            None => Ok(()),
        }
    }

    fn apply(&mut self, updates: &[Update]) -> Result<(), Halt> {
        let mut done = Vec::new();

        for update in updates {
            match self.load(update, &update.text) {
                Ok(()) => done.push(update),
                Err(Halt::Failed(failure @ Failure::Rejected(_))) => {
                    self.restore(update)?;
                    return Err(self.roll_back(&done, failure));
                }
                Err(Halt::Failed(failure @ Failure::Impossible(_))) => {
                    return Err(self.roll_back(&done, failure));
                }
                Err(halt) => return Err(halt),
            }
        }
        Ok(())
    }

    /// Puts a rejected file back. Envoy keeps the valid clusters of such a file, and its dump may
    /// show a rejected filter. No request gets either, so a second rejection does no harm.
    fn restore(&mut self, update: &Update) -> Result<(), Halt> {
        match self.offer(update, &update.previous_text) {
            Ok(_) | Err(Halt::Failed(Failure::Rejected(_) | Failure::Impossible(_))) => Ok(()),
            Err(halt) => Err(halt),
        }
    }

    /// Undoes the updates that are `done`, the last one first. Returns `failure` if that works.
    fn roll_back(&mut self, done: &[&Update], failure: Failure) -> Halt {
        // A payment that has taken a new route for clients still needs what that route leads to.
        let has_new_routes = done.iter().any(|update| update.content == Content::Routes);
        let is_needed = |update: &Update| {
            has_new_routes && matches!(update.content, Content::Clusters | Content::ExecutionRoutes)
        };

        let mut to_undo = done.iter().rev().filter(|update| !is_needed(update));
        match to_undo.try_for_each(|update| self.load(update, &update.previous_text)) {
            Ok(()) => Halt::Failed(failure),
            Err(Halt::Failed(Failure::Rejected(why) | Failure::Impossible(why))) => {
                Halt::Failed(Failure::Unknown(format!(
                    "a part of the change has failed, and so has the return to the earlier configuration: {why}"
                )))
            }
            Err(halt) => halt,
        }
    }

    /// Gives Envoy one text, and waits until requests get it.
    fn load(&mut self, update: &Update, text: &str) -> Result<(), Halt> {
        let before = self.offer(update, text)?.loads(&update.stats);

        match update.content {
            Content::Clusters => self.wait_for_clusters(),
            Content::Filter => self
                .wait_until(|now| now.loads(&update.stats).in_workers > before.in_workers)
                .map(drop),
            // Each worker takes the tables in the order in which Envoy has accepted them.
            Content::ExecutionRoutes | Content::Routes => Ok(()),
        }
    }

    /// Writes one text, and waits until Envoy has accepted it. Returns the counters from before.
    fn offer(&mut self, update: &Update, text: &str) -> Result<Counters, Halt> {
        let counters = self.wait_until(|_| true)?;
        let before = counters.loads(&update.stats);

        self.folder
            .write(&update.file, text)
            .map_err(|error| Halt::Failed(Failure::Impossible(error.message)))?;
        let after = self.wait_until(|now| {
            let now = now.loads(&update.stats);
            now.accepted > before.accepted || now.rejected > before.rejected
        })?;

        if after.loads(&update.stats).rejected > before.rejected {
            let why = format!(
                "it has refused {}, and its log says why",
                describe(update.content)
            );
            return Err(Halt::Failed(Failure::Rejected(why)));
        }
        Ok(counters)
    }

    fn wait_for_clusters(&mut self) -> Result<(), Halt> {
        let start = Instant::now();
        let counters = self
            .wait_until(|now| !now.has_warming_cluster() || start.elapsed() > WARMING_PATIENCE)?;

        if counters.has_warming_cluster() {
            return Err(Halt::Failed(Failure::Rejected(format!(
                "after {} s, a new cluster still waits for its hosts or for their first health check",
                WARMING_PATIENCE.as_secs()
            ))));
        }
        Ok(())
    }

    fn wait_until(&mut self, is_done: impl Fn(&Counters) -> bool) -> Result<Counters, Halt> {
        let admin = self.admin;
        let probe = |_: &K| Counters::read(admin).filter(&is_done);

        Ok(self.supervisor.wait_for_envoy(self.kind, probe)?)
    }
}

const fn describe(content: Content) -> &'static str {
    match content {
        Content::Clusters => "the clusters",
        Content::Filter => "the filter",
        Content::ExecutionRoutes | Content::Routes => "the routes",
    }
}
