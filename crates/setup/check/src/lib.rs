//! Checks configurations of the filter, and the files of Envoy, Istio and Envoy Gateway around
//! them. This is the library under `idempotency validate`.
//!
//! Say that `filter.yaml` has a `WasmPlugin` that loads the filter, and `routes.yaml` a
//! `VirtualService` with `retryOn: 5xx`. [`validate`] takes these steps:
//!
//! 1. [`envoy_yaml`] reads the files as one set. Both have Kubernetes resources, so they
//!    form one group, whose manifest lists its filters, routes and other parts.
//! 2. `loader` gives the plugin configuration to the filter's own loader.
//! 3. The rules in `rules/` look at the manifest through [`envoy_model`]. These are checks,
//!    not the `rules` of a plugin configuration. One of them asks the model whether the route takes
//!    requests that the filter covers.
//! 4. It does, so the rule adds a finding to the group's report: an error with the [`Code`]
//!    `route-retries`, the line of the retries, a message and advice.
//! 5. `report/` drops the findings that `--allow` names, and writes the others under their files.
//!
//! A new kind of finding needs a row in `codes.rs`, and a rule that reports it. [`explain`] prints
//! such a row.

mod change_kind;
mod codes;
mod comparison;
mod loader;
mod report;
pub mod rules;
mod run_store;
mod spelling;
mod unfilled;

use std::path::PathBuf;

use envoy_yaml::{File, Filter, Group, InputError, Lookup, Manifest, Set};
use idempotency::config::Config;

use crate::report::outcome::Outcome;
use crate::report::print::{to_json, to_text};
use crate::rules::change::against;
use crate::rules::config::{module_path, presence, rules as config_rules};
use crate::rules::envoy::{
    bypass, changed_requests, client_choices, disabled, hidden_metrics, host_settings, matcher,
    native, order, process, reroute, routes, skipped_routes,
};
use crate::rules::execution::{direct, listener};
use crate::rules::redis::{link, password, service};
use crate::rules::{grpc, reader};

pub use crate::codes::Code;
pub use crate::comparison::{Comparison, Generated, compare};
pub use crate::loader::{ConfigLoader, LoadedConfig};
pub use crate::report::acceptance::{accepting_comment, how_to_accept};
pub use crate::report::allow::{Comments, allowed_by_comments, allowed_warnings, is_allowed};
pub use crate::report::explain::{Explanation, UnknownCode, explain};
pub use crate::report::print::Styles;
pub use crate::report::{Finding, Report, Severity, repeats};
pub use crate::rules::change;
pub use crate::rules::config::{rule_warnings, run_warnings};
pub use crate::rules::envoy::native::{NEEDS_URL, NEEDS_URL_ADVICE};
pub use crate::rules::retry::{describe_retries, describe_retry, group_by_retry};
pub use crate::run_store::{RunStoreChange, RunStores};
pub use crate::spelling::did_you_mean;
pub use crate::unfilled::check_filled_in;

/// What to check, and how. The fields are the arguments of `idempotency validate`.
#[derive(Debug, Clone, Default)]
pub struct Options {
    pub files: Vec<PathBuf>,
    pub against: Vec<PathBuf>,
    pub strict: bool,
    pub allow: Vec<String>,
    pub separately: bool,
    pub require_module: bool,
}

/// The files that were checked, and their findings.
#[derive(Debug)]
pub struct Validation {
    pub set: Set,
    /// The files of `--against`.
    pub old: Option<Set>,
    /// Where the xDS files of `set` and `old` may hide a change.
    pub doubts: Vec<Finding>,
    outcome: Outcome,
    is_strict: bool,
}

impl Validation {
    /// Adds the result of comparing `set` with `old`.
    pub fn add_changes(&mut self, mut findings: Vec<Finding>, allow_errors: &[String]) {
        for finding in &mut findings {
            finding.advice.push_str(finding.validate_advice);
        }
        self.outcome.add(&self.set, findings, allow_errors);
    }

    pub fn has_passed(&self) -> bool {
        self.outcome.count(Severity::Error) == 0
            && !(self.is_strict && self.outcome.count(Severity::Warning) > 0)
    }

    pub fn to_json(&self) -> serde_json::Value {
        to_json(&self.set, &self.outcome)
    }

    pub fn to_text(&self, styles: &Styles) -> String {
        to_text(&self.set, &self.outcome, self.is_strict, styles)
    }
}

/// The checks of a mesh's resources, for a group's filters and their settings.
pub type CheckMesh = fn(&Manifest, &[(&Filter, Config)], &mut Report);

/// Reads the files, and runs every rule on the new ones. It leaves the comparison to the caller.
pub fn validate(
    options: &Options,
    config_loader: &mut ConfigLoader<'_>,
    check_mesh: CheckMesh,
) -> Result<Validation, InputError> {
    let mut old = against::read(
        &options.against,
        &options.files,
        options.separately,
        Lookup::OwnFoldersFirst,
    )?;
    let old_xds_files = old
        .as_ref()
        .map(against::xds_files::paths)
        .unwrap_or_default();
    let lookup = Lookup::Avoiding(&old_xds_files);
    let mut set = Set::read(&options.files, options.separately, lookup)?;

    if let Some(old) = &mut old {
        loader::complete_configs(old, config_loader);
    }
    let completed_configs = loader::complete_configs(&mut set, config_loader);

    let mut reports: Vec<Report> = set
        .groups
        .iter()
        .zip(completed_configs)
        .map(|(group, completed)| check_group(group, completed.as_ref(), check_mesh))
        .collect();

    let has_filter = !options.separately && set.filters().next().is_some();
    for (group, report) in set.groups.iter().zip(&mut reports) {
        let can_share_filter = has_filter && !set.needs_own_filter(group);
        presence::check_filter(group, can_share_filter, options.separately, report);
        presence::check_kinds(&group.manifest, report);
        module_path::check(&set, group, options.require_module, report);
        password::check(&set, group, report);
    }

    if !options.separately {
        presence::check_duplicates(&set, &mut reports);
    }
    let mut outcome = Outcome::new(&set, reports, &options.allow, Comments::All);

    let mut doubts = Vec::new();
    if let Some(old) = &old {
        let mut reports: Vec<Report> = set.groups.iter().map(|_| Report::default()).collect();
        against::xds_files::check(&set, old, &old_xds_files, &mut reports);

        let found = Outcome::new(&set, reports, &options.allow, Comments::All);
        outcome.add(&set, Vec::new(), &found.allow_errors);
        doubts = found.into_findings();
        doubts.retain(|doubt| doubt.code == Code::NotCompared);
    }

    Ok(Validation {
        set,
        old,
        doubts,
        outcome,
        is_strict: options.strict,
    })
}

/// Checks a single file that is held in memory. Returns its findings, without those that its
/// comments allow.
pub fn findings(file: File) -> Result<Vec<Finding>, InputError> {
    Ok(findings_in(&Set::from_file(
        file,
        Lookup::WorkingDirectoryFirst,
    )?))
}

/// Like [`findings`], for a caller that needs the parsed file too.
pub fn findings_in(set: &Set) -> Vec<Finding> {
    let reports = set
        .groups
        .iter()
        .map(|group| check_group(group, None, |_, _, _| {}))
        .collect();

    Outcome::new(set, reports, &[], Comments::OfFile).into_findings()
}

/// Checks the files and variables with the credentials for Redis, which [`findings_in`] doesn't read.
pub fn credential_findings(set: &Set) -> Vec<Finding> {
    let check = |group| {
        let mut report = Report::default();
        password::check(set, group, &mut report);
        report
    };
    let reports = set.groups.iter().map(check).collect();

    Outcome::new(set, reports, &[], Comments::OfFile).into_findings()
}

/// Runs the rules that look at one group of files.
fn check_group(group: &Group, completed: Option<&LoadedConfig>, check_mesh: CheckMesh) -> Report {
    let manifest = &group.manifest;
    let mut report = Report::default();

    for missing in &manifest.unread {
        report.warn(
            Code::UnreadFile,
            ("", missing.node.span()),
            format!(
                "{} can't be read, so what is in it is not checked",
                missing.path
            ),
            "run `validate` where Envoy runs, or in a folder above the file",
        );
        report.add_unchecked("files that can't be read");
    }

    let mut loaded = Vec::new();
    let mut safe_matchers = matcher::SafeMatchers::default();
    let mut checked_clusters = client_choices::CheckedClusters::default();
    let mut known_routes = listener::KnownRoutes::new();
    for filter in &manifest.filters {
        let Some(config) = loader::load(filter, completed, &mut report) else {
            report.add_unchecked("all around a configuration with errors");
            continue;
        };

        config_rules::check(manifest, filter, &config, &mut report);
        rules::config::statuses::check(filter, &config, &mut report);
        rules::config::slow_release::check(filter, &config, &mut report);
        rules::config::record_format::check(filter, &config, &mut report);
        rules::config::forgeable_scope::check(manifest, filter, &config, &mut report);
        rules::envoy::unreadable::check(manifest, &config, &mut report);
        host_settings::check(manifest, filter, &config, &mut report);
        order::check(manifest, filter, &config, &mut report);
        disabled::check(manifest, filter, &config, &mut report);
        matcher::check(filter, &config, &mut safe_matchers, &mut report);
        skipped_routes::check(manifest, filter, &config, &mut report);
        routes::check(manifest, filter, &config, &mut report);
        reroute::check(manifest, filter, &config, &mut report);
        changed_requests::check(manifest, filter, &config, &mut report);
        client_choices::check(
            manifest,
            filter,
            &config,
            &mut checked_clusters,
            &mut report,
        );
        if let Some(redis) = config.redis() {
            link::check(manifest, filter, redis, &mut report);
            service::check(manifest, filter, redis, &mut report);
        }
        listener::check(manifest, filter, &config, &mut known_routes, &mut report);
        direct::check(manifest, filter, &config, &mut report);
        grpc::check(manifest, filter, &config, &mut report);
        native::check(manifest, filter, &config, &mut report);
        hidden_metrics::check(manifest, filter, &mut report);
        process::check(manifest, &config, &mut report);
        presence::note_gaps(manifest, filter, &mut report);

        loaded.push((filter, config));
    }

    order::check_pairs(&loaded, &mut report);
    bypass::check(manifest, &loaded, &mut report);
    reader::check(manifest, &loaded, &mut report);
    check_mesh(manifest, &loaded, &mut report);

    report
}
