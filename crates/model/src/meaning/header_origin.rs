//! Tells whether a header that reaches the idempotency filter can still be the client's own.

use idempotency::config::{Config, Rule};
use idempotency_manifest::{Manifest, Node, Placed};

use super::effects::{Change, Effects};
use super::header_setter::{COPIED, Gap, HeaderSetter, mutation_gap};
use crate::envoy::{ConnectionManager, RouteTable};
use crate::paths::overlap::{Overlap, RuleSet};
use crate::paths::route_table::{self, VisitedRoute};

const EARLY_MUTATIONS: &str = "early_header_mutation_extensions";

/// Who decides on a header's value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HeaderOrigin<'m> {
    /// Envoy replaces or removes the client's value in every covered request.
    Envoy,
    /// This filter does so, but not in every covered request.
    Partly {
        filter: &'m str,
        gap: Gap,
    },
    /// This filter or setting copies another header into it, so removing the client's own is no help.
    Copied(&'m str),
    /// That is up to these filters, whose code or server the files don't show.
    Unseen(Vec<&'m str>),
    Client,
}

/// What a request passes before it reaches the idempotency filter.
pub struct WayToFilter<'m> {
    config: &'m Config,
    manager: ConnectionManager<'m>,
    position: usize,
    tables: Vec<Placed>,
    in_front: Vec<Effects<'m>>,
}

impl<'m> WayToFilter<'m> {
    /// `position` is that of the idempotency filter in the manager's chain.
    pub fn new(
        manifest: &Manifest,
        manager: ConnectionManager<'m>,
        position: usize,
        config: &'m Config,
    ) -> Self {
        let mut filters = manager.http_filters();
        filters.truncate(position);

        Self {
            config,
            manager,
            position,
            tables: manager.possible_tables(manifest),
            in_front: Effects::of_filters(manifest, manager, &filters),
        }
    }

    /// Traces a header, in lower case, in the requests of the rules that read it.
    pub fn origin(&self, header: &str, is_reader: impl Fn(&Rule) -> bool) -> HeaderOrigin<'m> {
        if let Some(copier) = self.find_copier(header) {
            return HeaderOrigin::Copied(copier);
        }
        if self.is_replaced_early(header) {
            return HeaderOrigin::Envoy;
        }

        let mut writers = Vec::new();
        let mut unseen = Vec::new();
        for effects in &self.in_front {
            match effects.of_clients_header(header) {
                Change::Written => writers.push(effects),
                Change::Unseen => unseen.push(effects.name()),
                Change::No => {}
            }
        }

        let Some(last) = writers.last() else {
            return if unseen.is_empty() {
                HeaderOrigin::Client
            } else {
                HeaderOrigin::Unseen(unseen)
            };
        };

        let rules = RuleSet::filtered(self.config, is_reader);
        let setters: Vec<HeaderSetter<'_>> = writers
            .iter()
            .map(|effects| HeaderSetter::new(effects.filter, header, self.config, &rules))
            .collect();
        match self.find_gap(&setters, &rules) {
            Some(gap) => HeaderOrigin::Partly {
                filter: last.name(),
                gap,
            },
            None => HeaderOrigin::Envoy,
        }
    }

    /// Whether the client's own header is gone before any filter runs.
    fn is_replaced_early(&self, header: &str) -> bool {
        let manager = self.manager;
        if header == "x-forwarded-client-cert" {
            return ["SANITIZE", "SANITIZE_SET"]
                .contains(&manager.client_certificate_details().value);
        }

        // Without the peer's address, Envoy believes an internal one in x-forwarded-for.
        let can_pose_as_internal =
            manager.has_internal_callers() && !manager.uses_remote_address().value;
        let is_listed = |table: &Placed| RouteTable::from(&table.node).is_internal_only(header);
        let is_internal_only =
            manager.node().get("scoped_routes").is_none() && self.tables.iter().any(is_listed);
        if is_internal_only && !can_pose_as_internal {
            return true;
        }

        mutation_gap(&self.early_mutations(), header).is_none()
    }

    fn early_mutations(&self) -> Vec<&'m Node> {
        let extensions = self.manager.node().list(EARLY_MUTATIONS);
        extensions
            .iter()
            .filter_map(|extension| extension.get("typed_config")?.typed())
            .flat_map(|(_, config)| config.list("mutations"))
            .collect()
    }

    /// Returns the name of a filter or a setting that copies another header into this one.
    fn find_copier(&self, header: &str) -> Option<&'m str> {
        for effects in &self.in_front {
            let Some(config) = effects.filter.config() else {
                continue;
            };
            let mutations = config.list_at(&["mutations", "request_mutations"]);
            if mutation_gap(&Vec::from_iter(mutations), header) == Some(COPIED) {
                return Some(effects.name());
            }
        }

        let is_copied_early = mutation_gap(&self.early_mutations(), header) == Some(COPIED);
        is_copied_early.then_some(EARLY_MUTATIONS)
    }

    /// Finds a route with covered requests on which all setters have a gap, and returns the gap of
    /// the last one.
    fn find_gap(&self, setters: &[HeaderSetter<'_>], rules: &RuleSet<'_>) -> Option<Gap> {
        if self.tables.is_empty() {
            return common_gap(setters, |setter| setter.gap_without_routes());
        }

        let entry = self.manager.http_filters().get(self.position).copied();
        // A request can then pass the setter on any route, and become a covered one afterwards.
        let is_retargeted = self
            .in_front
            .iter()
            .any(|effects| effects.of_target() == Change::Written);

        let mut found = None;
        for table in &self.tables {
            route_table::walk(&table.node, self.config, |visited| {
                if found.is_some() {
                    return;
                }

                let is_covered = visited.runs(entry) && visited.overlap(rules) != Overlap::No;
                if is_covered || is_retargeted {
                    found = gap_on_route(setters, visited, is_retargeted);
                }
            });
        }
        found
    }
}

fn gap_on_route(
    setters: &[HeaderSetter<'_>],
    visited: &VisitedRoute<'_, '_>,
    is_retargeted: bool,
) -> Option<Gap> {
    let route = visited.route();
    let covers_any_path = is_retargeted || route.named_rule().is_some();

    // A weighted cluster has settings for filters too, which come before those of its route.
    let mut choices = Vec::new();
    if let Some(action) = route.action() {
        for cluster in action.weighted_clusters() {
            let mut levels = vec![cluster.level()];
            levels.extend(visited.settings());
            choices.push(levels);
        }
    }
    if choices.is_empty() {
        choices.push(visited.settings().to_vec());
    }

    choices
        .iter()
        .find_map(|levels| common_gap(setters, |setter| setter.gap(route, levels, covers_any_path)))
}

/// Returns the gap of the last setter, unless any of them has none.
fn common_gap(
    setters: &[HeaderSetter<'_>],
    gap_of: impl Fn(&HeaderSetter<'_>) -> Option<Gap>,
) -> Option<Gap> {
    let mut last = None;
    for setter in setters {
        last = Some(gap_of(setter)?);
    }
    last
}
