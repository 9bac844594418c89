//! A small bootstrap with the filter, and ways to change it.

use serde_json::{Value, json};
use testkit::manifests::edit;
use testkit::merge::parse_yaml;

use crate::harness::Check;
use crate::{Scratch, read};

const MANAGER: &str = "/static_resources/listeners/0/filter_chains/0/filters/0/typed_config";
pub const HTTP: &str = "type.googleapis.com/envoy.extensions.filters.http";

/// `envoy/minimal.yaml`, whose rule covers `/payments`, without its comments.
pub struct MinimalBootstrap(pub Value);

impl MinimalBootstrap {
    pub fn new() -> Self {
        Self(parse_yaml(&read("envoy/minimal.yaml")))
    }

    /// The bootstrap with a filter named `front` before ours. `fields` is YAML without its braces.
    pub fn behind(kind: &str, fields: &str) -> Self {
        Self::new().with_first_filter("front", kind, fields)
    }

    pub fn with_first_filter(mut self, name: &str, kind: &str, fields: &str) -> Self {
        let mut config = parse_yaml(&format!("{{ {fields} }}"));
        config["@type"] = json!(format!("{HTTP}.{kind}"));

        let filters = self.0.pointer_mut(&format!("{MANAGER}/http_filters"));
        let filter = json!({"name": name, "typed_config": config});
        filters.unwrap().as_array_mut().unwrap().insert(0, filter);
        self
    }

    /// Sets the field `name` at the JSON pointer `parent` of the connection manager.
    pub fn set(mut self, parent: &str, name: &str, yaml: &str) -> Self {
        let parent = self.0.pointer_mut(&format!("{MANAGER}{parent}")).unwrap();
        parent[name] = parse_yaml(&format!("value: {yaml}"))["value"].take();
        self
    }

    /// Puts a route with these settings for filters in front of the one that takes all paths.
    pub fn route(self, prefix: &str, settings: &str) -> Self {
        let routes = format!(
            "[{{ match: {{ prefix: {prefix} }}, route: {{ cluster: payments }}, typed_per_filter_config: {settings} }}, \
             {{ match: {{ prefix: / }}, route: {{ cluster: payments }} }}]"
        );
        self.set("/route_config/virtual_hosts/0", "routes", &routes)
    }

    /// Replaces the first occurrence of a text in the filter's configuration. The filter must still
    /// be the first of its chain.
    pub fn configured(mut self, from: &str, to: &str) -> Self {
        let place = format!("{MANAGER}/http_filters/0/typed_config/config/configuration/value");
        let plugin = self.0.pointer_mut(&place).unwrap();

        *plugin = json!(edit(plugin.as_str().unwrap(), from, to));
        self
    }

    /// The severities of the findings with this code.
    pub fn severities(&self, code: &str) -> Vec<String> {
        let scratch = Scratch::new();
        let file = scratch.put("a.yaml", &self.0.to_string());
        let output = Check::new([file]).run_json().json();

        ["findings", "notes"]
            .iter()
            .flat_map(|list| output["files"][0][list].as_array().unwrap())
            .filter(|finding| finding["code"] == code)
            .map(|finding| finding["severity"].as_str().unwrap().to_owned())
            .collect()
    }
}
