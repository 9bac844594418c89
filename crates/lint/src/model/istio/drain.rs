//! Finds how long Istio lets a proxy drain.

use std::time::Duration;

use idempotency_manifest::Node;

use super::proxies::Proxies;
use crate::model::gateway::Gateway;
use crate::model::kubernetes::{Index, Kind, parse_duration};

impl Proxies<'_, '_> {
    /// The shortest one; `None` if a pod has Istio's default. The annotation of a pod wins over the settings of the mesh.
    pub fn drain_time(&self, index: &Index<'_>) -> Option<Duration> {
        let in_mesh = shortest(index, &["ConfigMap", "IstioOperator"]);
        self.workloads
            .iter()
            .map(|it| find(it.pod).or(in_mesh))
            .min()
            .flatten()
            .or_else(|| {
                // A patch of a Deployment has no labels to select it by, and a Gateway passes annotations on to its pods.
                let patches = index.workloads.iter().filter(|it| it.labels.is_empty());
                patches
                    .filter_map(|it| find(it.pod))
                    .chain(shortest(index, &[Gateway::KIND]))
                    .min()
                    .or(in_mesh)
            })
    }
}

fn shortest(index: &Index<'_>, kinds: &[&str]) -> Option<Duration> {
    kinds
        .iter()
        .flat_map(|kind| index.with_kind(kind))
        .filter_map(|it| find(it.node()))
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
    let mut children = node
        .items()
        .iter()
        .chain(node.members().iter().map(|(_, member)| member));
    node.get(SETTING)
        .and_then(parse_duration)
        .or_else(|| children.find_map(find))
}
