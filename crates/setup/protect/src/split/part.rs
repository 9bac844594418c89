//! One file that Envoy watches.

use envoy_model::envoy::canonical_stats_name;
use envoy_yaml::split::ADDED_CLUSTERS;
use serde_json::{Value, json};

use super::json;

/// Where a filter of ours has the settings of its Wasm plugin, with and without a matcher.
const PLUGIN_PATHS: [&[&str]; 2] = [
    &["typed_config", "extension_config", "typed_config", "config"],
    &["typed_config", "config"],
];
const SETTINGS_PATH: [&str; 2] = ["configuration", "value"];

/// In the order in which a reload swaps them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PartKind {
    Clusters,
    Filter,
    ExecutionRoutes,
    Routes,
}

/// It has no `Debug`, because a route or a cluster can hold a secret.
#[derive(Clone, PartialEq)]
pub struct Part {
    pub kind: PartKind,
    pub file: String,
    /// What the names of its counters begin with, with the final dot.
    pub stats: String,
    /// The filter or the route table, or the list of the clusters.
    pub(super) value: Value,
}

impl Part {
    pub(super) fn clusters() -> Self {
        Self {
            kind: PartKind::Clusters,
            file: ADDED_CLUSTERS.to_owned(),
            stats: "cluster_manager.cds.".to_owned(),
            value: json!([]),
        }
    }

    pub(super) fn filter(number: usize, name: &str, typed_config: &Value) -> Self {
        Self {
            kind: PartKind::Filter,
            file: format!("filter-{number}.json"),
            stats: format!("extension_config_discovery.http_filter.{name}."),
            value: json!({ "name": name, "typed_config": typed_config }),
        }
    }

    pub(super) fn routes(kind: PartKind, number: usize, stat_prefix: &str, table: Value) -> Self {
        let scope = format!("http.{stat_prefix}.rds.{}", json::text(&table, "name"));

        Self {
            kind,
            file: format!("routes-{number}.json"),
            stats: canonical_stats_name(&scope) + ".",
            value: table,
        }
    }

    /// The text of the file. Each `version` must be used once.
    pub fn content(&self, version: usize) -> String {
        let type_name = match self.kind {
            PartKind::Clusters => "cluster.v3.Cluster",
            PartKind::Filter => "core.v3.TypedExtensionConfig",
            PartKind::ExecutionRoutes | PartKind::Routes => "route.v3.RouteConfiguration",
        };

        let mut response = json!({ "resources": self.value });
        for resource in json::items_mut(&mut response, "resources") {
            let type_url = format!("type.googleapis.com/envoy.config.{type_name}");
            json::set(resource, &["@type"], type_url.into());
            pad_settings(resource, version);
        }
        format!("{response:#}")
    }

    /// The JSON of the filter's settings, if this is an instance of the module.
    pub(super) fn settings(&self) -> Option<&str> {
        json::at(self.plugin()?, &SETTINGS_PATH)?.as_str()
    }

    /// How this filter loads the module, if it does.
    pub(super) fn vm(&self) -> Option<&Value> {
        json::field(self.plugin()?, "vm_config")
    }

    fn plugin(&self) -> Option<&Value> {
        let mut paths = PLUGIN_PATHS.iter();
        paths.find_map(|path| json::at(&self.value, path))
    }
}

/// Envoy reuses the filter of a text that it still knows, and can then end that filter's executions
/// early. The spaces make the text a new one when a change is undone.
fn pad_settings(resource: &mut Value, version: usize) {
    for path in PLUGIN_PATHS {
        let path = [path, &SETTINGS_PATH].concat();
        if let Some(Value::String(settings)) = json::at_mut(resource, &path) {
            settings.push_str(&" ".repeat(version));
        }
    }
}
