//! Adds the filter to a user's bootstrap. This is the library under `idempotency envoy-snippet --into`.
//!
//! [`insert`] reads the file twice: as the checks of `validate` see it, to decide, and as a text to change. For each connection
//! manager of the chosen listeners:
//!
//! 1. `chain` puts the filter at its place, and `limits` raises what is too low for it.
//! 2. `guard` adds the retry guard. `route_plan` finds the retries, hedging and mirrors that it doesn't cover, and `routes` gives
//!    covered requests a route without them.
//! 3. `execution` makes an execution listener with a copy of those routes.
//!
//! `resources` then adds the listeners and clusters. Last, `validation` checks the result: an error there is a refusal, with the
//! line of the user's file.
//!
//! The first reading is the *manifest*, and a node of the editable text is a `Part`. The manifest
//! never changes, so its paths and indexes describe the file as the user wrote it.

#![forbid(unsafe_code)]

mod advice;
mod chain;
mod cors;
mod diagnostic;
mod execution;
mod guard;
mod limits;
mod listeners;
mod resources;
mod route_plan;
mod routes;
mod source;
mod validation;

use envoy_config::blocks::Store;
use envoy_config::snippet::Entries;
use idempotency_lint::envoy::ConnectionManager;
use idempotency_manifest::edit::Document;
use idempotency_manifest::{File, Manifest};

pub use self::diagnostic::{Diagnostic, Error};
use self::execution::Executions;
use self::route_plan::Planner;
use self::routes::Routes;

/// What to add, and where.
pub struct Insertion<'a> {
    pub filter: Entries<'a>,
    pub store: Option<Store>,
    /// Each by its name or its port. Without any, the file must have one listener for HTTP.
    pub listeners: &'a [String],
}

/// A bootstrap with the filter. The lines of the diagnostics are those of the user's file.
#[derive(Debug, Default)]
pub struct Inserted {
    pub text: String,
    /// What is different outside the filter's own parts.
    pub changes: Vec<Diagnostic>,
    pub warnings: Vec<Diagnostic>,
}

/// Returns the bootstrap in `file` with the filter added.
pub fn insert(file: &File, insertion: &Insertion<'_>) -> Result<Inserted, Error> {
    let source = source::check_and_trim(file)?;
    let manifest = source.manifest()?;
    let mut document = Document::parse(&String::from_utf8_lossy(&source.bytes))?;
    let managers = listeners::choose(&manifest, insertion.listeners)?;

    let mut result = Inserted::default();
    let mut executions = Executions::default();
    for manager in managers {
        protect(
            &manifest,
            manager,
            insertion.filter,
            &mut document,
            &mut executions,
            &mut result,
        )?;
    }
    resources::add(
        &manifest,
        &mut document.root,
        executions,
        insertion.store.as_ref(),
    )?;

    let printed = document.print()?;
    for line in &printed.written_out {
        result.changes.push(Diagnostic::at(
            *line,
            "the alias is written out, because only one of its places changes",
        ));
    }

    advice::warn_of_rules(insertion.filter.config, &mut result.warnings);
    let validation_warnings = validation::check(&file.name, &printed)?;
    result.warnings.extend(validation_warnings);

    diagnostic::sort_and_dedup(&mut result.changes);
    diagnostic::sort_and_dedup(&mut result.warnings);
    Ok(Inserted {
        text: printed.text,
        ..result
    })
}

/// Adds the filter to one connection manager, and adapts the manager to it.
fn protect(
    manifest: &Manifest,
    manager: ConnectionManager<'_>,
    filter: Entries<'_>,
    document: &mut Document,
    executions: &mut Executions,
    result: &mut Inserted,
) -> Result<(), Error> {
    let config = filter.config;
    let position = chain::position(manager, config)?;

    limits::raise(manager, config, &mut document.root, &mut result.changes)?;
    let part =
        diagnostic::require_editable(document.root.find_mut(manager.path()), manager.span())?;
    cors::allow_keys(config, part, &mut result.changes);

    let planner = Planner::new(manifest, manager, position, config);
    let routes = Routes::new(&planner, config);
    // The order matters: the execution listener copies the manager before its routes and filters
    // change, and the filter goes in last, because it shifts the indexes of the filters behind it.
    let cluster = executions.find_or_add_listener(part, position, &routes, filter, result)?;
    routes.adapt_to_clients(part, result)?;

    guard::add(part)?;
    if let Some(router) = manager.http_filters().last() {
        let message =
            "the router has the retry guard, so that no retry sends a covered request twice";
        result
            .changes
            .push(Diagnostic::at(router.span().line, message));
    }

    chain::provide_claims(manager, config, part, &mut result.changes)?;
    chain::exempt_own_replies(manager, part, &mut result.changes)?;
    chain::insert(part, position, filter, cluster.as_deref())?;

    advice::warn_of_listener(manifest, manager, position, config, &mut result.warnings);
    Ok(())
}
