//! Reads which traffic a resource of Istio selects, and finds patches that Istio never applies.

pub mod proxies;
pub mod selection;
pub mod waypoint;

use std::cmp::Reverse;
use std::collections::BTreeSet;

use idempotency_manifest::{Manifest, Node, Placed};

use crate::codes::Code;
use crate::report::Report;

/// Resources in this namespace apply to all others.
pub const ROOT_NAMESPACE: &str = "istio-system";
/// Istio's phases in their order. A plugin without one comes last.
const PHASES: [&str; 3] = ["AUTHN", "AUTHZ", "STATS"];

/// The workloads and listeners of a `WasmPlugin`, `TrafficExtension` or `EnvoyFilter`.
pub struct Selection<'m> {
    pub namespace: &'m str,
    pub labels: BTreeSet<(&'m str, &'m str)>,
    /// The kind and the name of each target.
    pub targets: BTreeSet<(&'m str, &'m str)>,
    /// The mode and the port of each kind of listener; `None` stands for all.
    listeners: Vec<(Option<&'m str>, Option<u64>)>,
}

impl<'m> Selection<'m> {
    pub fn of(resource: &'m Placed) -> Self {
        let node = &resource.node;
        let labels = node.at(&["spec", "selector", "matchLabels"]);
        let labels = labels.or_else(|| node.at(&["spec", "workloadSelector", "labels"]));
        let mut listeners = Vec::new();
        for entry in node.list_at(&["spec", "match"]) {
            let mode = entry.text_of("mode").filter(|mode| matches!(*mode, "CLIENT" | "SERVER"));
            match entry.list("ports") {
                [] => listeners.push((mode, None)),
                ports => listeners
                    .extend(ports.iter().map(|port| (mode, port.get("number").and_then(Node::integer)))),
            }
        }
        if listeners.is_empty() {
            listeners.push((None, None));
        }
        Self {
            namespace: resource.identity().1,
            labels: pairs(labels),
            targets: resource.targets().collect(),
            listeners,
        }
    }

    /// The setting by which this selection lacks traffic that `other` has.
    pub fn lacks(&self, other: &Self) -> Option<&'static str> {
        let has = |(mode, port): &(Option<&str>, Option<u64>)| {
            let takes = |own_mode: Option<&str>, own_port: Option<u64>| {
                (own_mode.is_none() || own_mode == *mode) && (own_port.is_none() || own_port == *port)
            };
            self.listeners.iter().any(|(own_mode, own_port)| takes(*own_mode, *own_port))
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
        let contradicts =
            |(name, value): &(&str, &str)| other.labels.iter().any(|it| it.0 == *name && it.1 != *value);
        let kinds: BTreeSet<&str> = self.targets.union(&other.targets).map(|(kind, _)| *kind).collect();
        let has_other_targets = !self.targets.is_empty()
            && !other.targets.is_empty()
            && kinds.len() == 1
            && self.targets.is_disjoint(&other.targets);
        let shares = |(mode, port): &(Option<&str>, Option<u64>)| {
            other.listeners.iter().any(|it| {
                mode.zip(it.0).is_none_or(|(a, b)| a == b) && port.zip(it.1).is_none_or(|(a, b)| a == b)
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

    pub fn has_only(&self, mode: &str) -> bool {
        self.listeners.iter().all(|(own, _)| *own == Some(mode))
    }
}

pub fn check(manifest: &Manifest, report: &mut Report) {
    for resource in envoy_filters(manifest) {
        let patches = resource.node.list_at(&["spec", "configPatches"]).iter();
        let contexts = patches.filter_map(|patch| patch.at(&["match", "context"]));
        for context in contexts.filter(|context| context.text() == Some("WAYPOINT")) {
            report.error(
                Code::PatchTarget,
                (&resource.path, context.span()),
                "the patch changes nothing: Istio accepts context: WAYPOINT, and applies no such patch",
                "load the module with WasmPlugins or TrafficExtensions, whose targetRefs name the waypoint",
            );
        }
    }
}

/// The `EnvoyFilter`s that configure a filter or a reader, or insert one that Envoy discovers.
fn envoy_filters(manifest: &Manifest) -> impl Iterator<Item = &Placed> {
    let instances = || manifest.filters.iter().chain(&manifest.readers);
    let paths: BTreeSet<&str> =
        instances().filter_map(|it| Some(manifest.resource_of(it)?.path.as_str())).collect();
    let names: BTreeSet<&str> = instances().map(|it| it.name.as_str()).collect();
    manifest.of_kind("EnvoyFilter").filter(move |resource| {
        let discovers = |entry: &Node| {
            entry.get("config_discovery").is_some()
                && entry.text_of("name").is_some_and(|it| names.contains(it))
        };
        let patches = resource.node.list_at(&["spec", "configPatches"]).iter();
        paths.contains(resource.path.as_str())
            || patches.filter_map(|it| it.at(&["patch", "value"])).any(discovers)
    })
}

/// The names and values of labels.
pub fn pairs(labels: Option<&Node>) -> BTreeSet<(&str, &str)> {
    let labels = labels.map_or(&[][..], Node::members).iter();
    labels.map(|(name, value)| (name.as_str(), value.text().unwrap_or_default())).collect()
}

/// Istio sorts by phase, and then by falling priority. No priority is lower than any number.
pub fn position(resource: &Placed) -> (usize, Reverse<Option<i64>>) {
    let phase = resource.node.at(&["spec", "phase"]).and_then(Node::text);
    let phase = PHASES.iter().position(|known| Some(*known) == phase).unwrap_or(PHASES.len());
    (phase, Reverse(resource.priority()))
}
