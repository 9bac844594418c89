//! Which workloads a resource of Istio applies to.

use serde_json::Value;

use crate::mesh::fields::{known, list, name, namespace, selects, text, unknown};
use crate::mesh::kubernetes::Cluster;
use crate::mesh::workload::{GATEWAY_NAME, Role, Workload};

const ROOT_NAMESPACE: &str = "istio-system";
const GATEWAY_API: &str = "gateway.networking.k8s.io";

/// [Namespace] [Selector] [Target] `labels` are those of the resource's selector.
pub fn attaches(resource: &Value, labels: &Value, workload: &Workload) -> bool {
    let is_local = namespace(resource) == workload.namespace;
    let is_waypoint = workload.role == Role::Waypoint;
    let targets = list(&resource["spec"]["targetRefs"]);
    assert!(
        targets.is_empty() || labels.is_null(),
        "{} has a selector and targetRefs",
        name(resource)
    );

    if targets.is_empty() {
        return (is_local || is_in_root(resource))
            && !is_waypoint
            && selects(labels, &workload.labels);
    }

    targets.iter().any(|target| {
        let called = text(&known(target, "group kind name")["name"]);
        match (text(&target["group"]), text(&target["kind"])) {
            (GATEWAY_API, "Gateway") => is_local && workload.labels[GATEWAY_NAME] == called,
            (GATEWAY_API, "GatewayClass") => {
                is_waypoint && is_in_root(resource) && called == "istio-waypoint"
            }
            ("" | "core", "Service") => {
                is_waypoint
                    && is_local
                    && called == workload.serves
                    && resource["kind"] != "EnvoyFilter"
            }
            _ => unknown("target", target),
        }
    })
}

pub fn is_in_root(resource: &Value) -> bool {
    namespace(resource) == ROOT_NAMESPACE
}

/// The model has no identities and no narrowed scopes, so it accepts these resources only for other
/// pods.
pub fn refuse_unmodelled_policies(cluster: &Cluster, workload: &Workload) {
    for policy in cluster.all("AuthorizationPolicy PeerAuthentication Sidecar") {
        let spec = &policy["spec"];
        if attaches(
            policy,
            spec.pointer("/workloadSelector/labels")
                .unwrap_or(&spec["selector"]["matchLabels"]),
            workload,
        ) {
            unknown("policy of the proxy itself", policy);
        }
    }
}
