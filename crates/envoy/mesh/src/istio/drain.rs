//! Finds how long Istio lets a proxy drain.

use std::time::Duration;

use envoy_yaml::Node;

use super::proxies::Proxies;
use crate::gateway::Gateway;
use crate::kubernetes::{Index, ResourceKind, parse_duration};

impl Proxies<'_, '_> {
    /// Finds the shortest `terminationDrainDuration` of the selected pods. A pod's annotation wins
    /// over the mesh's setting. If some pod has neither, or no pod is known, patches and Gateways
    /// are consulted. `None` means Istio's default.
    pub fn drain_time(&self, index: &Index<'_>) -> Option<Duration> {
        let in_mesh = shortest_drain_time(index, &["ConfigMap", "IstioOperator"]);

        // `None` is less than any time, so there is a result only if every pod has one.
        let of_pods = self
            .workloads
            .iter()
            .map(|workload| find_drain_time(workload.pod).or(in_mesh));
        if let Some(Some(time)) = of_pods.min() {
            return Some(time);
        }

        // A patch of a Deployment has no labels to select it by, and a Gateway passes annotations
        // on to its pods.
        let patches = index
            .workloads
            .iter()
            .filter(|workload| workload.labels.is_empty());
        patches
            .filter_map(|patch| find_drain_time(patch.pod))
            .chain(shortest_drain_time(index, &[Gateway::KIND]))
            .min()
            .or(in_mesh)
    }
}

/// Finds the shortest drain time that a resource of these kinds sets.
fn shortest_drain_time(index: &Index<'_>, kinds: &[&str]) -> Option<Duration> {
    kinds
        .iter()
        .flat_map(|kind| index.with_kind(kind))
        .filter_map(|resource| find_drain_time(resource.node()))
        .min()
}

/// Finds `terminationDrainDuration` at any depth, also in the YAML of an annotation or of the
/// mesh's `ConfigMap`.
fn find_drain_time(node: &Node) -> Option<Duration> {
    const SETTING: &str = "terminationDrainDuration";

    if node.text().is_some_and(|text| text.contains(SETTING)) {
        let documents = node.parse_embedded().unwrap_or_default();
        return documents
            .iter()
            .filter(|document| document.text().is_none())
            .find_map(find_drain_time);
    }

    if let Some(time) = node.get(SETTING).and_then(parse_duration) {
        return Some(time);
    }

    let values = node.members().iter().map(|(_, value)| value);
    node.items().iter().chain(values).find_map(find_drain_time)
}
