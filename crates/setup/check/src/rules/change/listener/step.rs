//! A step is a setting or a filter of a listener that may change a request.

use std::collections::BTreeSet;

use envoy_model::envoy::find_all;
use envoy_model::envoy::spelling::{as_in_dump, with_proto_names};
use envoy_yaml::{Manifest, Node};
use serde_json::Value;

use super::dependencies::Dependency;

pub struct Step {
    pub name: String,
    /// Two steps with the same settings do the same, whatever their names are.
    settings: Value,
    /// Those of the settings that can change a needed part.
    pub needed_settings: Value,
    /// The addresses of the servers that it asks, as far as the files have them.
    pub servers: BTreeSet<String>,
    /// `None` if the step is known not to matter.
    pub dependency: Option<Dependency>,
}

impl Step {
    pub fn new(name: &str, settings: Value, dependency: Option<Dependency>) -> Self {
        Self {
            name: name.to_owned(),
            needed_settings: settings.clone(),
            settings,
            servers: BTreeSet::new(),
            dependency,
        }
    }

    /// Whether both do the same to the needed parts. The replicas of a server answer alike, so one
    /// common address is enough.
    pub fn is_like(&self, other: &Self) -> bool {
        let has_other_server = !self.servers.is_empty()
            && !other.servers.is_empty()
            && self.servers.is_disjoint(&other.servers);

        !has_other_server
            && (self.settings == other.settings || self.needed_settings == other.needed_settings)
    }

    /// Prepares the step for a comparison of a file with a dump.
    pub fn spell_as_in_dump(&mut self) {
        self.settings = as_in_dump(&self.settings);
        self.needed_settings = as_in_dump(&self.needed_settings);
    }
}

/// What ECDS delivers for a filter, or for those inside it. Each is `None` if the files lack it,
/// and so differs from whatever the other version shows.
pub fn discovered_settings(manifest: &Manifest, filter: &Node) -> Vec<Option<Value>> {
    let names = find_all([filter], |node| {
        node.get("config_discovery").and(node.text_field("name"))
    });

    names
        .into_iter()
        .map(|name| manifest.extension_config(name).map(with_proto_names))
        .collect()
}
