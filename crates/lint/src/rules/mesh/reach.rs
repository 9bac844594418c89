//! Tells whether the proxies that have a filter use a `VirtualService` or an `HTTPRoute`.

use idempotency_manifest::{Node, Placed};

use super::index::{ISTIOS_GATEWAY, Index, is_same_namespace};
use super::workload::{label, selector_of};
use crate::paths::overlap::Overlap;
use crate::rules::envoy_gateway::attachment::{Attachment, Target, parents};
use crate::rules::istio::proxies::{Proxies, Proxy, class_of, gateway_name, reaches, waypoint_of};

pub enum Reach<'a, 'm> {
    Istio(&'a Proxies<'a, 'm>),
    EnvoyGateway(&'a Attachment<'m>),
    /// No resource of a mesh loads the filter, so any route may be its own.
    Unknown,
}

impl<'m> Reach<'_, 'm> {
    /// Whether the hosts of a route decide which requests it gets. Inside the mesh, their address does.
    pub fn routes_by_host(&self) -> bool {
        !matches!(self, Self::Istio(proxies) if proxies.accepts_any_host())
    }

    pub fn of_virtual_service(&self, index: &Index<'m>, service: &'m Placed) -> Overlap {
        let proxies = match self {
            Self::Istio(proxies) if !proxies.are_servers_sidecars() => proxies,
            Self::Istio(_) | Self::EnvoyGateway(_) => return Overlap::No,
            Self::Unknown => return Overlap::Yes,
        };
        let (hosts, namespace) = (texts(service, "hosts"), service.identity().1);
        // It is a delegate, and the set lacks the resource that says where it applies.
        if hosts.is_empty() {
            return Overlap::Yes;
        }
        let in_mesh = || {
            let of_host = |host: &&'m str| {
                let mut parts = host.split('.');
                let name = parts.next().unwrap_or_default();
                of_service(index, proxies, name, parts.next().unwrap_or(namespace))
            };
            hosts.iter().map(of_host).max().unwrap_or(Overlap::No)
        };
        let of_name = |name: &'m str| match name.split_once('/').unwrap_or((namespace, name)) {
            (_, "mesh") => in_mesh(),
            (namespace, name) => of_istios_gateway(proxies, index.find((ISTIOS_GATEWAY, name, namespace))),
        };
        texts(service, "gateways").into_iter().map(of_name).max().unwrap_or_else(in_mesh)
    }

    pub fn of_http_rule(&self, index: &Index<'m>, route: &'m Placed, rule: &Node) -> Overlap {
        match self {
            Self::Istio(proxies) if proxies.are_servers_sidecars() => Overlap::No,
            Self::Istio(proxies) => {
                parents(route).map(|parent| of_parent(index, proxies, parent)).max().unwrap_or(Overlap::Yes)
            }
            Self::EnvoyGateway(attachment) => certain(attachment.has_rule(route, rule)),
            Self::Unknown => Overlap::Yes,
        }
    }
}

pub fn texts<'m>(resource: &'m Placed, list: &str) -> Vec<&'m str> {
    resource.node.list_at(&["spec", list]).iter().filter_map(Node::text).collect()
}

fn certain(is_used: bool) -> Overlap {
    if is_used { Overlap::Yes } else { Overlap::No }
}

/// For the routes of a Service inside the mesh.
fn of_service<'m>(
    index: &Index<'m>,
    proxies: &Proxies<'_, 'm>,
    name: &'m str,
    namespace: &'m str,
) -> Overlap {
    let (selection, service) = (&proxies.selection, index.find(("Service", name, namespace)));
    match proxies.kind {
        Proxy::Sidecar | Proxy::Unknown => Overlap::Yes,
        Proxy::Gateway => {
            let mut holders = service.into_iter().chain(index.find(("Namespace", namespace, "")));
            match holders.find_map(|it| label(it, "istio.io/ingress-use-waypoint")) {
                Some("true") => Overlap::Maybe(
                    "the gateway may send covered requests to this Service's waypoint".to_owned(),
                ),
                Some(_) | None => Overlap::No,
            }
        }
        Proxy::Waypoint | Proxy::GatewayOrWaypoint => {
            let is_near = is_same_namespace(namespace, selection.namespace) || namespace == "*";
            let is_target = name == "*" || selection.targets.contains(&("Service", name));
            if (is_near || name == "*") && is_target {
                return Overlap::Yes;
            }
            if selection.targets.iter().all(|(kind, _)| *kind == "Service") {
                return Overlap::No;
            }
            let is_of_class = selection.targets.iter().any(|(kind, _)| *kind == "GatewayClass");
            match service.and_then(|service| waypoint_of(index, service)) {
                Some((waypoint, place)) => certain(
                    is_of_class
                        || (selection.targets.contains(&("Gateway", waypoint))
                            && is_same_namespace(place, selection.namespace)),
                ),
                None if service.and_then(|it| index.namespace_of(it)).is_some() => Overlap::No,
                None if is_near || is_of_class => {
                    Overlap::Maybe("these files don't show the waypoint of its Service".to_owned())
                }
                None => Overlap::No,
            }
        }
    }
}

/// For the routes of one of Istio's own Gateways. One that the set lacks is taken to be the filter's.
fn of_istios_gateway(proxies: &Proxies<'_, '_>, gateway: Option<&Placed>) -> Overlap {
    if matches!(proxies.kind, Proxy::Waypoint | Proxy::Sidecar) {
        return Overlap::No;
    }
    let Some(selector) = gateway.map(selector_of) else { return Overlap::Yes };
    let labels = &proxies.selection.labels;
    if proxies.workloads.iter().any(|it| selector.is_subset(&it.labels)) {
        Overlap::Yes
    } else if !proxies.workloads.is_empty() && !proxies.are_all() {
        Overlap::No
    } else if let Some(name) = gateway_name(&selector).filter(|_| !proxies.gateways.is_empty()) {
        certain(proxies.gateways.contains(&name))
    } else if labels.iter().any(|own| selector.iter().any(|it| it.0 == own.0 && it.1 != own.1)) {
        Overlap::No
    } else if proxies.selection.targets.is_empty()
        && (selector.is_subset(labels) || labels.is_subset(&selector))
    {
        Overlap::Yes
    } else {
        Overlap::Maybe("these files don't show whether its Gateway selects the filter's pods".to_owned())
    }
}

fn of_parent<'m>(index: &Index<'m>, proxies: &Proxies<'_, 'm>, parent: Target<'m>) -> Overlap {
    let ((kind, name, namespace), selection) = (parent.id, &proxies.selection);
    if kind != "Gateway" {
        return of_service(index, proxies, name, namespace);
    }
    let gateway = index.find(parent.id);
    // With `addresses`, a Gateway can use pods that were deployed in another way.
    let has_own_pods = gateway.is_some_and(|it| it.node.at(&["spec", "addresses"]).is_none());
    if proxies.gateways.contains(&name) && is_same_namespace(namespace, selection.namespace) {
        Overlap::Yes
    } else if !selection.targets.is_empty() || proxies.kind == Proxy::Sidecar {
        Overlap::No
    } else if proxies.are_all() {
        let is_istios = gateway.and_then(class_of).is_none_or(|class| class.contains("istio"));
        certain(is_istios && reaches(selection.namespace, namespace))
    } else if proxies.gateways.contains(&name) && reaches(selection.namespace, namespace) {
        Overlap::Yes
    } else if has_own_pods || gateway_name(&selection.labels).is_some() {
        Overlap::No
    } else {
        Overlap::Maybe(format!("these files don't show whether the Gateway {name} has the filter's pods"))
    }
}
