//! Which traffic a resource of Istio selects, by its own fields.

use std::collections::BTreeSet;

use idempotency_manifest::{Node, Placed};

use crate::model::kubernetes::{Labels, is_same_namespace, parse_labels};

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
    /// The mode and the port of each kind of listener; `None` stands for all.
    listeners: Vec<(Option<Mode>, Option<u64>)>,
}

impl<'m> Selection<'m> {
    pub fn new(resource: &'m Placed) -> Self {
        let node = &resource.node;
        let labels = node.at(&["spec", "selector", "matchLabels"]);
        let labels = labels.or_else(|| node.at(&["spec", "workloadSelector", "labels"]));
        let mut listeners = Vec::new();
        for entry in node.list_at(&["spec", "match"]) {
            let mode = match entry.text_field("mode") {
                Some("CLIENT") => Some(Mode::Client),
                Some("SERVER") => Some(Mode::Server),
                Some(_) | None => None,
            };
            match entry.list("ports") {
                [] => listeners.push((mode, None)),
                ports => listeners.extend(
                    ports
                        .iter()
                        .map(|port| (mode, port.get("number").and_then(Node::integer))),
                ),
            }
        }
        if listeners.is_empty() {
            listeners.push((None, None));
        }
        Self {
            namespace: resource.identity().1,
            labels: parse_labels(labels),
            targets: resource.targets().collect(),
            listeners,
        }
    }

    /// The setting by which this selection lacks traffic that `other` has.
    pub fn lacks(&self, other: &Self) -> Option<&'static str> {
        let has = |(mode, port): &(Option<Mode>, Option<u64>)| {
            let takes = |own_mode: Option<Mode>, own_port: Option<u64>| {
                (own_mode.is_none() || own_mode == *mode)
                    && (own_port.is_none() || own_port == *port)
            };
            self.listeners
                .iter()
                .any(|(own_mode, own_port)| takes(*own_mode, *own_port))
        };
        if !self.reaches_namespace(other) {
            Some("namespace")
        } else if self.targets.is_empty() != other.targets.is_empty()
            || !self.targets.is_superset(&other.targets)
        {
            Some("targetRefs")
        } else if !self.labels.is_subset(&other.labels) {
            Some("selector")
        } else if !other.listeners.iter().all(has) {
            Some("match")
        } else {
            None
        }
    }

    /// Whether one of the two has all traffic of the other.
    pub fn is_nested(&self, other: &Self) -> bool {
        self.lacks(other).is_none() || other.lacks(self).is_none()
    }

    /// Whether the file proves that the two share no traffic. Different labels may be those of one pod.
    pub fn is_apart(&self, other: &Self) -> bool {
        let contradicts = |(name, value): &(&str, &str)| {
            other
                .labels
                .iter()
                .any(|it| it.0 == *name && it.1 != *value)
        };
        let kinds: BTreeSet<&str> = self
            .targets
            .union(&other.targets)
            .map(|(kind, _)| *kind)
            .collect();
        let has_other_targets = !self.targets.is_empty()
            && !other.targets.is_empty()
            && kinds.len() == 1
            && self.targets.is_disjoint(&other.targets);
        let shares = |(mode, port): &(Option<Mode>, Option<u64>)| {
            other.listeners.iter().any(|it| {
                mode.zip(it.0).is_none_or(|(a, b)| a == b)
                    && port.zip(it.1).is_none_or(|(a, b)| a == b)
            })
        };
        !(self.reaches_namespace(other) || other.reaches_namespace(self))
            || self.labels.iter().any(contradicts)
            || has_other_targets
            || !self.listeners.iter().any(shares)
    }

    fn reaches_namespace(&self, other: &Self) -> bool {
        let is_everywhere = self.namespace == ROOT_NAMESPACE && self.targets.is_empty();
        let is_left_open = self.namespace.is_empty() || other.namespace.is_empty();
        self.namespace == other.namespace || is_everywhere || is_left_open
    }

    pub fn has_only(&self, mode: Mode) -> bool {
        self.listeners.iter().all(|(own, _)| *own == Some(mode))
    }
}

/// Whether a selector in one namespace applies in the other.
pub fn reaches(own: &str, other: &str) -> bool {
    own == ROOT_NAMESPACE || is_same_namespace(own, other)
}
