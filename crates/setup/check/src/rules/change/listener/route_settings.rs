//! Reads what the covered routes set for a filter in front.

use envoy_model::envoy::spelling::with_proto_names;
use envoy_model::envoy::{HttpFilter, find_all};
use envoy_model::paths::overlap::{Overlap, RuleSet};
use envoy_model::paths::route_table::{self, VisitedRoute};
use envoy_yaml::NodeAtPath;
use idempotency::config::Config;
use serde_json::{Value, json};

/// What the covered routes set for a filter.
pub enum RouteSettings {
    /// All have these, so it doesn't matter which of them takes a request.
    Alike(Vec<Value>),
    /// Each route's condition with its settings, in their order.
    Different(Vec<Value>),
}

impl RouteSettings {
    pub fn new(filter: HttpFilter<'_>, config: &Config, tables: &[NodeAtPath]) -> Self {
        let Some(name) = filter.name() else {
            return Self::Alike(Vec::new());
        };
        let names_filter = |table: &NodeAtPath| table.node.any(&|node| node.get(name).is_some());
        if !tables.iter().any(names_filter) {
            return Self::Alike(Vec::new());
        }

        let rules = RuleSet::enforced(config);
        let mut routes = Vec::new();
        for table in tables {
            route_table::walk(&table.node, config, |visited| {
                if visited.overlap(&rules) != Overlap::No {
                    let domains: Vec<&str> = visited.host().domains().collect();
                    let condition = visited.route().node().get("match").map(with_proto_names);
                    let requests = json!([domains, condition]);
                    routes.push((requests, settings_of_route(name, visited)));
                }
            });
        }

        let first = routes.first().map(|(_, settings)| settings.clone());
        let first = first.unwrap_or_default();
        if routes.iter().all(|(_, settings)| *settings == first) {
            return Self::Alike(first);
        }

        Self::Different(routes.into_iter().map(|route| json!(route)).collect())
    }

    pub fn values(&self) -> &[Value] {
        match self {
            Self::Alike(values) | Self::Different(values) => values,
        }
    }
}

/// What a route sets or inherits for the filter with this name, the most specific first.
fn settings_of_route(name: &str, visited: &VisitedRoute<'_, '_>) -> Vec<Value> {
    let [route, host, table] = visited.levels;
    let path = ["typed_per_filter_config", name];

    // A route's weighted clusters have such settings too.
    let mut nodes = find_all([route], |level| level.at(&path));
    nodes.extend(host.at(&path));
    nodes.extend(table.at(&path));

    let mut settings: Vec<Value> = nodes.into_iter().map(with_proto_names).collect();
    if let Some(metadata) = route.at(&["metadata", "filter_metadata", name]) {
        settings.push(json!({ "metadata": metadata.to_json() }));
    }
    settings
}
