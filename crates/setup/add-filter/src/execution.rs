//! Makes the execution listeners, through which the filter sends detached requests to the service.
//! Connection managers share one only if their `Copies` are equal.

use envoy_templates::blocks::{
    self, Execution, LogFormat, RetryGuard, TableIdFilter, Tracing, UnknownIdMapper,
};
use envoy_templates::snippet::Entries;
use envoy_yaml::edit::{Document, EditError, Part};

use crate::access_log::LOGS;
use crate::chain::FILTERS;
use crate::detachment::Detachment;
use crate::diagnostic::{Error, require_editable};
use crate::metadata::field_or_empty;
use crate::notices::Notices;
use crate::pause::PausePlan;
use crate::routes::{Routes, TABLE};
use crate::{guard, pinning};

const LOCAL_REPLIES: &str = "local_reply_config";
/// The settings of a manager that act on the way to the service, or on what comes back from there.
const COPIED_SETTINGS: [&str; 5] = [
    "scheme_header_transformation",
    "server_header_transformation",
    "server_name",
    LOCAL_REPLIES,
    LOGS,
];
const ROUTE_SOURCES: [&str; 3] = [TABLE, "rds", "scoped_routes"];

#[derive(Default)]
pub struct Executions(Vec<ExecutionListener>);

/// What one or more connection managers need of an execution listener.
pub struct ExecutionListener {
    copies: Copies,
    /// The copies of the detached routes; `None` if the listener chooses the route again.
    pinned_table: Option<Part>,
    /// The lowest ID among those managers.
    manager_id: String,
}

/// Stands for a listener of [`Executions`], whose names depend on whether there are others.
#[derive(Clone, Copy)]
pub struct ListenerIndex(usize);

/// What the bootstrap needs for the executions.
#[derive(Default)]
pub struct ExecutionParts {
    /// These can still be edited, which a part with its own text can't.
    pub listeners: Vec<Document>,
    pub clusters: Vec<Part>,
}

/// What an execution listener takes from a connection manager.
#[derive(PartialEq)]
struct Copies {
    /// A pinned table is among them, without its IDs.
    settings: Vec<(&'static str, Part)>,
    /// The last one is the router.
    filters: Vec<Part>,
    features: Features,
    /// The unknown settings for which the user has vouched.
    vouched: Vec<String>,
}

/// The optional parts of an execution listener.
#[derive(Clone, Copy, PartialEq)]
pub struct Features {
    pub is_traced: bool,
    pub has_retry_guard: bool,
    pub has_custom_methods: bool,
}

impl Executions {
    /// Adds the listener, or lets an equal one serve its manager too.
    pub fn add(&mut self, new: ExecutionListener) -> ListenerIndex {
        for (index, shared) in self.0.iter_mut().enumerate() {
            if shared.copies != new.copies {
                continue;
            }

            if let (Some(table), Some(other)) = (&mut shared.pinned_table, new.pinned_table) {
                pinning::merge_tables(table, other);
            }
            if new.manager_id < shared.manager_id {
                shared.manager_id = new.manager_id;
            }
            return ListenerIndex(index);
        }

        self.0.push(new);
        ListenerIndex(self.0.len() - 1)
    }

    /// Gives the pinned listeners their pause routes, once all are added.
    pub fn insert_pause_routes(&mut self, plan: &PausePlan) -> Result<(), EditError> {
        for listener in &mut self.0 {
            if let Some(table) = &mut listener.pinned_table {
                plan.insert_routes(table)?;
            }
        }

        Ok(())
    }

    /// The name of the cluster that leads to a listener. It is final once all are added.
    pub fn cluster_name(&self, index: ListenerIndex, filter: Entries<'_>) -> Option<String> {
        let template = self.template(self.0.get(index.0)?, filter)?;

        Some(template.cluster_name)
    }

    /// Renders each execution listener and the cluster that leads to it, and those that echo trace
    /// headers.
    pub fn to_parts(&self, filter: Entries<'_>) -> Result<ExecutionParts, EditError> {
        let mut parts = ExecutionParts::default();

        for listener in &self.0 {
            let Some(template) = self.template(listener, filter) else {
                continue;
            };
            parts.listeners.push(listener.render(&template, filter)?);
            parts
                .clusters
                .push(Part::parse(&template.cluster().to_string())?);
        }

        if self
            .0
            .iter()
            .any(|listener| listener.copies.features.is_traced)
        {
            parts
                .listeners
                .push(Document::parse(&Tracing::listener().to_string())?);
            parts
                .clusters
                .push(Part::parse(&Tracing::cluster().to_string())?);
        }

        Ok(parts)
    }

    fn template(&self, listener: &ExecutionListener, filter: Entries<'_>) -> Option<Execution> {
        // A number would give an old connection another manager's listener after an update.
        let suffix = (self.0.len() > 1).then_some(listener.manager_id.as_str());
        let features = listener.copies.features;

        Some(Execution {
            // It gets the user's own access logs.
            log_format: LogFormat::Off,
            is_pinned: listener.pinned_table.is_some(),
            is_traced: features.is_traced,
            has_retry_guard: features.has_retry_guard,
            has_custom_methods: features.has_custom_methods,
            vouched: listener.copies.vouched.clone(),
            ..filter.execution(blocks::Routes::Copied, suffix)?
        })
    }
}

impl ExecutionListener {
    /// Copies the `COPIED_SETTINGS`, the detached routes, and the filters behind the idempotency
    /// filter. The manager's routes must have their marks, and no other change. Only a listener
    /// that chooses the route again has a `table_id`.
    pub fn from_manager(
        manager: &mut Part,
        detachment: &Detachment<'_>,
        table_id: Option<&str>,
        routes: &Routes,
        features: Features,
        notices: &mut Notices,
    ) -> Result<Self, Error> {
        let original = detachment.hop.execution;

        let mut settings = Vec::new();
        if detachment.has_detached_route() {
            settings.extend(copy_settings(manager, &COPIED_SETTINGS));
        }

        let mut filters = Vec::new();
        let mut pinned_table = None;
        if let Some(table_id) = table_id {
            settings.extend(copy_route_source(manager, routes, notices)?);

            for filter in [TableIdFilter::Require(table_id), TableIdFilter::Remove] {
                filters.push(Part::parse(&filter.to_string())?);
            }
        } else {
            let pinned = &detachment.pinned;
            let table = if pinned.is_empty() {
                pinning::empty_table()?
            } else {
                let marked = require_editable(manager.get(TABLE), original.span())?;
                pinning::pinned_table(marked, pinned, routes, notices)?
            };
            settings.push((TABLE, pinning::without_ids(&table, pinned)));
            pinned_table = Some(table);
        }

        let filters_in_front = detachment.hop.filters_in_front.len();
        for filter in manager.list_mut(FILTERS).into_iter().skip(filters_in_front) {
            filters.push(filter.copy());
        }

        let mut vouched = detachment.used_vouches.clone();
        vouched.sort();
        vouched.dedup();

        Ok(Self {
            copies: Copies {
                settings,
                filters,
                features,
                vouched,
            },
            pinned_table,
            manager_id: original.id(),
        })
    }

    /// Renders the listener's template, and puts the copies into its connection manager.
    fn render(&self, template: &Execution, filter: Entries<'_>) -> Result<Document, EditError> {
        let mut document = Document::parse(template.to_string().trim_end())?;
        let manager = document
            .root
            .find_mut("filter_chains[0].filters[0].typed_config")
            .ok_or(EditError::UnexpectedShape(1))?;

        let mut filters = self.copies.filters.clone();
        if let Some(mut router) = filters.pop() {
            if template.has_retry_guard {
                guard::add_to_router(&mut router, RetryGuard::IN_ROUTER)?;
            }

            // An equal router of the template stays, because it has comments.
            if let Some(template_router) = manager.list_mut(FILTERS).pop()
                && *template_router != router
            {
                template_router.replace(router);
            }
        }

        // The copied filters go behind the template's first filter.
        for (index, filter) in (1..).zip(filters) {
            manager.insert(FILTERS, index, filter);
        }
        for (name, value) in &self.copies.settings {
            manager.set(name, value.clone());
        }

        if let Some(table) = &self.pinned_table {
            manager.set(TABLE, table.clone());

            let mapper = UnknownIdMapper {
                is_native: filter.is_native,
            };
            let mapper = Part::parse(&mapper.to_string())?;
            field_or_empty(manager, LOCAL_REPLIES)?.insert("mappers", 0, mapper);
        }

        Ok(document)
    }
}

fn copy_settings(manager: &Part, names: &[&'static str]) -> Vec<(&'static str, Part)> {
    names
        .iter()
        .filter_map(|name| Some((*name, manager.get(name)?.copy())))
        .collect()
}

/// Returns the setting from which a listener that chooses again has its routes.
fn copy_route_source(
    manager: &Part,
    routes: &Routes,
    notices: &mut Notices,
) -> Result<Vec<(&'static str, Part)>, Error> {
    let mut sources = copy_settings(manager, &ROUTE_SOURCES);
    if let Some((TABLE, table)) = sources.first_mut() {
        routes.adapt_to_execution(table, notices)?;
    }

    Ok(sources)
}
