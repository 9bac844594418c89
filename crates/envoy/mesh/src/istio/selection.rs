//! Which traffic a resource of Istio selects, by its own fields.

use std::collections::BTreeSet;

use envoy_yaml::{Node, NodeAtPath};

use crate::kubernetes::{Labels, labels_conflict, may_be_same_namespace, parse_labels};

/// Resources in this namespace apply to all others.
const ROOT_NAMESPACE: &str = "istio-system";

/// The side of a connection that a listener is on.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    Client,
    Server,
}

/// The workloads and listeners of a `WasmPlugin`, `TrafficExtension` or `EnvoyFilter`.
pub struct Selection<'m> {
    pub namespace: &'m str,
    pub labels: Labels<'m>,
    /// The kind and the name of each target.
    pub targets: BTreeSet<(&'m str, &'m str)>,
    listeners: Vec<ListenerMatch>,
}

/// The listeners with a mode and a port. `None` stands for all.
#[derive(Clone, Copy, Default)]
struct ListenerMatch {
    mode: Option<Mode>,
    port: Option<u64>,
}

impl ListenerMatch {
    fn includes(self, other: Self) -> bool {
        (self.mode.is_none() || self.mode == other.mode)
            && (self.port.is_none() || self.port == other.port)
    }

    fn overlaps(self, other: Self) -> bool {
        let shares_mode = self.mode.is_none() || other.mode.is_none() || self.mode == other.mode;
        let shares_port = self.port.is_none() || other.port.is_none() || self.port == other.port;
        shares_mode && shares_port
    }
}

impl<'m> Selection<'m> {
    pub fn new(resource: &'m NodeAtPath) -> Self {
        let node = &resource.node;
        let (_, namespace) = resource.identity();
        let labels = node
            .at(&["spec", "selector", "matchLabels"])
            .or_else(|| node.at(&["spec", "workloadSelector", "labels"]));

        Self {
            namespace,
            labels: parse_labels(labels),
            targets: resource.targets().collect(),
            listeners: parse_listeners(node.list_at(&["spec", "match"])),
        }
    }

    /// Names the first setting that makes this selection miss traffic that `other` selects. Returns
    /// `None` if it has all of that traffic.
    pub fn narrower_setting(&self, other: &Self) -> Option<&'static str> {
        let has_targets = self.targets.is_empty() == other.targets.is_empty()
            && self.targets.is_superset(&other.targets);
        let has_listeners = other.listeners.iter().all(|wanted| {
            self.listeners
                .iter()
                .any(|listener| listener.includes(*wanted))
        });

        if !self.reaches_namespace(other) {
            Some("namespace")
        } else if !has_targets {
            Some("targetRefs")
        } else if !self.labels.is_subset(&other.labels) {
            Some("selector")
        } else if !has_listeners {
            Some("match")
        } else {
            None
        }
    }

    /// Whether this selection has all the traffic that `other` selects.
    pub fn covers(&self, other: &Self) -> bool {
        self.narrower_setting(other).is_none()
    }

    /// Whether one of the two has all traffic of the other.
    pub fn is_nested(&self, other: &Self) -> bool {
        self.covers(other) || other.covers(self)
    }

    /// Whether the file proves that the two share no traffic. Different labels may be those of one
    /// pod.
    pub fn is_apart(&self, other: &Self) -> bool {
        let shares_namespace = self.reaches_namespace(other) || other.reaches_namespace(self);
        let shares_listener = self
            .listeners
            .iter()
            .any(|left| other.listeners.iter().any(|right| left.overlaps(*right)));

        !shares_namespace
            || labels_conflict(&self.labels, &other.labels)
            || self.has_other_targets(other)
            || !shares_listener
    }

    /// Whether both have targets, all of one kind, and none in common.
    fn has_other_targets(&self, other: &Self) -> bool {
        if self.targets.is_empty() || other.targets.is_empty() {
            return false;
        }

        let kinds: BTreeSet<&str> = self
            .targets
            .union(&other.targets)
            .map(|(kind, _)| *kind)
            .collect();
        kinds.len() == 1 && self.targets.is_disjoint(&other.targets)
    }

    /// Whether this selection may apply in the namespace of `other`.
    fn reaches_namespace(&self, other: &Self) -> bool {
        let is_everywhere = self.namespace == ROOT_NAMESPACE && self.targets.is_empty();
        let is_left_open = self.namespace.is_empty() || other.namespace.is_empty();
        self.namespace == other.namespace || is_everywhere || is_left_open
    }

    /// Whether all selected listeners are limited to this mode.
    pub fn has_only(&self, mode: Mode) -> bool {
        self.listeners
            .iter()
            .all(|listener| listener.mode == Some(mode))
    }
}

/// Whether a selector in one namespace may apply in another. One in Istio's root namespace applies
/// in all.
pub fn reaches(selector_namespace: &str, namespace: &str) -> bool {
    selector_namespace == ROOT_NAMESPACE || may_be_same_namespace(selector_namespace, namespace)
}

/// Reads the entries of `match`. Without any, a resource selects all listeners.
fn parse_listeners(entries: &[Node]) -> Vec<ListenerMatch> {
    if entries.is_empty() {
        return vec![ListenerMatch::default()];
    }

    let mut listeners = Vec::new();
    for entry in entries {
        let mode = match entry.text_field("mode") {
            Some("CLIENT") => Some(Mode::Client),
            Some("SERVER") => Some(Mode::Server),
            Some(_) | None => None,
        };

        let ports = entry.list("ports");
        if ports.is_empty() {
            listeners.push(ListenerMatch { mode, port: None });
        }
        for port in ports {
            let port = port.get("number").and_then(Node::integer);
            listeners.push(ListenerMatch { mode, port });
        }
    }

    listeners
}
