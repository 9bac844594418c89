//! Which listeners of one Envoy pass connections to which others.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use envoy_yaml::{Filter, Manifest, Node};
use serde_json::Value;

use super::address::Address;
use super::cluster::Cluster;
use super::connection_manager::ConnectionManager;
use super::find_all;
use super::listener::Listener;
use super::route::may_choose_any_cluster;

/// With this, a connection chooses its cluster.
const CHOOSING_FILTER_STATE: &str = "envoy.tcp_proxy.cluster";

/// A host of a cluster in a running Envoy, after DNS and EDS.
#[derive(Debug)]
pub enum Endpoint {
    Socket(SocketAddr),
    Pipe(String),
    InternalListener(String),
}

impl Endpoint {
    fn is_served_by(&self, listener: Listener<'_>) -> bool {
        match self {
            Self::InternalListener(name) => listener.is_internal() && listener.name() == name,
            Self::Pipe(path) => listener
                .addresses()
                .filter_map(Address::pipe_path)
                .any(|(own, _)| own == path),
            Self::Socket(target) => {
                let mut sockets = listener.addresses().filter_map(Address::to_socket);
                listener.binds_port() && sockets.any(|bound| accepts(bound, *target))
            }
        }
    }
}

fn accepts(bound: SocketAddr, target: SocketAddr) -> bool {
    let has_ip =
        bound.ip() == target.ip() || (bound.ip().is_unspecified() && target.ip().is_loopback());
    has_ip && bound.port() == target.port()
}

pub struct Handovers<'m> {
    pub manifest: &'m Manifest,
    /// By the name of their cluster.
    pub endpoints: BTreeMap<String, Vec<Endpoint>>,
}

impl<'m> Handovers<'m> {
    /// The other listeners that may pass connections or requests to `target`.
    pub fn sources_of(&self, target: Listener<'_>) -> Vec<Listener<'m>> {
        let clusters = self.clusters_to(target);

        Listener::all(self.manifest)
            .filter(|source| source.path() != target.path())
            .filter(|source| may_redirect(*source, target) || self.may_use(*source, &clusters))
            .collect()
    }

    /// Whether the filter calls this listener, for its store or for detached requests.
    pub fn is_called_by(&self, filter: &Filter, listener: Listener<'_>) -> bool {
        // The running module may be newer than this loader, so the settings are read as plain JSON.
        let settings = serde_json::from_slice(&filter.plugin.json).unwrap_or_default();
        settings_name_any(&settings, &self.clusters_to(listener))
    }

    /// The clusters that lead to the listener, also through one of their members.
    fn clusters_to(&self, listener: Listener<'_>) -> BTreeSet<&str> {
        let mut names = BTreeSet::new();
        for (name, endpoints) in &self.endpoints {
            if endpoints
                .iter()
                .any(|endpoint| endpoint.is_served_by(listener))
            {
                names.insert(name.as_str());
            }
        }

        for cluster in Cluster::all(self.manifest) {
            let kind = cluster.node().get("cluster_type");
            if kind.is_some_and(|kind| names_any(kind, &names)) {
                names.insert(cluster.name());
            }
        }

        names
    }

    fn may_use(&self, listener: Listener<'_>, clusters: &BTreeSet<&str>) -> bool {
        if clusters.is_empty() {
            return false;
        }
        let may_use_in = |node: &Node| names_any(node, clusters) || node.any(&chooses_cluster);

        for manager in ConnectionManager::all_of(self.manifest, listener) {
            let tables = manager.possible_tables(self.manifest);
            if tables.is_empty() || tables.iter().any(|table| may_use_in(&table.node)) {
                return true;
            }
        }

        may_use_in(&listener.placed().node)
    }
}

/// Whether `source` may hand a connection over by its original destination. A sidecar's outbound
/// listener gets none that is meant for a port of the proxy itself.
fn may_redirect(source: Listener<'_>, target: Listener<'_>) -> bool {
    source.uses_original_destination()
        && target.has_ip_clients()
        && !(source.is_outbound() && target.binds_port())
}

/// Whether a `cluster`, or a list of `clusters`, at any depth names one of these.
fn names_any(node: &Node, clusters: &BTreeSet<&str>) -> bool {
    let single = find_all([node], |part| part.text_field("cluster"));
    let listed = find_all([node], |part| part.get("clusters"))
        .into_iter()
        .flat_map(Node::items)
        .filter_map(|member| member.text().or_else(|| member.text_field("name")));

    single
        .into_iter()
        .chain(listed)
        .any(|name| clusters.contains(name))
}

fn chooses_cluster(node: &Node) -> bool {
    may_choose_any_cluster(node)
        || node.has_type(".SniCluster")
        || node.text() == Some(CHOOSING_FILTER_STATE)
}

/// Whether a setting such as `cluster` or `execute_cluster` names one of these.
fn settings_name_any(settings: &Value, clusters: &BTreeSet<&str>) -> bool {
    match settings {
        Value::Object(members) => members.iter().any(|(setting, value)| match value.as_str() {
            Some(name) => {
                setting.to_ascii_lowercase().ends_with("cluster") && clusters.contains(name)
            }
            None => settings_name_any(value, clusters),
        }),
        Value::Array(items) => items.iter().any(|item| settings_name_any(item, clusters)),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => false,
    }
}
