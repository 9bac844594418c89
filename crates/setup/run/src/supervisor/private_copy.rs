//! The split copy of the configuration that Envoy runs.
//!
//! The listeners never change, so no connection closes, and the next request on each gets the new
//! rules.

use std::ffi::OsString;
use std::time::{Duration, Instant};

use envoy_admin::Admin;
use idempotency_protect::split::{BOOTSTRAP, Part, PartKind, Split, Swap};
use idempotency_protect::{Obstacle, Protected, stop_limit};

use super::counters::Counters;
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

/// The new text of one file.
pub struct Update {
    pub part: Part,
    pub text: String,
    /// The text that undoes it.
    pub previous_text: String,
}

impl<'a> PrivateCopy<'a> {
    /// Writes the copy into `folder`. `arguments` are those that Envoy gets.
    pub fn create(
        protected: &Protected,
        folder: &'a PrivateFolder,
        arguments: &[OsString],
    ) -> Result<Self, Obstacle> {
        let split = protected.split(folder.root(), arguments)?;
        check_watchers(split.parts.len())?;

        let write = |name: &str, text: &str| {
            folder
                .write(name, text)
                .map_err(|error| Obstacle::Machine(error.message))
        };
        write(BOOTSTRAP, &split.bootstrap)?;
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

    /// Renders the texts that give Envoy these `parts`, and those that undo them.
    pub fn updates(&mut self, parts: &[Part]) -> Vec<Update> {
        let mut updates = Vec::new();

        for (index, part) in parts.iter().enumerate() {
            let mut earlier_steps = parts.iter().take(index);
            let previous = earlier_steps
                .rfind(|earlier| earlier.file == part.file)
                .or_else(|| self.split.part(&part.file));

            updates.push(Update {
                part: part.clone(),
                text: part.content(self.versions + 1),
                previous_text: previous.unwrap_or(part).content(self.versions + 2),
            });
            self.versions += 2;
        }
        updates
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

/// Envoy needs an inotify instance for each file that it watches, and crashes without one. All
/// processes of a user share a limit, also across containers.
#[cfg(target_os = "linux")]
fn check_watchers(count: usize) -> Result<(), Obstacle> {
    use rustix::fs::inotify::{CreateFlags, init};

    let instances: Result<Vec<_>, _> = (0..count).map(|_| init(CreateFlags::CLOEXEC)).collect();
    instances
        .map(drop)
        .map_err(|_| Obstacle::TooFewWatchers(count))
}

#[cfg(not(target_os = "linux"))]
fn check_watchers(_: usize) -> Result<(), Obstacle> {
    Ok(())
}
