//! Takes each connection manager through the steps that add the filter to it.

use envoy_config::blocks::TableIdFilter;
use envoy_config::snippet::Entries;
use idempotency_lint::envoy::ConnectionManager;
use idempotency_manifest::edit::Part;

use crate::chain::{self, Detached, FILTERS};
use crate::detachment::{Detachment, Inputs};
use crate::diagnostic::{Diagnostic, Error, require_editable};
use crate::execution::{ExecutionListener, ExecutionParts, Executions, ListenerIndex};
use crate::report::Report;
use crate::route_plan::Planner;
use crate::routes::{Routes, TABLE};
use crate::{access_log, advice, cors, guard, limits, pinning, tracing};

/// Adds the filter to one connection manager after another, and collects their execution listeners.
pub struct Protector<'a> {
    pub inputs: Inputs<'a>,
    pub filter: Entries<'a>,
    pub executions: Executions,
    pub report: &'a mut Report,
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
    pub fn protect(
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
            let (listener, detached) = adapted.detached.unzip();
            let cluster =
                listener.and_then(|index| self.executions.cluster_name(index, self.filter));

            let part = require_editable(root.find_mut(manager.path()), manager.span())?;
            chain::insert(
                part,
                adapted.position,
                self.filter,
                detached.as_ref(),
                cluster.as_deref(),
            )?;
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

        limits::raise(manager, config, root, &mut self.report.changes)?;
        let part = require_editable(root.find_mut(manager.path()), manager.span())?;
        cors::extend_policies(config, part, &mut self.report.changes)?;
        cors::warn_of_unedited(manifest, manager, config, &mut self.report.warnings);

        // The execution listener copies the manager before its routes and filters change.
        let detached = match &detachment {
            Some(detachment) => Some(self.detach(part, detachment, &routes)?),
            None => None,
        };

        routes.adapt_to_clients(part, self.report)?;
        self.add_guard(manager, part)?;
        chain::provide_claims(manager, config, part, &mut self.report.changes)?;
        chain::exempt_own_replies(manager, part, &mut self.report.changes)?;

        advice::warn_of_listener(
            manifest,
            manager,
            position,
            config,
            &mut self.report.warnings,
        );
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

        let mut context_filters = Vec::new();
        if !detachment.pinned.is_empty() {
            let table = require_editable(manager.get_mut(TABLE), hop.execution.span())?;
            pinning::mark_routes(table, &detachment.pinned)?;
            context_filters = pinning::context_filters(hop)?;
        }

        let table_id = detachment.is_repeated().then(|| hop.execution.table_id());
        let tracing = tracing::fetching_filter(detachment, self.filter.config);
        let listener = ExecutionListener::from_manager(
            manager,
            detachment,
            table_id.as_deref(),
            routes,
            tracing.is_some(),
            self.report,
        )?;
        if detachment.has_detached_route() {
            access_log::skip_executed(hop, self.filter, manager, &mut self.report.changes)?;
        }

        if let Some(table_id) = &table_id {
            let write = TableIdFilter::Write(table_id).to_string();
            context_filters.push(Part::parse(&write)?);

            let remove = Part::parse(&TableIdFilter::Remove.to_string())?;
            manager.insert(FILTERS, hop.filters_in_front.len(), remove);
        }

        let detached = Detached {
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
            self.report.changes.push(change);
        }

        Ok(())
    }
}
