//! Takes each connection manager through the steps that add the filter to it.

use envoy_model::envoy::{ConnectionManager, FilterPosition, RouteIds};
use envoy_templates::blocks::{Pinning, TableIdFilter, Tracing, covers_custom_method};
use envoy_templates::snippet::Entries;
use envoy_yaml::Node;
use envoy_yaml::edit::Part;

use crate::chain::{self, Detached};
use crate::detachment::{Detachment, Inputs};
use crate::diagnostic::{Diagnostic, Error, require_editable};
use crate::execution::{ExecutionListener, ExecutionParts, Executions, Features, ListenerIndex};
use crate::guard_plan::Guarded;
use crate::notices::Notices;
use crate::pause::PausePlan;
use crate::resources::breakers;
use crate::route_plan::Planner;
use crate::routes::{Routes, TABLE};
use crate::{access_log, advice, cors, guard, limits, pinning, settings, skipping, tracing};

/// Adds the filter to one connection manager after another, and collects their execution listeners.
pub struct Protector<'a> {
    pub inputs: Inputs<'a>,
    pub filter: Entries<'a>,
    pub written_settings: &'a Node,
    /// The codes of the warnings that the user has accepted.
    pub allowed: &'a [String],
    pub executions: Executions,
    pub pause_plan: PausePlan,
    pub notices: &'a mut Notices,
}

/// A connection manager that is adapted to the filter, and doesn't have it yet.
struct Adapted<'m> {
    manager: ConnectionManager<'m>,
    /// The filter's index in `http_filters`.
    filter_index: usize,
    /// Whether one of its routes names a rule.
    names_rule: bool,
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
            self.insert_filters(adapted, root)?;
        }

        self.executions.insert_pause_routes(&self.pause_plan)?;
        Ok(self.executions.to_parts(self.filter)?)
    }

    fn insert_filters(&self, adapted: Adapted<'_>, root: &mut Part) -> Result<(), Error> {
        let Adapted {
            manager,
            filter_index,
            ..
        } = adapted;
        let (listener, detached) = adapted.detached.unzip();
        let detached = detached.as_ref();

        let cluster = listener.and_then(|index| self.executions.cluster_name(index, self.filter));
        let plugin = chain::plugin(self.filter, detached, cluster.as_deref())?;
        let filter = Entries {
            json: &settings::print(&plugin, self.written_settings)?,
            ..self.filter
        };

        let uncovered = skipping::uncovered(
            self.inputs,
            FilterPosition::planned(
                self.inputs.manifest,
                manager,
                filter_index,
                self.inputs.config,
            ),
            adapted.names_rule,
            filter.skips_uncovered,
        );
        // Some readers of YAML refuse two anchors of one name.
        let anchor = format!("uncovered-{}", manager.id());

        let part = require_editable(root.find_mut(manager.path()), manager.span())?;
        let carriers = detached.map_or(&[][..], |detached| &detached.carriers);
        skipping::remove_own_headers(part, carriers)?;
        chain::insert(part, filter_index, filter, detached, (anchor, uncovered))
    }

    /// Adapts one connection manager to the filter.
    fn adapt<'m>(
        &mut self,
        manager: ConnectionManager<'m>,
        root: &mut Part,
    ) -> Result<Adapted<'m>, Error> {
        let manifest = self.inputs.manifest;
        let config = self.inputs.config;

        let filter_index = chain::choose_index(manager, self.inputs)?;
        let position = FilterPosition::planned(manifest, manager, filter_index, config);
        let detachment = Detachment::decide(self.inputs, position);
        let guarded = Guarded::decide(self.inputs, detachment.as_ref());
        let planner = Planner::new(position, detachment.as_ref(), &guarded);
        let names_rule = skipping::names_rule(self.inputs, manager);
        let routes = Routes::new(&planner, config);

        limits::raise(manager, config, root, &mut self.notices.changes)?;
        let part = require_editable(root.find_mut(manager.path()), manager.span())?;
        cors::extend_policies(config, part, &mut self.notices.changes)?;
        cors::warn_of_unedited(manifest, manager, config, &mut self.notices.warnings);

        // The execution listener copies the manager before its routes and filters change.
        let detached = match &detachment {
            Some(detachment) => Some(self.detach(part, detachment, &routes, &guarded, names_rule)?),
            None => None,
        };

        routes.adapt_to_clients(part, self.notices)?;
        routes.warn_of_later_changes(self.allowed, self.notices);
        self.control_retries(manager, part, &guarded)?;
        chain::provide_claims(manager, config, part, &mut self.notices.changes)?;
        chain::exempt_own_replies(manager, part, &mut self.notices.changes)?;

        advice::warn_of_listener(manifest, manager, &mut self.notices.warnings);
        Ok(Adapted {
            manager,
            filter_index,
            names_rule,
            detached,
        })
    }

    /// Gives a manager its execution listener, and prepares its routes and its logs for that.
    fn detach(
        &mut self,
        manager: &mut Part,
        detachment: &Detachment<'_>,
        routes: &Routes,
        guarded: &Guarded,
        names_rule: bool,
    ) -> Result<(ListenerIndex, Detached), Error> {
        let hop = &detachment.hop;
        let config = self.filter.config;
        let mut detached = Detached {
            asks_for_mark: !detachment.is_repeated() && !self.filter.is_native,
            ..Detached::default()
        };

        if !detachment.pinned.is_empty() {
            let table = require_editable(manager.get_mut(TABLE), hop.execution.span())?;
            pinning::mark_routes(table, &detachment.pinned)?;
            detached.in_front.push(pinning::context_filter(hop));
        }

        let table_id = detachment
            .is_repeated()
            .then(|| RouteIds::new(hop.execution, &hop.filters_behind).table_id());
        if let Some(table_id) = &table_id {
            detached
                .in_front
                .push(TableIdFilter::Write(table_id).to_string());
            detached.behind.push(TableIdFilter::Remove.to_string());
            detached.carriers.push(Pinning::ROUTE_ID_HEADER.to_owned());
        }

        let may_name_rule = detachment.has_detached_route()
            && skipping::may_name_rule(self.inputs, hop.execution, names_rule);
        let tracing = tracing::fetching_filter(detachment, config, may_name_rule);
        if let Some(tracing) = &tracing {
            detached.in_front.push(tracing.to_string());
            detached.behind.push(Tracing::removing_filter().to_string());
            detached.carriers.extend(Tracing::carriers());
        }

        let features = Features {
            is_traced: tracing.is_some(),
            has_retry_guard: guarded.execution_listener(),
            has_custom_methods: covers_custom_method(config) || may_name_rule,
        };
        let listener = ExecutionListener::from_manager(
            manager,
            detachment,
            table_id.as_deref(),
            routes,
            features,
            self.notices,
        )?;
        if detachment.has_detached_route() {
            access_log::skip_executed(hop, self.filter, manager, &mut self.notices.changes)?;
        }

        let separable = breakers::separable_clusters(self.inputs.manifest);
        self.pause_plan
            .add_manager(self.inputs, detachment, &separable);
        Ok((self.executions.add(listener), detached))
    }

    /// Keeps the manager's router from sending a claimed request twice, and lists that as a change.
    fn control_retries(
        &mut self,
        manager: ConnectionManager<'_>,
        part: &mut Part,
        guarded: &Guarded,
    ) -> Result<(), Error> {
        if guarded.main_listener() {
            guard::add(part)?;
        } else {
            guard::forbid_retries(part)?;
        }

        if let Some(router) = manager.http_filters().last() {
            let change = Diagnostic::at(router.span().line, guarded.describe(self.inputs.config))
                .about(guarded.topic(self.inputs.config));
            self.notices.changes.push(change);
        }

        Ok(())
    }
}
