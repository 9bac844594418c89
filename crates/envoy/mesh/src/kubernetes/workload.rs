//! Pods, and the resources that make them.

use envoy_yaml::Node;

use super::labels::{Labels, is_store, label_value, parse_labels};
use super::resource::Resource;

pub struct Workload<'m> {
    pub resource: Resource<'m>,
    pub namespace: &'m str,
    /// The labels of the pods.
    pub labels: Labels<'m>,
    /// The pod, or its template.
    pub(crate) pod: &'m Node,
}

impl<'m> Workload<'m> {
    /// Reads a pod, or the pod template of a controller. Returns `None` for other kinds, and for
    /// what serves no client: pods that have ended or are being deleted, `ReplicaSet`s, and the
    /// store service of the Helm chart.
    pub(crate) fn from_resource(resource: Resource<'m>) -> Option<Self> {
        let pod = match resource.kind() {
            "Pod" if !has_ended(resource.node()) => resource.node(),
            "Deployment" | "StatefulSet" | "DaemonSet" | "Rollout" => resource.spec("template")?,
            _ => return None,
        };

        let labels = parse_labels(pod.at(&["metadata", "labels"]));
        if is_store(&labels) {
            return None;
        }

        Some(Self {
            resource,
            namespace: resource.namespace(),
            pod,
            labels,
        })
    }

    pub fn label(&self, name: &str) -> Option<&'m str> {
        label_value(&self.labels, name)
    }

    pub fn is_daemon_set(&self) -> bool {
        self.resource.kind() == "DaemonSet"
    }

    /// For a single pod, the name of the resource that made it.
    pub fn pod_owner(&self) -> Option<&'m str> {
        if self.resource.kind() != "Pod" {
            return None;
        }

        let owners = self
            .resource
            .node()
            .list_at(&["metadata", "ownerReferences"]);
        owners.first()?.text_field("name")
    }

    /// Whether this is a pod as the cluster has it, after any injection.
    pub(crate) fn is_admitted(&self) -> bool {
        self.pod.at(&["status", "phase"]).is_some()
    }

    pub fn has_host_network(&self) -> bool {
        self.pod
            .at(&["spec", "hostNetwork"])
            .is_some_and(Node::is_true)
    }

    pub(crate) fn annotation(&self, name: &str) -> Option<&'m Node> {
        self.pod.at(&["metadata", "annotations", name])
    }

    pub(crate) fn container(&self, name: &str) -> Option<&'m Node> {
        let lists = ["containers", "initContainers"].map(|list| self.pod.list_at(&["spec", list]));
        lists
            .into_iter()
            .flatten()
            .find(|container| container.text_field("name") == Some(name))
    }
}

/// Whether the pod has ended, or is being deleted.
fn has_ended(pod: &Node) -> bool {
    let is_deleted = pod
        .at(&["metadata", "deletionTimestamp"])
        .is_some_and(|time| !time.is_null());
    let phase = pod.at(&["status", "phase"]).and_then(Node::text);

    is_deleted || matches!(phase, Some("Succeeded" | "Failed"))
}
