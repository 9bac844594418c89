//! Tells which proxies a resource of Istio selects.

use super::extension::Extension;
use super::networking::IstioGateway;
use super::patch::Context;
use super::selection::{Mode, Selection, reaches};
use crate::gateway::Gateway;
use crate::kubernetes::{
    Index, Labels, ResourceKind, Service, Workload, label_value, may_be_same_namespace,
};

/// The kind of proxy that a resource is for, as far as the files show it. The order matters: of
/// targets of mixed kinds, the first here wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Proxy {
    Gateway,
    GatewayOrWaypoint,
    Waypoint,
    Unknown,
    Sidecar,
}

/// The proxies that a resource of Istio selects, as far as the files show them.
pub struct Proxies<'i, 'm> {
    pub resource: Extension<'m>,
    pub selection: Selection<'m>,
    pub kind: Proxy,
    /// The names of their Gateways of the Gateway API.
    pub gateways: Vec<&'m str>,
    /// The workloads of the set that the resource's selector or targets name.
    pub workloads: Vec<&'i Workload<'m>>,
}

impl<'i, 'm> Proxies<'i, 'm> {
    /// Works out which workloads and Gateways the resource selects, and what kind of proxy they
    /// run.
    pub fn new(index: &'i Index<'m>, resource: Extension<'m>) -> Self {
        let selection = resource.selection();
        let targeted = targeted_gateways(index, &selection);
        let workloads: Vec<_> = index
            .workloads
            .iter()
            .filter(|workload| is_selected(workload, &selection, &targeted))
            .collect();

        let mut gateways: Vec<&str> = targeted.iter().map(|gateway| gateway.name).collect();
        gateways.extend(gateway_name(&selection.labels));
        gateways.extend(
            workloads
                .iter()
                .filter_map(|workload| gateway_name(&workload.labels)),
        );
        gateways.sort_unstable();
        gateways.dedup();

        Self {
            resource,
            kind: Proxy::from_selection(index, &selection, &workloads),
            selection,
            gateways,
            workloads,
        }
    }

    /// Whether the resource selects every proxy of its namespace, or of the mesh.
    pub fn selects_all_pods(&self) -> bool {
        self.selection.labels.is_empty() && self.selection.targets.is_empty()
    }

    /// Whether the filter is only in the sidecar of the service, behind the retries of its clients'
    /// proxies.
    pub fn is_only_in_server_sidecars(&self) -> bool {
        let is_server =
            self.selection.has_only(Mode::Server) || self.inserts_only_in(Context::SidecarInbound);
        is_server && matches!(self.kind, Proxy::Sidecar | Proxy::Unknown)
    }

    /// Whether the filter is only in gateways, by the kind of the proxies or by how it is loaded.
    pub(super) fn is_only_in_gateways(&self) -> bool {
        // The chart's plugins have `mode: SERVER` in a sidecar, and targets in a waypoint.
        let is_charts_gateway = self.resource.is_of_the_chart()
            && self.kind == Proxy::Unknown
            && !self.is_only_in_server_sidecars();

        self.kind == Proxy::Gateway || is_charts_gateway || self.inserts_only_in(Context::Gateway)
    }

    /// Whether the resource has patches of HTTP filters, and all have this context.
    fn inserts_only_in(&self, context: Context) -> bool {
        let mut insertions = self
            .resource
            .patches()
            .filter(|patch| patch.applies_to_http_filter())
            .peekable();

        insertions.peek().is_some() && insertions.all(|patch| patch.context() == Some(context))
    }

    /// Whether the Helm chart has put the filter into a waypoint. It detaches only the requests of
    /// Services without routes.
    pub fn is_waypoint_of_the_chart(&self) -> bool {
        self.kind == Proxy::Waypoint && self.resource.is_of_the_chart()
    }

    /// Whether a request reaches the service whatever its `Host` header says.
    pub fn accepts_any_host(&self) -> bool {
        let is_inbound_sidecar =
            self.kind == Proxy::Sidecar && !self.selection.has_only(Mode::Client);
        self.kind == Proxy::Waypoint || is_inbound_sidecar || self.is_only_in_server_sidecars()
    }
}

struct TargetedGateway<'m> {
    name: &'m str,
    namespace: &'m str,
}

/// The Gateways that a selection targets, by their names or as the waypoints of Services.
fn targeted_gateways<'m>(index: &Index<'m>, selection: &Selection<'m>) -> Vec<TargetedGateway<'m>> {
    let namespace = selection.namespace;
    let mut gateways = Vec::new();

    for &(kind, name) in &selection.targets {
        if kind == Gateway::KIND {
            gateways.push(TargetedGateway { name, namespace });
        } else if kind == Service::KIND
            && let Some(service) = index.get::<Service>(name, namespace)
            && let Some((name, namespace)) = service.waypoint(index)
        {
            gateways.push(TargetedGateway { name, namespace });
        }
    }

    gateways
}

/// Whether a selection has these pods: by its targets if it has any, and otherwise by its labels.
fn is_selected(
    workload: &Workload<'_>,
    selection: &Selection<'_>,
    targeted: &[TargetedGateway<'_>],
) -> bool {
    if selection.targets.is_empty() {
        return reaches(selection.namespace, workload.namespace)
            && selection.labels.is_subset(&workload.labels);
    }

    let Some(name) = gateway_name(&workload.labels) else {
        return false;
    };
    targeted.iter().any(|gateway| {
        gateway.name == name && may_be_same_namespace(gateway.namespace, workload.namespace)
    })
}

/// Whether a label is one of those that the pods of Istio's own gateways usually have.
fn is_gateway_label(name: &str, value: &str) -> bool {
    let names_gateway = value.contains("gateway") || value.contains("ingress");

    match name {
        "istio" => names_gateway,
        "app" | "app.kubernetes.io/name" => value.starts_with("istio-") && names_gateway,
        _ => false,
    }
}

/// The Gateway of the Gateway API to which pods with these labels belong.
pub fn gateway_name<'m>(labels: &Labels<'m>) -> Option<&'m str> {
    label_value(labels, "gateway.networking.k8s.io/gateway-name")
        .or(label_value(labels, "istio.io/gateway-name"))
}

impl Proxy {
    /// What labels say about the proxy of a pod that has them.
    fn from_labels<'m>(index: &Index<'m>, labels: &Labels<'m>, namespace: &'m str) -> Self {
        if labels.contains(&("gateway.istio.io/managed", "istio.io-mesh-controller")) {
            Self::Waypoint
        } else if let Some(name) = gateway_name(labels) {
            Self::from_gateway(index, name, namespace)
        } else if labels
            .iter()
            .any(|(name, value)| is_gateway_label(name, value))
        {
            Self::Gateway
        } else {
            Self::Unknown
        }
    }

    /// Classifies a workload's proxy by its container and templates, then by its labels. If neither
    /// tells, it is a sidecar.
    pub fn from_workload<'m>(index: &Index<'m>, workload: &Workload<'m>) -> Self {
        if workload.runs_waypoint() {
            return Self::Waypoint;
        }
        if workload.runs_gateway() {
            return Self::Gateway;
        }

        let kind = Self::from_labels(index, &workload.labels, workload.namespace);
        if kind == Self::Unknown {
            Self::Sidecar
        } else {
            kind
        }
    }

    /// Classifies a Gateway of the Gateway API by its class, if the files show it.
    fn from_gateway<'m>(index: &Index<'m>, name: &'m str, namespace: &'m str) -> Self {
        match index.get::<Gateway>(name, namespace) {
            Some(gateway) if gateway.is_waypoint() => Self::Waypoint,
            Some(gateway) if gateway.class_name().is_some() => Self::Gateway,
            _ => Self::GatewayOrWaypoint,
        }
    }

    /// Infers the kind of proxy that a resource selects. The first evidence decides: its targets,
    /// an Istio `Gateway` for the same pods, the selected workloads, and last the selector's
    /// labels.
    fn from_selection<'m>(
        index: &Index<'m>,
        selection: &Selection<'m>,
        workloads: &[&Workload<'m>],
    ) -> Self {
        let Selection {
            namespace,
            labels,
            targets,
            ..
        } = selection;

        // A target of another kind, such as a Service, means a waypoint. Of mixed kinds, the one
        // that `Proxy` declares first wins.
        let of_targets = targets.iter().map(|&(kind, name)| match kind {
            Gateway::KIND => Self::from_gateway(index, name, namespace),
            _ => Self::Waypoint,
        });
        if let Some(kind) = of_targets.min() {
            return kind;
        }

        let selects_istio_gateway = index.all::<IstioGateway>().any(|gateway| {
            let selector = gateway.pod_selector();
            !selector.is_empty() && selector.is_subset(labels)
        });
        if selects_istio_gateway {
            return Self::Gateway;
        }

        let kind = match Self::common_to(index, workloads) {
            Some(kind) if !labels.is_empty() => kind,
            _ => Self::from_labels(index, labels, namespace),
        };

        // A waypoint ignores selectors, so one that works is for a gateway.
        if kind == Self::GatewayOrWaypoint {
            Self::Gateway
        } else {
            kind
        }
    }

    /// The kind of these workloads, if they all have the same.
    fn common_to<'m>(index: &Index<'m>, workloads: &[&Workload<'m>]) -> Option<Self> {
        let mut kinds = workloads
            .iter()
            .map(|workload| Self::from_workload(index, workload));
        let first = kinds.next()?;
        kinds.all(|kind| kind == first).then_some(first)
    }
}
