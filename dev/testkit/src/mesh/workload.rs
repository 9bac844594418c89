//! The pod that an Envoy runs in.

use std::path::PathBuf;
use std::time::Duration;

use serde_json::{Value, json};

use super::fields::known;

/// The label by which Istio knows the pods of a Gateway of the Gateway API.
pub const GATEWAY_NAME: &str = "gateway.networking.k8s.io/gateway-name";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Gateway,
    /// Its inbound listener.
    Sidecar,
    Waypoint,
    EnvoyGateway,
}

#[derive(Clone, Debug)]
pub struct Workload {
    pub role: Role,
    /// For Envoy Gateway, that of the Gateway.
    pub namespace: String,
    /// The name of a gateway's Gateway, or of the Service behind a sidecar or a waypoint, in that
    /// namespace.
    pub serves: String,
    pub labels: Value,
    pub annotations: Value,
    pub env: Vec<(String, String)>,
    /// Folders of the container, and their content on this machine.
    pub mounts: Vec<(String, PathBuf)>,
    /// When the kubelet kills the pod.
    pub(super) grace_period: Duration,
}

impl Workload {
    pub fn new(role: Role, namespace: &str, serves: &str, labels: Value) -> Workload {
        Workload {
            role,
            namespace: namespace.to_owned(),
            serves: serves.to_owned(),
            labels,
            annotations: json!({}),
            env: vec![],
            mounts: vec![],
            grace_period: Duration::from_secs(30),
        }
    }

    /// The waypoint `name` of a Service in its own namespace.
    pub fn waypoint(namespace: &str, name: &str, service: &str) -> Workload {
        Workload::new(
            Role::Waypoint,
            namespace,
            service,
            json!({GATEWAY_NAME: name}),
        )
    }

    /// As `kubectl patch deployment` changes the pods.
    pub fn patched(mut self, patch: &Value) -> Workload {
        let pod = known(
            &known(&known(patch, "spec")["spec"], "template")["template"],
            "metadata spec",
        );
        if let Some(annotations) = known(&pod["metadata"], "annotations").get("annotations") {
            json_patch::merge(&mut self.annotations, annotations);
        }
        if let Some(period) =
            known(&pod["spec"], "terminationGracePeriodSeconds")["terminationGracePeriodSeconds"]
                .as_u64()
        {
            self.grace_period = Duration::from_secs(period);
        }
        self
    }
}
