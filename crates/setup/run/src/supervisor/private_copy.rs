//! The split copy of the configuration that Envoy runs.
//!
//! The listeners never change, so no connection closes, and the next request on each gets the new
//! rules.

use std::ffi::OsString;
use std::time::{Duration, Instant};

use envoy_admin::Admin;
use idempotency_protect::split::{BOOTSTRAP, Controls, Part, PartKind, Split, Swap};
use idempotency_protect::{Obstacle, Protected, stop_limit};
use tempfile::TempPath;

use super::counters::Counters;
use super::watchers::check_watchers;
use crate::Error;
use crate::private_folder::PrivateFolder;

/// For the filters in front of ours, which may hold a request after Envoy has chosen its route.
const ROUTE_MARGIN: Duration = Duration::from_secs(30);

pub struct PrivateCopy<'a> {
    pub folder: &'a PrivateFolder,
    pub split: Split,
    /// How many texts Envoy has got since its start. It reuses the filter of a text that it still
    /// knows, and can then end that filter's executions early. So each text has a number of its own.
    versions: usize,
    /// How long a payment may need its route, under any configuration so far.
    route_life: Duration,
    /// When the execution listener's earlier routes may go. `None` if it has none.
    earlier_routes_end: Option<Instant>,
}

/// The new text of one file. Each draft is taken once.
pub struct Update {
    pub part: Part,
    pub draft: Option<TempPath>,
    /// The text that undoes it.
    pub previous_draft: Option<TempPath>,
}

impl<'a> PrivateCopy<'a> {
    /// Writes the copy into `folder`. `arguments` are those that Envoy gets.
    pub fn create(
        protected: &Protected,
        folder: &'a PrivateFolder,
        arguments: &[OsString],
        controls: Option<&Controls<'_>>,
    ) -> Result<Self, Obstacle> {
        let split = protected.split(folder.root(), arguments)?;
        let runtime = controls.and_then(|controls| controls.runtime);
        check_watchers(split.parts.len() + usize::from(runtime.is_some()), folder)?;

        let write = |name: &str, text: &str| {
            folder
                .write(name, text)
                .map_err(|error| Obstacle::Machine(error.message))
        };
        match controls {
            Some(controls) => write(BOOTSTRAP, &controls.add_to(split.bootstrap.as_bytes())?)?,
            None => write(BOOTSTRAP, &split.bootstrap)?,
        }
        for part in &split.parts {
            write(&part.file, &part.content(0))?;
        }

        Ok(Self {
            folder,
            split,
            versions: 0,
            route_life: route_life(protected),
            earlier_routes_end: None,
        })
    }

    /// Whether Envoy has accepted each file at its start. It starts even if it has rejected one.
    /// `None` if it doesn't answer.
    pub fn is_loaded(&self, admin: &Admin) -> Option<bool> {
        let counters = Counters::read(admin)?;
        let mut parts = self.split.parts.iter();

        Some(parts.all(|part| counters.loads(&part.stats).accepted > 0))
    }

    /// Writes the texts that give Envoy these `parts`, and those that undo them. So a disk that fills up
    /// can't stop a change halfway.
    pub fn updates(&mut self, parts: &[Part]) -> Result<Vec<Update>, Error> {
        let mut updates = Vec::new();

        for (index, part) in parts.iter().enumerate() {
            let mut earlier_steps = parts.iter().take(index);
            let previous = earlier_steps
                .rfind(|earlier| earlier.file == part.file)
                .or_else(|| self.split.part(&part.file));

            updates.push(Update {
                part: part.clone(),
                draft: Some(self.folder.draft(part.content(self.versions + 1))?),
                previous_draft: Some(
                    self.folder
                        .draft(previous.unwrap_or(part).content(self.versions + 2))?,
                ),
            });
            self.versions += 2;
        }
        Ok(updates)
    }

    /// Notes that Envoy has had routes for `protected`, so that payments may still need other routes
    /// than the current ones.
    pub fn keep_earlier_routes(&mut self, protected: &Protected) {
        self.route_life = self.route_life.max(route_life(protected));
        self.earlier_routes_end = Instant::now().checked_add(self.route_life);
    }

    /// Returns the swap that removes the earlier routes, once no payment can need them.
    pub fn take_due_removal(&mut self) -> Option<Swap> {
        self.earlier_routes_end
            .take_if(|end| *end <= Instant::now())?;
        let next = self.split.without_earlier_routes().next;

        // A rollback may have left routes in a table of which the split knows no change.
        let mut parts = next.parts.clone();
        parts.retain(|part| part.kind == PartKind::ExecutionRoutes);
        Some(Swap { parts, next })
    }
}

/// A payment has its route's ID from the moment that its headers arrive.
fn route_life(protected: &Protected) -> Duration {
    let config = &protected.settings.config;
    let rules = config.active_rules();
    let uploads = rules.map(|rule| rule.upload_deadline.unwrap_or(rule.body_deadline));

    stop_limit(config, Duration::ZERO) + uploads.max().unwrap_or_default() + ROUTE_MARGIN
}
