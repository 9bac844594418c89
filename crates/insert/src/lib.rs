//! Adds the filter to a user's bootstrap. This is the library under `idempotency envoy-snippet --into`.
//!
//! [`insert`] reads the file twice: as the checks of `validate` see it, to decide, and as a text to change. For each connection
//! manager of the chosen listeners:
//!
//! 1. `chain` puts the filter at its place, and `limits` raises what is too low for it.
//! 2. `detachment` decides which routes keep their meaning in an execution listener, and `fallback` reports the others, which
//!    run inline.
//! 3. `guard` adds the retry guard. `route_plan` finds the retries, hedging and mirrors that it doesn't cover, and `routes` gives
//!    covered requests a route without them.
//! 4. `execution` makes an execution listener, with the copies of routes from `pinning`. `access_log` and `tracing` keep its
//!    requests in the user's logs and traces.
//!
//! `resources` then adds the listeners and clusters. Last, `validation` checks the result: an error there is a refusal, with the
//! line of the user's file. `warnings` orders all that is no error.
//!
//! The first reading is the *manifest*, and a node of the editable text is a `Part`. The manifest
//! never changes, so its paths and indexes describe the file as the user wrote it.

#![forbid(unsafe_code)]

mod access_log;
mod advice;
mod chain;
mod cors;
mod detachment;
mod diagnostic;
mod execution;
mod fallback;
mod guard;
mod limits;
mod listeners;
mod metadata;
mod obsolete;
mod pinning;
mod resources;
mod route_plan;
mod routes;
mod settings;
mod source;
mod tracing;
mod validation;
mod warnings;

use envoy_config::blocks::{Store, TableIdFilter};
use envoy_config::snippet::Entries;
use idempotency_lint::Code;
use idempotency_lint::envoy::ConnectionManager;
use idempotency_manifest::edit::{Document, Part};
use idempotency_manifest::{File, Loaded};

use self::chain::{Detached, FILTERS};
use self::detachment::{Detachment, Inputs};
use self::diagnostic::require_editable;
pub use self::diagnostic::{Diagnostic, Error};
use self::execution::{ExecutionListener, ExecutionParts, Executions, ListenerIndex};
use self::route_plan::Planner;
use self::routes::{Routes, TABLE};
use self::warnings::{Harm, Warnings};

/// What to add, and where.
pub struct Insertion<'a> {
    pub filter: Entries<'a>,
    pub store: Option<Store>,
    /// Each by its name or its port. Without any, the file must have one listener for HTTP.
    pub listeners: &'a [String],
    /// The names of the unknown settings that the user says keep their meaning.
    pub vouched: &'a [String],
    /// The warnings of `validate` that the user has accepted, as its `--allow` names them.
    pub allowed: &'a [String],
}

/// A bootstrap with the filter. The lines of the diagnostics are those of the user's file.
#[derive(Debug, Default)]
pub struct Inserted {
    pub text: String,
    /// What is different outside the filter's own parts.
    pub changes: Vec<Diagnostic>,
    /// The most harmful one is the last.
    pub warnings: Vec<Diagnostic>,
}

/// Returns the bootstrap in `file` with the filter added.
pub fn insert(file: &File, insertion: &Insertion<'_>) -> Result<Inserted, Error> {
    let source = source::check_and_trim(file)?;
    let manifest = source.manifest()?;
    source::check_kind(&source, &manifest.kind)?;
    obsolete::check(&manifest)?;

    let mut document = Document::parse(&String::from_utf8_lossy(&source.bytes))?;
    let managers = listeners::choose(&manifest, insertion.listeners)?;

    let inputs = Inputs {
        manifest: &manifest,
        config: insertion.filter.config,
        is_native: insertion.filter.is_native,
        vouched: insertion.vouched,
    };
    let mut result = Inserted::default();
    let mut warnings = Warnings::default();
    let inline_rules = report_fallbacks(inputs, &managers, &mut warnings)?;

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
        executions: Executions::default(),
        result: &mut result,
        warnings: &mut warnings,
    };
    let executions = protector.protect(&managers, &mut document.root)?;
    resources::add(
        &manifest,
        &mut document.root,
        executions,
        insertion.store.as_ref(),
        &mut result,
    )?;

    let printed = document.print()?;
    for line in &printed.written_out {
        result.changes.push(Diagnostic::at(
            *line,
            "the alias is written out, because only one of its places changes",
        ));
    }

    // The edits warn of what makes some requests fail, such as a shorter time limit.
    warnings.add(Harm::Failures, result.warnings);
    advice::warn_of_rules(insertion.filter.config, filter.is_native, &mut warnings);

    let mut bypass_lines = Vec::new();
    for (code, warning) in validation::check(&file.name, &printed, insertion.allowed)? {
        bypass_lines.extend(warning.line.filter(|_| code == Code::Bypassed));
        warnings.add(Harm::of(code), [warning]);
    }

    let left_out = listeners::left_out_warning(&manifest, &managers, &bypass_lines);
    warnings.add(Harm::ChosenRisk, left_out);
    let discovered = advice::discovered_listeners_warning(&document.root);
    warnings.add(Harm::Unprotected, discovered);

    diagnostic::sort_and_dedup(&mut result.changes);
    Ok(Inserted {
        text: printed.text,
        changes: result.changes,
        warnings: warnings.into_sorted(),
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
        let position = chain::position(*manager, inputs)?;
        if let Some(detachment) = Detachment::decide(inputs, *manager, position) {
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

/// Adds the filter to one connection manager after another, and collects their execution listeners.
struct Protector<'a> {
    inputs: Inputs<'a>,
    filter: Entries<'a>,
    executions: Executions,
    result: &'a mut Inserted,
    warnings: &'a mut Warnings,
}

/// A connection manager that is adapted to the filter, and doesn't have it yet.
struct Adapted<'m> {
    manager: ConnectionManager<'m>,
    /// The filter's index in `http_filters`.
    position: usize,
    detached: Option<(ListenerIndex, Detached)>,
}

impl Protector<'_> {
    /// Adds the filter to the managers, and returns the parts that their executions need.
    fn protect(
        &mut self,
        managers: &[ConnectionManager<'_>],
        root: &mut Part,
    ) -> Result<ExecutionParts, Error> {
        let mut all_adapted = Vec::new();
        for manager in managers {
            all_adapted.push(self.adapt(*manager, root)?);
        }

        // The filters go in last: they shift the indexes of those behind them, and they name their
        // execution listeners, whose names depend on each other.
        for adapted in all_adapted {
            let manager = adapted.manager;
            let detached = adapted.detached.map(|(listener, detached)| Detached {
                cluster: self.executions.cluster_name(listener, self.filter),
                ..detached
            });

            let part = require_editable(root.find_mut(manager.path()), manager.span())?;
            chain::insert(part, adapted.position, self.filter, detached.as_ref())?;
        }

        Ok(self.executions.to_parts(self.filter)?)
    }

    /// Adapts one connection manager to the filter.
    fn adapt<'m>(
        &mut self,
        manager: ConnectionManager<'m>,
        root: &mut Part,
    ) -> Result<Adapted<'m>, Error> {
        let manifest = self.inputs.manifest;
        let config = self.inputs.config;

        let position = chain::position(manager, self.inputs)?;
        let detachment = Detachment::decide(self.inputs, manager, position);
        let planner = Planner::new(manifest, manager, position, config, detachment.as_ref());
        let routes = Routes::new(&planner, config);

        limits::raise(manager, config, root, &mut self.result.changes)?;
        let part = require_editable(root.find_mut(manager.path()), manager.span())?;
        cors::extend_policies(config, part, &mut self.result.changes)?;
        cors::warn_of_unedited(manifest, manager, config, &mut self.result.warnings);

        // The execution listener copies the manager before its routes and filters change.
        let detached = match &detachment {
            Some(detachment) => Some(self.detach(part, detachment, &routes)?),
            None => None,
        };

        routes.adapt_to_clients(part, self.result)?;
        self.add_guard(manager, part)?;
        chain::provide_claims(manager, config, part, &mut self.result.changes)?;
        chain::exempt_own_replies(manager, part, &mut self.result.changes)?;

        advice::warn_of_listener(manifest, manager, position, config, self.warnings);
        Ok(Adapted {
            manager,
            position,
            detached,
        })
    }

    /// Gives a manager its execution listener, and prepares its routes and its logs for that.
    fn detach(
        &mut self,
        manager: &mut Part,
        detachment: &Detachment<'_>,
        routes: &Routes,
    ) -> Result<(ListenerIndex, Detached), Error> {
        let hop = &detachment.hop;

        let pinned = pinning::identify(hop.execution, &detachment.pinned);
        let mut context_filters = Vec::new();
        if !pinned.is_empty() {
            let table = require_editable(manager.get_mut(TABLE), hop.execution.span())?;
            pinning::mark_routes(table, &pinned)?;
            context_filters = pinning::context_filters(hop)?;
        }

        let tracing = tracing::fetching_filter(detachment, self.filter.config);
        let listener = ExecutionListener::from_manager(
            manager,
            detachment,
            &pinned,
            routes,
            tracing.is_some(),
            self.result,
        )?;
        if detachment.has_detached_route() {
            access_log::skip_executed(hop, self.filter, manager, &mut self.result.changes)?;
        }

        if detachment.is_repeated() {
            let write = TableIdFilter::Write(&hop.execution.table_id()).to_string();
            context_filters.push(Part::parse(&write)?);

            let remove = Part::parse(&TableIdFilter::Remove.to_string())?;
            manager.insert(FILTERS, hop.filters_in_front.len(), remove);
        }

        let detached = Detached {
            cluster: None,
            asks_for_mark: !detachment.is_repeated() && !self.filter.is_native,
            context_filters,
            tracing,
        };
        Ok((self.executions.add(listener), detached))
    }

    /// Gives the manager's router the retry guard, and lists that among the changes.
    fn add_guard(&mut self, manager: ConnectionManager<'_>, part: &mut Part) -> Result<(), Error> {
        guard::add(part)?;

        if let Some(router) = manager.http_filters().last() {
            let message = "the router has the retry guard, so that no retry sends a request of an enforced rule twice";
            let change = Diagnostic::at(router.span().line, message);
            self.result.changes.push(change);
        }

        Ok(())
    }
}
