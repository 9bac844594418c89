//! Pods, and the resources that make them.

use std::collections::BTreeSet;

use idempotency_manifest::{Node, Placed};

use crate::rules::istio::pairs;

pub type Labels<'m> = BTreeSet<(&'m str, &'m str)>;

pub struct Workload<'m> {
    pub resource: &'m Placed,
    pub namespace: &'m str,
    /// The pod, or its template.
    pub pod: &'m Node,
    pub labels: Labels<'m>,
}

impl<'m> Workload<'m> {
    /// Leaves out what serves no client: pods that end, old `ReplicaSet`s, and the store service of the Helm chart.
    pub fn of(resource: &'m Placed) -> Option<Self> {
        let node = &resource.node;
        let has_ended = || {
            node.at(&["metadata", "deletionTimestamp"]).is_some_and(|time| !time.is_null())
                || matches!(node.at(&["status", "phase"]).and_then(Node::text), Some("Succeeded" | "Failed"))
        };
        let pod = match resource.kind() {
            "Pod" if !has_ended() => node,
            "Deployment" | "StatefulSet" | "DaemonSet" | "Rollout" => node.at(&["spec", "template"])?,
            _ => return None,
        };
        let labels = pairs(pod.at(&["metadata", "labels"]));
        (!is_of_store(&labels)).then(|| Self { resource, namespace: resource.identity().1, pod, labels })
    }

    pub fn label(&self, name: &str) -> Option<&'m str> {
        value_of(&self.labels, name)
    }

    pub fn annotation(&self, name: &str) -> Option<&'m Node> {
        self.pod.at(&["metadata", "annotations", name])
    }

    pub fn istio_proxy(&self) -> Option<&'m Node> {
        let lists = ["containers", "initContainers"].map(|list| self.pod.list_at(&["spec", list]));
        lists.into_iter().flatten().find(|container| container.text_of("name") == Some("istio-proxy"))
    }

    /// Whether Istio's agent is started as `router`, `sidecar` or `waypoint`.
    pub fn runs_as(&self, mode: &str) -> bool {
        self.istio_proxy().is_some_and(|proxy| proxy.list("args").iter().any(|it| it.text() == Some(mode)))
    }

    /// Whether this is a pod as the cluster has it, after any injection.
    pub fn is_admitted(&self) -> bool {
        self.pod.at(&["status", "phase"]).is_some()
    }
}

pub fn is_of_store(labels: &Labels<'_>) -> bool {
    labels.iter().any(|(name, _)| name.starts_with("envoy-idempotency/"))
}

pub fn labels_of(resource: &Placed) -> Labels<'_> {
    pairs(resource.node.at(&["metadata", "labels"]))
}

/// The pods of a `Service`, or of Istio's `Gateway`.
pub fn selector_of(resource: &Placed) -> Labels<'_> {
    pairs(resource.node.at(&["spec", "selector"]))
}

pub fn label<'m>(resource: &'m Placed, name: &str) -> Option<&'m str> {
    resource.node.at(&["metadata", "labels", name])?.text()
}

pub fn value_of<'m>(labels: &Labels<'m>, name: &str) -> Option<&'m str> {
    labels.iter().find(|(known, _)| *known == name).map(|(_, value)| *value)
}
