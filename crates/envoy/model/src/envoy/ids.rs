//! The IDs by which a listener for clients and its execution listener agree on a route.
//!
//! While listeners are updated, an old one meets a new one. So an ID is a hash of all that the
//! execution listener does with a request, and never a position: it reaches the same route, or
//! none. A route's ID ends with a [checksum](super::id_checksum), by which `validate` notices
//! edits.

use std::collections::BTreeMap;

use envoy_yaml::{Node, may_have_variable, spells_field};
use idempotency::config::camel_case;
use serde_json::{Map, Value, json};
use sha2::{Digest as _, Sha256};

use super::connection_manager::ConnectionManager;
use super::http_filter::HttpFilter;
use super::id_checksum;
use super::route::{Levels, Route};

const ROUTE_PREFIX: &str = "pinned-";
const TABLE_PREFIX: &str = "repeated-";

/// The settings of a manager that its execution listener applies to a request or its response.
const MANAGER_SETTINGS: [&str; 4] = [
    "scheme_header_transformation",
    "server_header_transformation",
    "server_name",
    "local_reply_config",
];
/// The fields of a table or a virtual host that hold all its routes.
const LOWER_LEVELS: [&str; 3] = ["virtual_hosts", "routes", "matcher"];
/// These may change under an ID.
const WEIGHTS_AND_TIME_LIMITS: [&str; 8] = [
    "weight",
    "total_weight",
    "runtime_fraction",
    "timeout",
    "idle_timeout",
    "max_stream_duration",
    "per_try_timeout",
    "per_try_idle_timeout",
];
/// The fields that have them. Elsewhere, such a name may be a key of the user's.
const HOLDERS_OF_LIMITS: [&str; 5] = [
    "match",
    "route",
    "weighted_clusters",
    "clusters",
    "retry_policy",
];

/// Makes the IDs of a manager that doesn't have the idempotency filter yet.
pub struct RouteIds<'m> {
    manager: ConnectionManager<'m>,
    /// The hash of what the execution listener does on all routes.
    common_hash: String,
}

/// What tells a manager from the others of its file.
#[derive(Default)]
struct ManagerIdentity<'m> {
    /// The listener's name, or else its address.
    listener: Option<&'m Node>,
    is_default_chain: bool,
    chain_match: Option<&'m Node>,
    /// Present only if the listener chooses its chains by their names.
    chain_name: Option<&'m Node>,
}

impl<'m> RouteIds<'m> {
    /// `filters_behind` are those that will follow the idempotency filter, with the router.
    pub fn new(manager: ConnectionManager<'m>, filters_behind: &[HttpFilter<'_>]) -> Self {
        let settings =
            MANAGER_SETTINGS.map(|name| manager.node().get(name).map(Node::to_json_for_ids));
        let filters: Vec<Value> = filters_behind
            .iter()
            .map(|filter| filter.node().to_json_for_ids())
            .collect();

        Self {
            manager,
            common_hash: hash(json!([settings, filters])),
        }
    }

    /// The ID of a route, with all that it inherits.
    pub fn route_id(&self, levels: &Levels<'_>) -> String {
        let place = self.manager.place().to_json();
        let hash = hash(json!([self.common_hash, place, levels.map(own_settings)]));

        match self.manager.checksum(levels) {
            Some(checksum) => format!("{ROUTE_PREFIX}{hash}-{checksum}"),
            None => format!("{ROUTE_PREFIX}{hash}"),
        }
    }

    /// The ID of all the manager's routes, or of the source from which it gets them.
    pub fn table_id(&self) -> String {
        let source = self.manager.route_source().map(Node::to_json_for_ids);

        format!("{TABLE_PREFIX}{}", hash(json!([self.common_hash, source])))
    }
}

impl<'m> ConnectionManager<'m> {
    /// Identifies the manager by its listener's name, or else its address, and by what selects its
    /// filter chain.
    pub fn id(self) -> String {
        hash(self.place().to_json())
    }

    /// Whether a detached route of this manager has an ID of an unknown form, or the route or its
    /// listener was edited since it got its ID.
    pub fn has_outdated_id(self, levels: &Levels<'_>) -> bool {
        let [route, ..] = *levels;
        let id = Route::from(route).pinned_id().unwrap_or_default();

        let Some(hashes) = id.strip_prefix(ROUTE_PREFIX) else {
            return true;
        };
        let Some((_, written)) = hashes.split_once('-') else {
            return false;
        };
        self.checksum(levels)
            .is_some_and(|checksum| checksum != written)
    }

    /// Returns `None` for a template, since filling it in is no edit.
    fn checksum(self, levels: &Levels<'_>) -> Option<String> {
        let place = self.place();

        let settings = levels
            .iter()
            .flat_map(|level| level.members())
            .filter(|(name, _)| !is_among(name, &LOWER_LEVELS))
            .map(|(_, value)| value);
        let mut parts = [place.listener, place.chain_match, place.chain_name]
            .into_iter()
            .flatten()
            .chain(settings);
        if parts.any(may_have_variable) {
            return None;
        }

        let values = id_checksum::counted_values(&place.to_json(), &levels.map(own_settings));
        Some(hash(values))
    }

    fn place(self) -> ManagerIdentity<'m> {
        let Some(listener) = self.listener() else {
            return ManagerIdentity::default();
        };
        let node = &listener.placed().node;

        let below_listener = self
            .path()
            .strip_prefix(listener.path())
            .unwrap_or_default();
        let chain_path = below_listener.split('.').nth(1).unwrap_or_default();
        let chain = node.find(chain_path).unwrap_or(&Node::NULL);

        ManagerIdentity {
            listener: match listener.name() {
                "" => node.get("address"),
                _ => node.get("name"),
            },
            is_default_chain: chain_path.starts_with("default"),
            chain_match: chain.get("filter_chain_match"),
            chain_name: node.get("filter_chain_matcher").and(chain.get("name")),
        }
    }
}

impl ManagerIdentity<'_> {
    /// Its hash is in the names of execution listeners and of their statistics, so it must stay.
    fn to_json(&self) -> Value {
        let spell =
            |node: Option<&Node>| canonical(&node.map(Node::to_json_for_ids).unwrap_or_default());

        let mut parts = vec![
            spell(self.listener),
            json!(self.is_default_chain),
            spell(self.chain_match),
        ];
        parts.extend(self.chain_name.map(Node::to_json_for_ids));
        Value::Array(parts)
    }
}

/// A route, a virtual host or a table, without the routes below it, weights and time limits.
fn own_settings(node: &Node) -> Value {
    if !node.items().is_empty() {
        return node.items().iter().map(own_settings).collect();
    }
    if node.members().is_empty() {
        return node.to_json_for_ids();
    }

    let mut settings = Map::new();
    for (name, value) in node.members() {
        if is_among(name, &HOLDERS_OF_LIMITS) {
            settings.insert(camel_case(name), own_settings(value));
        } else if !is_among(name, &LOWER_LEVELS) && !is_among(name, &WEIGHTS_AND_TIME_LIMITS) {
            settings.insert(camel_case(name), value.to_json_for_ids());
        }
    }

    Value::Object(settings)
}

fn is_among(name: &str, fields: &[&str]) -> bool {
    fields.iter().any(|field| spells_field(name, field))
}

/// Gives a value one spelling, so that a manager has the same ID in a file and in Envoy's dump.
fn canonical(value: &Value) -> Value {
    match value {
        Value::Object(members) => {
            let mut sorted = BTreeMap::new();
            for (name, member) in members {
                if !is_left_out_of_dump(member) {
                    sorted.insert(camel_case(name), canonical(member));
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

fn hash(mut value: Value) -> String {
    value.sort_all_objects();
    let digest = Sha256::digest(value.to_string());

    hex::encode(digest.get(..8).unwrap_or_default())
}
