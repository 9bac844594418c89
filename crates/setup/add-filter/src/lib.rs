//! Adds the filter to a user's bootstrap. This is the library under
//! `idempotency protect` and `envoy-snippet --into`.
//!
//! [`insert`] reads the file twice: as the checks of `validate` see it, to decide, and as a text to
//! change. `protector` takes each connection manager of the chosen listeners through these steps:
//!
//! 1. `chain` puts the filter at its place, `skipping` lets uncovered requests pass it by, and
//!    `limits` raises what is too low for it.
//! 2. `detachment` decides which routes keep their meaning in an execution listener, and `fallback`
//!    reports the others, which run inline.
//! 3. `guard` adds the retry guard where `guard_plan` finds a need. `route_plan` finds the retries,
//!    hedging and mirrors that remain, and `routes` gives covered requests a route without them.
//! 4. `execution` makes an execution listener, with the copies of routes from `pinning`.
//!    `access_log` and `tracing` keep its requests in the user's logs and traces, and `pause` adds
//!    the routes that hold them while the service restarts.
//!
//! `direction` then marks the listener for a drain, and `waiting` the clusters that get no probe.
//! `resources` adds the listeners and clusters, and `admin` what is asked for the admin interface.
//! Last, `validation` checks the result: an error there is a refusal, with the line of the user's
//! file. `warnings` orders all that is no error.
//!
//! The manifest, which is the result of the first reading, never changes, so its paths and indexes
//! describe the file as the user wrote it.

#![forbid(unsafe_code)]

mod access_log;
mod admin;
mod advice;
mod chain;
mod cors;
mod covered_routes;
mod detachment;
mod diagnostic;
mod direction;
mod execution;
mod fallback;
mod guard;
mod guard_plan;
mod limits;
mod listeners;
mod metadata;
mod notices;
mod obsolete;
mod pause;
mod pinning;
mod protector;
mod resources;
mod route_plan;
mod routes;
mod safe_retries;
mod settings;
mod skipping;
mod source;
mod survey;
mod tracing;
mod validation;
mod waiting;
mod warnings;

use envoy_model::envoy::{ConnectionManager, FilterPosition};
use envoy_templates::blocks::Store;
use envoy_templates::snippet::Entries;
use envoy_yaml::edit::Document;
use envoy_yaml::{File, InputError, Loaded, Lookup, Node, XdsFile};
use idempotency_check::{Code, Finding, is_allowed};

pub use self::admin::AdminSettings;
pub use self::advice::discovered_listeners;
pub use self::chain::SHARED_METADATA_KEY;
pub use self::covered_routes::CoveredRoutes;
use self::detachment::{Detachment, Inputs};
pub use self::diagnostic::{Diagnostic, Error};
use self::execution::Executions;
use self::notices::Notices;
use self::pause::PausePlan;
use self::protector::Protector;
pub use self::survey::{Admin, Survey, TokenChain, TokenProvider};
pub use self::waiting::find_total_ejections;
use self::warnings::{Harm, Warnings};

/// What to add, and where.
pub struct Insertion<'a> {
    pub filter: Entries<'a>,
    /// The user's settings, whose order the result keeps.
    pub written_settings: &'a Node,
    pub store: Option<Store>,
    /// A YAML map to note in the cluster of the store, for the commands that read the result.
    pub store_notes: Option<&'a str>,
    pub admin: AdminSettings<'a>,
    /// Each by its name or its port. Without any, the file must have one listener for HTTP.
    pub listeners: &'a [String],
    /// The names of the unknown settings that the user says keep their meaning.
    pub vouched: &'a [String],
    /// The warnings of `validate` that the user has accepted, as its `--allow` names them.
    pub allowed: &'a [String],
    /// The files that the bootstrap refers to, from [`read_xds_files`].
    pub xds_files: &'a [XdsFile],
}

/// A bootstrap with the filter. The lines of the diagnostics are those of the user's file.
#[derive(Debug, Default)]
pub struct Inserted {
    pub text: String,
    /// What is different outside the filter's own parts.
    pub changes: Vec<Diagnostic>,
    /// The most harmful one is the last.
    pub warnings: Vec<Diagnostic>,
    /// The findings among those `warnings`.
    pub findings: Vec<Finding>,
    /// The address of the result's admin interface.
    pub admin_address: Option<Node>,
}

/// Reads the files that the bootstrap refers to.
pub fn read_xds_files(bootstrap: &File) -> Result<Vec<XdsFile>, InputError> {
    source::check_and_trim(bootstrap)?.xds_files()
}

/// Returns the bootstrap in `file` with the filter added. It reads no other file.
pub fn insert(file: &File, insertion: &Insertion<'_>) -> Result<Inserted, Error> {
    let source = source::check_and_trim(file)?;
    let lookup = Lookup::Among(insertion.xds_files);
    let manifest = source.manifest_with(lookup)?;
    source::check_kind(&source, &manifest.kind)?;
    obsolete::check(&manifest)?;

    let mut document = Document::parse(&source.text()?)?;
    let managers = listeners::choose(&manifest, insertion.listeners)?;
    source::check_route_count(&source, &managers, insertion.filter.config)?;

    let inputs = Inputs {
        manifest: &manifest,
        config: insertion.filter.config,
        is_native: insertion.filter.is_native,
        vouched: insertion.vouched,
    };
    let mut notices = Notices::default();
    let inline_rules = report_fallbacks(inputs, &managers, &mut notices.warnings)?;

    let changed_plugin: Loaded;
    let mut filter = insertion.filter;
    if filter.is_native && !inline_rules.is_empty() {
        changed_plugin = fallback::with_inline_rules(filter.json, filter.config, &inline_rules)?;
        filter.json = &changed_plugin.json;
        filter.config = &changed_plugin.config;
    }

    let inputs = Inputs {
        config: filter.config,
        ..inputs
    };
    let mut protector = Protector {
        inputs,
        filter,
        written_settings: insertion.written_settings,
        allowed: insertion.allowed,
        executions: Executions::default(),
        pause_plan: PausePlan::default(),
        notices: &mut notices,
    };
    let executions = protector.protect(&managers, &mut document.root)?;
    direction::mark(&manifest, &managers, &mut document.root, &mut notices)?;
    waiting::mark_clusters(inputs, &managers, &mut document.root, &mut notices)?;
    let store = insertion.store.as_ref();
    resources::add(
        &manifest,
        &mut document.root,
        executions,
        store.map(|store| (store, insertion.store_notes)),
        &mut notices,
    )?;
    admin::add(&manifest, insertion.admin, &mut document.root, &mut notices)?;

    let Notices {
        mut changes,
        mut warnings,
    } = notices;
    let printed = document.print()?;
    for line in &printed.written_out {
        changes.push(
            Diagnostic::at(
                *line,
                "this YAML alias is written out in full, because only one of its uses changes",
            )
            .about("alias"),
        );
    }

    advice::warn_of_rules(insertion.filter.config, filter.is_native, &mut warnings);

    let checked = validation::check(&file.name, &printed, lookup, insertion.allowed)?;
    let mut bypass_lines = Vec::new();
    let mut findings = Vec::new();
    for (finding, warning) in checked.warnings {
        bypass_lines.extend(warning.line.filter(|_| finding.code == Code::Bypassed));
        findings.push(validation::in_users_file(&finding, &file.name, &warning));
        warnings.add(Harm::from_code(finding.code), [warning]);
    }

    let left_out = listeners::left_out_warning(&manifest, &managers, &bypass_lines);
    warnings.add(Harm::ChosenRisk, left_out);
    if let Some(finding) = discovered_listeners(&source)
        && !is_allowed(&finding, &file.name, insertion.allowed)
    {
        let mut warning = Diagnostic::at(finding.span.line, finding.describe());
        warning.code = Some(finding.code);
        findings.push(validation::in_users_file(&finding, &file.name, &warning));
        warnings.add(Harm::Unprotected, [warning]);
    }

    diagnostic::sort_and_dedup(&mut changes);
    Ok(Inserted {
        text: printed.text,
        changes,
        warnings: warnings.into_sorted(),
        findings,
        admin_address: checked.admin_address,
    })
}

/// Warns of the requests of detached rules that run inline, and returns the names of their rules.
fn report_fallbacks(
    inputs: Inputs<'_>,
    managers: &[ConnectionManager<'_>],
    warnings: &mut Warnings,
) -> Result<Vec<String>, Error> {
    let mut fallbacks = Vec::new();
    let mut used_vouches = Vec::new();

    for manager in managers {
        let filter_index = chain::choose_index(*manager, inputs)?;
        let position =
            FilterPosition::planned(inputs.manifest, *manager, filter_index, inputs.config);
        if let Some(detachment) = Detachment::decide(inputs, position) {
            fallbacks.extend(detachment.fallbacks);
            used_vouches.extend(detachment.used_vouches);
        }
    }

    warnings.add(Harm::RunsInline, fallback::report(&fallbacks, inputs)?);
    warnings.add(
        Harm::Minor,
        fallback::warn_of_unused_vouches(inputs, &used_vouches),
    );
    Ok(fallbacks
        .into_iter()
        .flat_map(|fallback| fallback.rules)
        .collect())
}
