//! The IDs by which a listener for clients and its execution listener agree on a route.
//!
//! While listeners are updated, an old one meets a new one. So an ID is a hash of what it stands
//! for, and never a position: it reaches the same route, or none.

use std::collections::{BTreeMap, BTreeSet};

use idempotency::config::camel_case;
use idempotency_manifest::Node;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::connection_manager::ConnectionManager;
use super::route::{Route, VirtualHost};

const ROUTE_PREFIX: &str = "route-";

impl ConnectionManager<'_> {
    /// Identifies the manager by its listener's name, or else its address, and by the match of its
    /// filter chain.
    pub fn id(self) -> String {
        hash(&self.place())
    }

    /// The ID of a route of this manager. Weights and time limits may change under it.
    pub fn route_id(self, host: VirtualHost<'_>, route: Route<'_>) -> String {
        let domains: BTreeSet<&str> = host.domains().collect();

        let mut condition = route.node().get("match").cloned().unwrap_or(Node::NULL);
        condition.remove("runtime_fraction");

        let identity = json!([
            self.place(),
            domains,
            canonical(&condition.to_json()),
            destination(route)
        ]);
        format!("{ROUTE_PREFIX}{}", hash(&identity))
    }

    /// The ID of all the manager's routes, or of the source from which it gets them.
    pub fn table_id(self) -> String {
        let source = self.route_source().map(Node::to_json).unwrap_or_default();

        format!("table-{}", hash(&canonical(&source)))
    }

    fn place(self) -> Value {
        let Some(listener) = self.listener() else {
            return Value::Null;
        };
        let node = &listener.placed().node;
        let name = match listener.name() {
            "" => node.get("address").map(Node::to_json).unwrap_or_default(),
            name => json!(name),
        };

        let below_listener = self
            .path()
            .strip_prefix(listener.path())
            .unwrap_or_default();
        let chain_path = below_listener.split('.').nth(1).unwrap_or_default();
        let is_default_chain = chain_path.starts_with("default");
        let chain_match = node
            .find(chain_path)
            .ok()
            .and_then(|chain| chain.get("filter_chain_match"))
            .map(Node::to_json)
            .unwrap_or_default();

        json!([canonical(&name), is_default_chain, canonical(&chain_match)])
    }
}

impl Route<'_> {
    /// Whether the route's ID is a hash. Version 0.6.0 wrote its position.
    pub fn has_hashed_id(self) -> bool {
        self.pinned_id()
            .is_some_and(|id| id.starts_with(ROUTE_PREFIX))
    }
}

/// Where a route sends a request: its clusters with their rewrites, or Envoy's own answer.
fn destination(route: Route<'_>) -> Value {
    let Some(action) = route.node().get("route") else {
        let answers = ["redirect", "direct_response"].map(|name| route.node().get(name));
        return canonical(&json!(answers.map(|answer| answer.map(Node::to_json))));
    };

    let weighted: BTreeSet<String> = action
        .list_at(&["weighted_clusters", "clusters"])
        .iter()
        .map(|cluster| clusters_and_rewrites(cluster).to_string())
        .collect();
    json!([clusters_and_rewrites(action), weighted])
}

/// The fields of an action, or of one of its weighted clusters, that name a cluster or rewrite.
fn clusters_and_rewrites(node: &Node) -> Value {
    let mut kept = serde_json::Map::new();

    for (name, value) in node.members() {
        let words = name.to_ascii_lowercase();
        let names_cluster = words == "name" || words.starts_with("cluster");
        if names_cluster || words.contains("rewrite") {
            kept.insert(name.clone(), value.to_json());
        }
    }

    canonical(&Value::Object(kept))
}

/// Gives a value one spelling, so that a file and Envoy's dump of it have the same IDs. A dump
/// keeps `case_sensitive: false`, since that is no default.
fn canonical(value: &Value) -> Value {
    match value {
        Value::Object(members) => {
            let mut sorted = BTreeMap::new();
            for (name, member) in members {
                let name = camel_case(name);
                if name == "caseSensitive" || !is_left_out_of_dump(member) {
                    sorted.insert(name, canonical(member));
                }
            }
            json!(sorted)
        }
        Value::Array(items) => match items.as_slice() {
            [only] => canonical(only),
            _ => items.iter().map(canonical).collect(),
        },
        Value::Number(number) => json!(number.to_string()),
        Value::Null | Value::Bool(_) | Value::String(_) => value.clone(),
    }
}

fn is_left_out_of_dump(value: &Value) -> bool {
    value.is_null() || *value == false || value.as_array().is_some_and(Vec::is_empty)
}

fn hash(value: &Value) -> String {
    let digest = Sha256::digest(value.to_string());

    hex::encode(digest.get(..8).unwrap_or_default())
}
