//! Makes the execution listeners, through which the filter sends detached requests to the service.
//! Connection managers share one only if their `Copies` are equal.

use envoy_config::blocks::{self, Execution, LogFormat, Tracing};
use envoy_config::snippet::Entries;
use idempotency_manifest::edit::{Document, EditError, Part};

use crate::access_log::LOGS;
use crate::chain::FILTERS;
use crate::detachment::Detachment;
use crate::diagnostic::{Error, require_editable};
use crate::routes::{Routes, TABLE};
use crate::{Inserted, guard, pinning};

/// The settings of a manager that act on the way to the service, or on what comes back from there.
const COPIED_SETTINGS: [&str; 4] = [
    "scheme_header_transformation",
    "server_header_transformation",
    "local_reply_config",
    LOGS,
];
const ROUTE_SOURCES: [&str; 3] = [TABLE, "rds", "scoped_routes"];

#[derive(Default)]
pub struct Executions(Vec<ExecutionListener>);

struct ExecutionListener {
    template: Execution,
    copies: Copies,
}

/// What the bootstrap needs for the executions.
#[derive(Default)]
pub struct ExecutionParts {
    pub listeners: Vec<Part>,
    pub clusters: Vec<Part>,
}

/// What an execution listener takes from a connection manager.
#[derive(PartialEq)]
pub struct Copies {
    settings: Vec<(&'static str, Part)>,
    /// The last one is the router.
    filters: Vec<Part>,
    is_pinned: bool,
    is_traced: bool,
    /// The unknown settings for which the user has vouched.
    vouched: Vec<String>,
}

impl Executions {
    /// Finds or creates the execution listener with these copies, and returns the name of its cluster.
    pub fn find_or_add_listener(&mut self, copies: Copies, filter: Entries<'_>) -> Option<String> {
        if let Some(shared) = self.0.iter().find(|listener| listener.copies == copies) {
            return Some(shared.template.cluster_name.clone());
        }

        let template = Execution {
            // It gets the user's own access logs.
            log_format: LogFormat::Off,
            is_pinned: copies.is_pinned,
            is_traced: copies.is_traced,
            vouched: copies.vouched.clone(),
            ..filter.execution(blocks::Routes::Copied, self.0.len() + 1)?
        };

        let cluster = template.cluster_name.clone();
        self.0.push(ExecutionListener { template, copies });
        Some(cluster)
    }

    /// Renders each execution listener and the cluster that leads to it, and those that echo trace headers.
    pub fn into_parts(self) -> Result<ExecutionParts, EditError> {
        let is_traced = self.0.iter().any(|listener| listener.copies.is_traced);
        let mut parts = ExecutionParts::default();

        for ExecutionListener { template, copies } in self.0 {
            parts.listeners.push(render_listener(&template, copies)?);
            parts
                .clusters
                .push(Part::parse(&template.cluster().to_string())?);
        }

        if is_traced {
            parts
                .listeners
                .push(Part::parse(&Tracing::listener().to_string())?);
            parts
                .clusters
                .push(Part::parse(&Tracing::cluster().to_string())?);
        }

        Ok(parts)
    }
}

impl Copies {
    /// Copies the `COPIED_SETTINGS`, the detached routes, and the filters behind the idempotency
    /// filter. The manager's routes must have their marks, and no other change.
    pub fn from_manager(
        manager: &mut Part,
        detachment: &Detachment<'_>,
        routes: &Routes,
        is_traced: bool,
        result: &mut Inserted,
    ) -> Result<Self, Error> {
        let mut settings = Vec::new();
        if detachment.has_detached_route() {
            settings.extend(copy_settings(manager, &COPIED_SETTINGS));
        }
        settings.extend(copy_routes(manager, detachment, routes, result)?);

        let filters = manager
            .list_mut(FILTERS)
            .into_iter()
            .skip(detachment.hop.filters_in_front.len())
            .map(|filter| filter.copy())
            .collect();

        let mut vouched = detachment.used_vouches.clone();
        vouched.sort();
        vouched.dedup();

        Ok(Self {
            settings,
            filters,
            is_pinned: !detachment.is_repeated(),
            is_traced,
            vouched,
        })
    }
}

fn copy_settings(manager: &Part, names: &[&'static str]) -> Vec<(&'static str, Part)> {
    names
        .iter()
        .filter_map(|name| Some((*name, manager.get(name)?.copy())))
        .collect()
}

/// Returns the setting from which the execution listener has its routes.
fn copy_routes(
    manager: &Part,
    detachment: &Detachment<'_>,
    routes: &Routes,
    result: &mut Inserted,
) -> Result<Vec<(&'static str, Part)>, Error> {
    if detachment.is_repeated() {
        let mut sources = copy_settings(manager, &ROUTE_SOURCES);
        if let Some((TABLE, table)) = sources.first_mut() {
            routes.adapt_to_execution(table, result)?;
        }
        return Ok(sources);
    }

    let table = if detachment.pinned.is_empty() {
        pinning::empty_table()?
    } else {
        let marked = require_editable(manager.get(TABLE), detachment.hop.execution.span())?;
        pinning::pinned_table(marked, &detachment.pinned, routes, result)?
    };
    Ok(vec![(TABLE, table)])
}

/// Renders the listener's template, and puts the copies into its connection manager.
fn render_listener(template: &Execution, mut copies: Copies) -> Result<Part, EditError> {
    let mut document = Document::parse(template.to_string().trim_end())?;
    let manager = document
        .root
        .find_mut("filter_chains[0].filters[0].typed_config")
        .ok_or(EditError::Unfit(1))?;

    if let Some(mut router) = copies.filters.pop() {
        guard::add_to_router(&mut router)?;

        // An equal router of the template stays, because it has comments.
        if let Some(template_router) = manager.list_mut(FILTERS).pop()
            && *template_router != router
        {
            template_router.replace(router);
        }
    }

    // The copied filters go behind the template's first filter.
    for (index, filter) in (1..).zip(copies.filters) {
        manager.insert(FILTERS, index, filter);
    }
    for (name, value) in copies.settings {
        manager.set(name, value);
    }

    document.into_part()
}
