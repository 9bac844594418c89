//! Tells which proxies a resource of Istio selects.

use super::extension::Extension;
use super::networking::IstioGateway;
use super::patch::Context;
use super::selection::{Mode, Selection, reaches};
use crate::model::gateway::Gateway;
use crate::model::kubernetes::{
    Index, Kind, Labels, Service, Workload, is_same_namespace, label_value,
};

/// The kind of proxy that a resource is for, as far as the set shows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Proxy {
    Gateway,
    GatewayOrWaypoint,
    Waypoint,
    Unknown,
    Sidecar,
}

pub struct Proxies<'i, 'm> {
    pub resource: Extension<'m>,
    pub selection: Selection<'m>,
    pub kind: Proxy,
    /// The names of their Gateways of the Gateway API.
    pub gateways: Vec<&'m str>,
    /// Those of the set that the resource's selector or targets name.
    pub workloads: Vec<&'i Workload<'m>>,
}

impl<'i, 'm> Proxies<'i, 'm> {
    pub fn new(index: &'i Index<'m>, resource: Extension<'m>) -> Self {
        let selection = resource.selection();
        let Selection {
            namespace,
            labels,
            targets,
            ..
        } = &selection;
        let from_target = |&(kind, name): &(&'m str, &'m str)| match kind {
            Gateway::KIND => Some((name, *namespace)),
            Service::KIND => index.get::<Service>(name, namespace)?.waypoint(index),
            _ => None,
        };
        let mut gateways: Vec<(&str, &str)> = targets.iter().filter_map(from_target).collect();
        gateways.sort_unstable();
        gateways.dedup();
        let is_selected = |workload: &&Workload<'m>| {
            if targets.is_empty() {
                return reaches(namespace, workload.namespace)
                    && labels.is_subset(&workload.labels);
            }
            gateway_name(&workload.labels).is_some_and(|name| {
                gateways
                    .iter()
                    .any(|it| it.0 == name && is_same_namespace(it.1, workload.namespace))
            })
        };
        let workloads: Vec<_> = index.workloads.iter().filter(is_selected).collect();
        let mut gateways: Vec<&str> = gateways.into_iter().map(|(name, _)| name).collect();
        gateways.extend(gateway_name(labels));
        gateways.extend(workloads.iter().filter_map(|it| gateway_name(&it.labels)));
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

    /// Whether the filter is only in the sidecar of the service, behind the retries of its clients' proxies.
    pub fn is_only_in_server_sidecars(&self) -> bool {
        let mut insertions = self
            .resource
            .patches()
            .filter(|it| it.applies_to_http_filter())
            .peekable();
        let is_server = self.selection.has_only(Mode::Server)
            || (insertions.peek().is_some()
                && insertions.all(|it| it.context() == Some(Context::SidecarInbound)));
        is_server && matches!(self.kind, Proxy::Sidecar | Proxy::Unknown)
    }

    /// Whether a request reaches the service whatever its `Host` header says.
    pub fn accepts_any_host(&self) -> bool {
        let is_inbound_sidecar =
            self.kind == Proxy::Sidecar && !self.selection.has_only(Mode::Client);
        self.kind == Proxy::Waypoint || is_inbound_sidecar || self.is_only_in_server_sidecars()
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
        let is_gateways = |&(name, value): &(&str, &str)| {
            let is_named_so = value.contains("gateway") || value.contains("ingress");
            match name {
                "istio" => is_named_so,
                "app" | "app.kubernetes.io/name" => value.starts_with("istio-") && is_named_so,
                _ => false,
            }
        };
        if labels.contains(&("gateway.istio.io/managed", "istio.io-mesh-controller")) {
            return Self::Waypoint;
        }
        match gateway_name(labels) {
            Some(name) => Self::from_gateway(index, name, namespace),
            None if labels.iter().any(is_gateways) => Self::Gateway,
            None => Self::Unknown,
        }
    }

    pub fn from_workload<'m>(index: &Index<'m>, workload: &Workload<'m>) -> Self {
        if workload.runs_waypoint() {
            Self::Waypoint
        } else if workload.runs_gateway() {
            Self::Gateway
        } else {
            match Self::from_labels(index, &workload.labels, workload.namespace) {
                Self::Unknown => Self::Sidecar,
                known @ (Self::Gateway
                | Self::GatewayOrWaypoint
                | Self::Waypoint
                | Self::Sidecar) => known,
            }
        }
    }

    fn from_gateway<'m>(index: &Index<'m>, name: &'m str, namespace: &'m str) -> Self {
        match index
            .get::<Gateway>(name, namespace)
            .filter(|it| it.class_name().is_some())
        {
            Some(gateway) if gateway.is_waypoint() => Self::Waypoint,
            Some(_) => Self::Gateway,
            None => Self::GatewayOrWaypoint,
        }
    }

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
        let from_target = |&(kind, name): &(&'m str, &'m str)| {
            if kind == Gateway::KIND {
                Self::from_gateway(index, name, namespace)
            } else {
                Self::Waypoint
            }
        };
        if let Some(kind) = targets.iter().map(from_target).min() {
            return kind;
        }
        let is_its_gateway = |gateway: IstioGateway<'m>| {
            let selector = gateway.pod_selector();
            !selector.is_empty() && selector.is_subset(labels)
        };
        let mut kinds = workloads
            .iter()
            .map(|workload| Self::from_workload(index, workload));
        let common = kinds
            .next()
            .filter(|first| !labels.is_empty() && kinds.all(|other| other == *first));
        if index.all::<IstioGateway>().any(is_its_gateway) {
            return Self::Gateway;
        }
        let kind = common.unwrap_or_else(|| Self::from_labels(index, labels, namespace));
        // A waypoint ignores selectors, so one that works is for a gateway.
        if kind == Self::GatewayOrWaypoint {
            Self::Gateway
        } else {
            kind
        }
    }
}
