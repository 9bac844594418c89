//! The split copy of the output that Envoy runs, and what a change of it takes.

use std::ffi::OsString;
use std::time::{Duration, Instant};

use envoy_admin::Admin;
use envoy_yaml::{File, Loaded};
use idempotency::config::Config;

use super::{OwnEnvoy, arguments};
use crate::error::Error;
use crate::reload::{Counters, PrivateFolder, Update, Versions};
use crate::split::{BOOTSTRAP, Change, Part, PartKind, Split, Swap};
use crate::stop_limit::stop_limit;

/// For the filters in front of ours, which may hold a request after Envoy has chosen its route.
const ROUTE_MARGIN: Duration = Duration::from_secs(30);

pub struct PrivateCopy<'a> {
    pub folder: &'a PrivateFolder,
    pub admin: Admin,
    split: Split,
    versions: Versions,
    /// How long a payment may need its route, under any configuration so far.
    route_life: Duration,
    /// When the execution listener's earlier routes may go. `None` if it has none.
    earlier_routes_end: Option<Instant>,
}

impl<'a> PrivateCopy<'a> {
    /// Writes the copy into `folder`. The error is a clause that says why there can be none.
    pub fn create(options: &OwnEnvoy, folder: &'a PrivateFolder) -> Result<Self, String> {
        let drain = options.drain.as_ref();
        let drain = drain.ok_or("Envoy has no admin interface at a fixed address")?;
        let admin = Admin::at(&drain.admin)?;

        let bytes = &options.output_bytes;
        let split = Split::new(bytes, folder.root(), &options.envoy_arguments)?;
        check_watchers(split.parts.len())?;
        let write =
            |name: &str, text: &str| folder.write(name, text).map_err(|error| error.message);
        write(BOOTSTRAP, &split.bootstrap)?;
        for part in &split.parts {
            write(&part.file, &part.content(0))?;
        }

        let output = options.output_file(bytes);
        let mut copy = Self {
            folder,
            admin,
            split,
            versions: Versions::default(),
            route_life: Duration::ZERO,
            earlier_routes_end: None,
        };
        copy.extend_route_life(&load_filter(&output)?.config);
        Ok(copy)
    }

    /// The command line with which Envoy starts from this copy.
    pub fn envoy_arguments(&self) -> Result<Vec<OsString>, Error> {
        arguments::for_envoy(&self.folder.path(BOOTSTRAP), &self.split.envoy_arguments())
    }

    /// Whether Envoy has accepted each file at its start. It starts even if it has rejected one.
    /// `None` if it doesn't answer.
    pub fn is_loaded(&self) -> Option<bool> {
        let counters = Counters::read(&self.admin)?;
        let mut parts = self.split.parts.iter();

        Some(parts.all(|part| counters.loads(&part.stats).accepted > 0))
    }

    pub fn change_to(&self, output: &[u8]) -> Change {
        let change = self.split.change_to(output);

        // Envoy wouldn't watch a new folder of that name.
        if matches!(change, Change::Swap(_)) && !self.folder.root().is_dir() {
            return Change::Restart(format!(
                "the folder {}, through which Envoy gets changes, is gone",
                self.folder.root().display()
            ));
        }
        change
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
                content: part.kind,
                file: part.file.clone(),
                stats: part.stats.clone(),
                text: part.content(self.versions.take()),
                previous_text: previous.unwrap_or(part).content(self.versions.take()),
            });
        }
        updates
    }

    /// Notes that Envoy runs `split`.
    pub fn follow(&mut self, split: Split) {
        self.split = split;
    }

    /// Notes that Envoy has had routes for `config`, so that payments may still need other routes
    /// than the current ones.
    pub fn keep_earlier_routes(&mut self, config: &Config) {
        self.extend_route_life(config);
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

    /// A payment has its route's ID from the moment that its headers arrive.
    fn extend_route_life(&mut self, config: &Config) {
        let uploads = config
            .active_rules()
            .map(|rule| rule.upload_deadline.unwrap_or(rule.body_deadline));
        let life = stop_limit(config, Duration::ZERO) + uploads.max().unwrap_or_default();

        self.route_life = self.route_life.max(life + ROUTE_MARGIN);
    }
}

pub fn load_filter(output: &File) -> Result<Loaded, String> {
    let plugin = output.plugin(None).map_err(|error| error.0)?;
    Loaded::deployed(output, &plugin).map_err(|error| error.0)
}

/// Envoy needs an inotify instance for each file that it watches, and crashes without one. All
/// processes of a user share a limit, also across containers.
#[cfg(target_os = "linux")]
fn check_watchers(count: usize) -> Result<(), String> {
    use rustix::fs::inotify::{CreateFlags, init};

    let instances: Result<Vec<_>, _> = (0..count).map(|_| init(CreateFlags::CLOEXEC)).collect();
    instances.map(drop).map_err(|_| {
        format!(
            "Envoy would watch {count} files, and fs.inotify.max_user_instances is too low for that"
        )
    })
}

#[cfg(not(target_os = "linux"))]
fn check_watchers(_: usize) -> Result<(), String> {
    Ok(())
}
