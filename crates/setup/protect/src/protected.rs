//! A configuration of Envoy that has the filter.

use std::ffi::OsString;
use std::path::Path;
use std::time::Duration;

use envoy_yaml::{File, Loaded, Lookup, Manifest, Node, Set};
use idempotency_add_filter::Diagnostic;
use idempotency_check::Finding;
use idempotency_settings::StoreSettings;

use crate::built_in::Planned;
use crate::error::Error;
use crate::lineage::{Digest, Lineage};
use crate::noted::settings::without_secrets;
use crate::notes::Notes;
use crate::obstacle::Obstacle;
use crate::split::Split;
use crate::stop_limit::stop_limit;

/// The default of `drain`. It is for inline requests, whose routes have their own time limits.
const MIN_STOP_LIMIT: Duration = Duration::from_secs(130);

/// What [`plan`](crate::plan()) has made, or what `protect` has written earlier.
pub struct Protected {
    /// The text that Envoy loads, and what it says.
    pub file: File,
    pub tree: Set,
    /// The filter's settings.
    pub settings: Loaded,
    /// `None` unless `protect` has written it for a shared store.
    pub notes: Option<Notes>,
    /// The risks of it and of its store. A file that was only read has none.
    pub findings: Vec<Finding>,
    /// How it differs from the user's bootstrap, and the warnings about that one's lines.
    pub differences: Vec<Diagnostic>,
    pub warnings: Vec<Diagnostic>,
    /// `None` if it was made from the user's bootstrap.
    pub built_in: Option<Planned>,
}

impl Protected {
    /// Reads an output, and the xDS files that it refers to.
    pub fn read(file: File) -> Result<Self, Error> {
        Self::parse(file, Lookup::WorkingDirectoryFirst)
    }

    pub(crate) fn parse(file: File, lookup: Lookup) -> Result<Self, Error> {
        let not_for_envoy = || Error::usage(format!("{} is not an Envoy configuration", file.name));
        let tree = Set::from_file(file.clone(), lookup)?;
        let manifest = &tree.groups.first().ok_or_else(not_for_envoy)?.manifest;

        let plugin = file.plugin_in(manifest, None)?;
        if plugin.is_bare {
            return Err(not_for_envoy());
        }

        Ok(Self {
            settings: Loaded::deployed(&file, &plugin)?,
            notes: Notes::read(&file, manifest)?,
            findings: Vec::new(),
            differences: Vec::new(),
            warnings: Vec::new(),
            built_in: None,
            file,
            tree,
        })
    }

    /// Splits it into files for the absolute `folder`, through which Envoy can take a change.
    /// `arguments` are those that Envoy gets.
    pub fn split(&self, folder: &Path, arguments: &[OsString]) -> Result<Split, Obstacle> {
        let split = Split::new(&self.file.bytes, folder, arguments)?;

        Ok(match self.built_in {
            Some(_) => split.with_harmless_routes(),
            None => split,
        })
    }

    pub fn manifest(&self) -> Option<&Manifest> {
        Some(&self.tree.groups.first()?.manifest)
    }

    pub fn admin_address(&self) -> Option<&Node> {
        self.manifest()?.admin_address.as_ref()
    }

    /// The store that its notes name.
    pub fn store(&self) -> Option<&StoreSettings> {
        self.notes.as_ref().map(|notes| &notes.store)
    }

    pub(crate) fn digest(&self) -> Digest {
        Digest::of_settings(&without_secrets(&self.settings.json))
    }

    /// Whether `protect` has compared it with these settings or this store. An output without notes
    /// can't say, and passes.
    pub(crate) fn was_compared_with(&self, earlier: &Digest) -> bool {
        self.notes
            .as_ref()
            .is_none_or(|notes| notes.lineage.has(earlier))
    }

    /// Whether it has the settings and the store of an `earlier` output, or was compared with them.
    pub(crate) fn follows(&self, earlier: &Self) -> bool {
        let store = |output: &Self| output.store().map(Digest::of_store);
        let pairs = [
            (Some(self.digest()), Some(earlier.digest())),
            (store(self), store(earlier)),
        ];

        pairs.iter().all(|(own, other)| {
            own == other
                || other
                    .as_ref()
                    .is_none_or(|other| self.was_compared_with(other))
        })
    }

    /// What the next output, which has these `notes`, takes over from this one.
    pub(crate) fn lineage_of_next(&self, notes: &Notes) -> Lineage {
        let own = self.notes.as_ref();
        let mut lineage = own.map(|own| own.lineage.clone()).unwrap_or_default();

        // The same inputs must give the same output again.
        if !own.is_some_and(|own| own.has_inputs_of(notes)) {
            lineage.add(self.digest());
        }
        if let Some(store) = self.store().filter(|store| store.urls != notes.store.urls) {
            lineage.add(Digest::of_store(store));
        }
        lineage
    }

    pub fn is_enforcing(&self) -> bool {
        self.settings.config.enforced_rules().next().is_some()
    }

    /// Whether it enforces a rule, and calls a store service without saying which store that has.
    pub fn hides_store(&self) -> bool {
        let store = self.settings.config.redis();
        let has_service = store.is_some_and(|store| store.service.is_some());

        self.is_enforcing() && has_service && self.notes.is_none()
    }

    /// The codes of the findings that it has noted about this `store`. `None` if it uses that store,
    /// and has noted nothing.
    pub fn known_risks_of(&self, store: &StoreSettings) -> Option<Vec<String>> {
        // Only the comparison can tell the store of a file without notes, and it refuses another.
        match &self.notes {
            Some(notes) if notes.store.urls == store.urls => notes.store_findings.clone(),
            None if self.settings.config.redis().is_some() && self.is_enforcing() => None,
            Some(_) | None => Some(Vec::new()),
        }
    }

    /// A little more than the longest time that a payment can take.
    pub fn stop_limit(&self) -> Duration {
        let config = &self.settings.config;

        match &self.built_in {
            Some(planned) => stop_limit(config, planned.rules.timeout),
            None => stop_limit(config, Duration::ZERO).max(MIN_STOP_LIMIT),
        }
    }

    /// For how long a request may go on to write its record.
    pub fn request_time(&self) -> Duration {
        match &self.built_in {
            Some(planned) => planned.rules.hang_timeout(),
            None => self.stop_limit(),
        }
    }
}
