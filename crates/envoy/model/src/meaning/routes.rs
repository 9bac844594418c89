//! Finds where a route treats a detached request differently from an inline one: in the settings of
//! the route, its virtual host, its table or its clusters.

use envoy_yaml::{NodeAtPath, Span};

use super::choice::Choices;
use super::difference::Difference;
use super::reader::{Reader, Side};
use super::table::ApiMessage;
use super::{Hop, Routing};
use crate::envoy::{Cluster, RouteAction, RouteLevel};
use crate::paths::route_table::VisitedRoute;

/// Drops each unknown difference whose setting is also known to be lost.
fn without_outranked(mut differences: Vec<Difference>) -> Vec<Difference> {
    let lost: Vec<String> = differences
        .iter()
        .filter(|difference| difference.is_lost())
        .map(|difference| difference.name.clone())
        .collect();

    differences.retain(|difference| difference.is_lost() || !lost.contains(&difference.name));
    differences
}

/// Finds the differences of the routes of one table.
pub struct RouteChecker<'m> {
    hop: &'m Hop<'m>,
    table_path: &'m str,
    choices: Choices<'m>,
}

impl<'m> RouteChecker<'m> {
    pub fn new(hop: &'m Hop<'m>, table: &'m NodeAtPath) -> Self {
        Self {
            hop,
            table_path: &table.path,
            choices: Choices::new(hop, (&table.node).into()),
        }
    }

    /// Lists the differences of a route, without those of the listener.
    pub fn differences(&self, visited: &VisitedRoute<'_, '_>) -> Vec<Difference> {
        let hop = self.hop;
        let path = format!("{}{}", self.table_path, visited.path);
        let [route, host, table] = visited.levels;

        let mut reader = Reader::new(hop, Side::Behind, &path);
        reader.fields(ApiMessage::Route, route);
        reader.fields(ApiMessage::VirtualHost, host);
        reader.fields(ApiMessage::RouteTable, table);
        if let Some(condition) = route
            .get("match")
            .filter(|_| hop.routing == Routing::Repeated)
        {
            reader.search(condition);
        }

        let mut found = reader.found;
        found.extend(hop.filter_setting_differences(visited, &path));
        found.extend(self.choices.differences(visited, &path));

        if let Some(action) = visited.route().action() {
            for name in action.clusters() {
                found.extend(hop.cluster_differences(name, (&path, action.span())));
            }
        }

        without_outranked(found)
    }
}

impl Hop<'_> {
    /// Reads what the route's levels set for each filter.
    pub(super) fn filter_setting_differences(
        &self,
        visited: &VisitedRoute<'_, '_>,
        path: &str,
    ) -> Vec<Difference> {
        let action = visited.route().action();
        let mut levels: Vec<RouteLevel<'_>> = visited.settings().to_vec();
        levels.extend(action.map(RouteAction::level));
        for cluster in action.into_iter().flat_map(RouteAction::weighted_clusters) {
            levels.push(cluster.level());
        }

        let in_front = self
            .filters_in_front
            .iter()
            .map(|filter| (*filter, Side::InFront));
        let behind = self
            .filters_behind
            .iter()
            .map(|filter| (*filter, Side::Behind));
        let mut found = Vec::new();

        for (entry, side) in in_front.chain(behind) {
            let upstream_filters = entry.upstream_filters();
            for filter in std::iter::once(entry).chain(upstream_filters) {
                for setting in levels.iter().flat_map(|level| filter.settings_in(*level)) {
                    found.extend(self.read_filter_setting(filter, side, setting, path));
                }
            }
        }

        found
    }

    /// Reads the cluster of this name, which the route at `named_at` forwards to.
    fn cluster_differences(&self, name: &str, named_at: (&str, Span)) -> Vec<Difference> {
        let Some(cluster) = Cluster::named(self.manifest, name) else {
            let reason =
                format!("the cluster {name} is not in the file, so its settings are unknown");
            return vec![Difference::unknown(name, named_at, reason)];
        };

        let mut reader = Reader::new(self, Side::Behind, cluster.path());
        reader.fields(ApiMessage::Cluster, cluster.node());
        if let Some(options) = cluster.http_options() {
            reader.fields(ApiMessage::ProtocolOptions, options);
        }

        let mut found = reader.found;
        // A header then names the host, and not the client's connection.
        if cluster.takes_destination_from_header() {
            found.retain(|difference| difference.name != "ORIGINAL_DST");
        }
        for filter in cluster.http_filters() {
            found.extend(self.read_filter(filter, Side::Behind, cluster.path()));
        }

        found
    }
}
