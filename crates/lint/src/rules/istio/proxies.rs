//! Tells which proxies a resource of Istio selects.

use idempotency_manifest::{Node, Placed};

use super::{ROOT_NAMESPACE, Selection};
use crate::rules::mesh::index::{ISTIOS_GATEWAY, Index, is_same_namespace};
use crate::rules::mesh::workload::{Labels, Workload, label, selector_of, value_of};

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
    pub resource: &'m Placed,
    pub selection: Selection<'m>,
    pub kind: Proxy,
    /// The names of their Gateways of the Gateway API.
    pub gateways: Vec<&'m str>,
    /// Those of the set that the resource's selector or targets name.
    pub workloads: Vec<&'i Workload<'m>>,
}

impl<'i, 'm> Proxies<'i, 'm> {
    pub fn of(index: &'i Index<'m>, resource: &'m Placed) -> Self {
        let selection = Selection::of(resource);
        let Selection { namespace, labels, targets, .. } = &selection;
        let of_target = |&(kind, name): &(&'m str, &'m str)| match kind {
            "Gateway" => Some((name, *namespace)),
            "Service" => waypoint_of(index, index.find((kind, name, namespace))?),
            _ => None,
        };
        let mut gateways: Vec<(&str, &str)> = targets.iter().filter_map(of_target).collect();
        gateways.sort_unstable();
        gateways.dedup();
        let is_selected = |workload: &&Workload<'m>| {
            if targets.is_empty() {
                return reaches(namespace, workload.namespace) && labels.is_subset(&workload.labels);
            }
            gateway_name(&workload.labels).is_some_and(|name| {
                gateways.iter().any(|it| it.0 == name && is_same_namespace(it.1, workload.namespace))
            })
        };
        let workloads: Vec<_> = index.workloads.iter().filter(is_selected).collect();
        let mut gateways: Vec<&str> = gateways.into_iter().map(|(name, _)| name).collect();
        gateways.extend(gateway_name(labels));
        gateways.extend(workloads.iter().filter_map(|it| gateway_name(&it.labels)));
        gateways.sort_unstable();
        gateways.dedup();
        Self { resource, kind: kind(index, &selection, &workloads), selection, gateways, workloads }
    }

    /// Whether the resource selects every proxy of its namespace, or of the mesh.
    pub fn are_all(&self) -> bool {
        self.selection.labels.is_empty() && self.selection.targets.is_empty()
    }

    /// Whether the filter is only in the sidecar of the service, behind the retries of its clients' proxies.
    pub fn are_servers_sidecars(&self) -> bool {
        let is_inbound =
            |patch: &Node| patch.at(&["match", "context"]).and_then(Node::text) == Some("SIDECAR_INBOUND");
        let patches = self.resource.node.list_at(&["spec", "configPatches"]).iter();
        let mut insertions = patches.filter(|it| it.text_of("applyTo") == Some("HTTP_FILTER")).peekable();
        let is_server =
            self.selection.has_only("SERVER") || (insertions.peek().is_some() && insertions.all(is_inbound));
        is_server && matches!(self.kind, Proxy::Sidecar | Proxy::Unknown)
    }

    /// Whether a request reaches the service whatever its `Host` header says.
    pub fn accepts_any_host(&self) -> bool {
        let is_inbound_sidecar = self.kind == Proxy::Sidecar && !self.selection.has_only("CLIENT");
        self.kind == Proxy::Waypoint || is_inbound_sidecar || self.are_servers_sidecars()
    }
}

/// Whether a selector in one namespace applies in the other.
pub fn reaches(own: &str, other: &str) -> bool {
    own == ROOT_NAMESPACE || is_same_namespace(own, other)
}

/// The Gateway of the Gateway API to which pods with these labels belong.
pub fn gateway_name<'m>(labels: &Labels<'m>) -> Option<&'m str> {
    value_of(labels, "gateway.networking.k8s.io/gateway-name").or(value_of(labels, "istio.io/gateway-name"))
}

/// The name and the namespace of a Service's waypoint. The Service's label wins over that of its namespace.
pub fn waypoint_of<'m>(index: &Index<'m>, service: &'m Placed) -> Option<(&'m str, &'m str)> {
    let mut holders = [Some(service), index.namespace_of(service)].into_iter().flatten();
    let (holder, name) = holders.find_map(|it| Some((it, label(it, "istio.io/use-waypoint")?)))?;
    let namespace = label(holder, "istio.io/use-waypoint-namespace").unwrap_or(service.identity().1);
    (name != "none").then_some((name, namespace))
}

pub fn class_of(gateway: &Placed) -> Option<&str> {
    gateway.node.at(&["spec", "gatewayClassName"])?.text()
}

/// What labels say about the proxy of a pod that has them.
fn of_labels<'m>(index: &Index<'m>, labels: &Labels<'m>, namespace: &'m str) -> Proxy {
    let is_gateways = |&(name, value): &(&str, &str)| {
        let is_named_so = value.contains("gateway") || value.contains("ingress");
        match name {
            "istio" => is_named_so,
            "app" | "app.kubernetes.io/name" => value.starts_with("istio-") && is_named_so,
            _ => false,
        }
    };
    if labels.contains(&("gateway.istio.io/managed", "istio.io-mesh-controller")) {
        return Proxy::Waypoint;
    }
    match gateway_name(labels) {
        Some(name) => of_gateway(index, name, namespace),
        None if labels.iter().any(is_gateways) => Proxy::Gateway,
        None => Proxy::Unknown,
    }
}

pub fn of_workload<'m>(index: &Index<'m>, workload: &Workload<'m>) -> Proxy {
    let template = workload.annotation("inject.istio.io/templates").and_then(Node::text);
    if workload.runs_as("waypoint") {
        Proxy::Waypoint
    } else if workload.runs_as("router") || template.is_some_and(|names| names.contains("gateway")) {
        Proxy::Gateway
    } else {
        match of_labels(index, &workload.labels, workload.namespace) {
            Proxy::Unknown => Proxy::Sidecar,
            known @ (Proxy::Gateway | Proxy::GatewayOrWaypoint | Proxy::Waypoint | Proxy::Sidecar) => known,
        }
    }
}

fn of_gateway<'m>(index: &Index<'m>, name: &'m str, namespace: &'m str) -> Proxy {
    match index.find(("Gateway", name, namespace)).and_then(class_of) {
        Some(class) if class.contains("waypoint") => Proxy::Waypoint,
        Some(_) => Proxy::Gateway,
        None => Proxy::GatewayOrWaypoint,
    }
}

fn kind<'m>(index: &Index<'m>, selection: &Selection<'m>, workloads: &[&Workload<'m>]) -> Proxy {
    let Selection { namespace, labels, targets, .. } = selection;
    let of_target = |&(kind, name): &(&'m str, &'m str)| {
        if kind == "Gateway" { of_gateway(index, name, namespace) } else { Proxy::Waypoint }
    };
    if let Some(kind) = targets.iter().map(of_target).min() {
        return kind;
    }
    let is_its_gateway = |gateway: &Placed| {
        let selector = selector_of(gateway);
        !selector.is_empty() && selector.is_subset(labels)
    };
    let mut kinds = workloads.iter().map(|workload| of_workload(index, workload));
    let of_all = kinds.next().filter(|first| !labels.is_empty() && kinds.all(|other| other == *first));
    if index.of_kind(ISTIOS_GATEWAY).any(is_its_gateway) {
        return Proxy::Gateway;
    }
    let kind = of_all.unwrap_or_else(|| of_labels(index, labels, namespace));
    // A waypoint ignores selectors, so one that works is for a gateway.
    if kind == Proxy::GatewayOrWaypoint { Proxy::Gateway } else { kind }
}
