//! What the labels, annotations and containers of a pod mean to Istio.

use envoy_yaml::Node;

use crate::kubernetes::{Index, Workload};

pub(super) const CONTAINER: &str = "istio-proxy";
const INJECT: &str = "sidecar.istio.io/inject";
const REVISION: &str = "istio.io/rev";
/// Annotations of a pod by which requests can miss its sidecar.
const INTERCEPTION: [&str; 3] = [
    "traffic.sidecar.istio.io/includeInboundPorts",
    "traffic.sidecar.istio.io/excludeInboundPorts",
    "sidecar.istio.io/interceptionMode",
];

/// Why a pod has no sidecar.
#[derive(Clone, Copy)]
pub enum NoSidecar {
    NoContainer,
    PodOptsOut,
    NamespaceOptsOut,
    Ambient,
    NotRequested,
    /// Proxyless gRPC: the agent runs without an Envoy, or not at all.
    Proxyless,
}

impl<'m> Workload<'m> {
    /// Works out why the pods get no sidecar; `None` if they have one, or the files don't show it.
    /// A pod from the cluster is judged by its containers, and any other by Istio's rules for
    /// injection.
    pub fn missing_sidecar(&self, index: &Index<'m>) -> Option<NoSidecar> {
        if self
            .templates()
            .any(|name| ["grpc-agent", "grpc-simple"].contains(&name))
        {
            return Some(NoSidecar::Proxyless);
        }
        if self.is_admitted() {
            return self
                .container(CONTAINER)
                .is_none()
                .then_some(NoSidecar::NoContainer);
        }
        if self.runs_as("sidecar") {
            return None;
        }

        let pod_injection = self
            .label(INJECT)
            .or_else(|| self.annotation(INJECT)?.text());
        if pod_injection == Some("false") {
            return Some(NoSidecar::PodOptsOut);
        }

        let namespace = index.namespace(self.resource)?;
        let namespace_injection = namespace.label("istio-injection");
        if namespace_injection == Some("disabled") {
            return Some(NoSidecar::NamespaceOptsOut);
        }

        let is_requested = self.label(INJECT) == Some("true")
            || namespace_injection == Some("enabled")
            || self.label(REVISION).is_some()
            || namespace.label(REVISION).is_some();
        if is_requested {
            None
        } else if namespace.label("istio.io/dataplane-mode") == Some("ambient") {
            Some(NoSidecar::Ambient)
        } else {
            Some(NoSidecar::NotRequested)
        }
    }

    pub fn interception_annotations(&self) -> impl Iterator<Item = &'static str> {
        INTERCEPTION
            .into_iter()
            .filter(|name| self.annotation(name).is_some())
    }

    pub(super) fn runs_waypoint(&self) -> bool {
        self.runs_as("waypoint")
    }

    pub(super) fn runs_gateway(&self) -> bool {
        self.runs_as("router") || self.templates().any(|name| name.contains("gateway"))
    }

    /// A sidecar would have a service beside it.
    pub(super) fn may_be_gateway(&self) -> bool {
        let containers = self.pod.list_at(&["spec", "containers"]);
        matches!(containers, [only] if only.text_field("name") == Some(CONTAINER))
            || self.runs_gateway()
    }

    /// The names of the injection templates that the pod asks for.
    fn templates(&self) -> impl Iterator<Item = &'m str> {
        let names = self
            .annotation("inject.istio.io/templates")
            .and_then(Node::text);
        names
            .into_iter()
            .flat_map(|names| names.split(','))
            .map(str::trim)
    }

    /// Whether Istio's agent is started with this argument.
    fn runs_as(&self, mode: &str) -> bool {
        self.container(CONTAINER).is_some_and(|proxy| {
            proxy
                .list("args")
                .iter()
                .any(|arg| arg.text() == Some(mode))
        })
    }
}
