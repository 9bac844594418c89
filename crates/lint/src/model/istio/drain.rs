//! Finds how long Istio lets a proxy drain.

use std::time::Duration;

use idempotency_manifest::Node;

use super::proxies::Proxies;
use crate::model::gateway::Gateway;
use crate::model::kubernetes::{Index, Kind, parse_duration};

impl Proxies<'_, '_> {
    /// The shortest drain time; `None` if a pod has Istio's default. The annotation of a pod wins over the settings of the mesh.
    pub fn drain_time(&self, index: &Index<'_>) -> Option<Duration> {
        let in_mesh = shortest(index, &["ConfigMap", "IstioOperator"]);

        // `None` is less than any time, so there is a result only if every pod has one.
        let of_pods = self
            .workloads
            .iter()
            .map(|workload| find(workload.pod).or(in_mesh));
        if let Some(Some(time)) = of_pods.min() {
            return Some(time);
        }

        // A patch of a Deployment has no labels to select it by, and a Gateway passes annotations on to its pods.
        let patches = index
            .workloads
            .iter()
            .filter(|workload| workload.labels.is_empty());
        patches
            .filter_map(|patch| find(patch.pod))
            .chain(shortest(index, &[Gateway::KIND]))
            .min()
            .or(in_mesh)
    }
}

fn shortest(index: &Index<'_>, kinds: &[&str]) -> Option<Duration> {
    kinds
        .iter()
        .flat_map(|kind| index.with_kind(kind))
        .filter_map(|resource| find(resource.node()))
        .min()
}

/// Finds the setting at any depth, also in the YAML of an annotation or of the mesh's ConfigMap.
fn find(node: &Node) -> Option<Duration> {
    const SETTING: &str = "terminationDrainDuration";

    if node.text().is_some_and(|text| text.contains(SETTING)) {
        let documents = node.parse_embedded().unwrap_or_default();
        return documents
            .iter()
            .filter(|document| document.text().is_none())
            .find_map(find);
    }

    if let Some(time) = node.get(SETTING).and_then(parse_duration) {
        return Some(time);
    }

    let values = node.members().iter().map(|(_, value)| value);
    node.items().iter().chain(values).find_map(find)
}
