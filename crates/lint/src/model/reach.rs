//! Tells whether the proxies that have a filter use a `VirtualService` or an `HTTPRoute`.

use super::gateway::{Attachment, Gateway, GatewayClass, Route, RouteRule, Target};
use super::istio::{
    IstioGateway, Proxies, Proxy, VirtualService, gateway_name, ingress_uses_waypoint, reaches,
};
use super::kubernetes::{Index, Kind, Service, is_same_namespace};

/// Whether the proxies use a route.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub enum Usage {
    No,
    /// Says why that is not certain.
    Maybe(String),
    Yes,
}

impl From<bool> for Usage {
    fn from(is_used: bool) -> Self {
        if is_used { Self::Yes } else { Self::No }
    }
}

/// The proxies that have a filter.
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

    pub fn virtual_service_usage(&self, index: &Index<'m>, service: VirtualService<'m>) -> Usage {
        let proxies = match self {
            Self::Istio(proxies) if !proxies.is_only_in_server_sidecars() => proxies,
            Self::Istio(_) | Self::EnvoyGateway(_) => return Usage::No,
            Self::Unknown => return Usage::Yes,
        };
        let (hosts, namespace) = (service.hosts(), service.namespace());
        // It is a delegate, and the set lacks the resource that says where it applies.
        if hosts.is_empty() {
            return Usage::Yes;
        }
        let in_mesh = || {
            hosts
                .iter()
                .map(|host| host_usage(index, proxies, host, namespace))
                .max()
                .unwrap_or(Usage::No)
        };
        let usages = service.gateways().map(|(place, name)| match name {
            "mesh" => in_mesh(),
            _ => gateway_usage(proxies, index.get(name, place.unwrap_or(namespace))),
        });
        usages.max().unwrap_or_else(in_mesh)
    }

    pub fn rule_usage(&self, index: &Index<'m>, route: Route<'m>, rule: RouteRule<'_>) -> Usage {
        match self {
            Self::Istio(proxies) if proxies.is_only_in_server_sidecars() => Usage::No,
            Self::Istio(proxies) => route
                .parents()
                .map(|parent| parent_usage(index, proxies, parent))
                .max()
                .unwrap_or(Usage::Yes),
            Self::EnvoyGateway(attachment) => Usage::from(attachment.has_rule(route, rule)),
            Self::Unknown => Usage::Yes,
        }
    }
}

/// `namespace` completes a short host, such as `pay` for `pay.shop.svc.cluster.local`.
fn host_usage<'m>(
    index: &Index<'m>,
    proxies: &Proxies<'_, 'm>,
    host: &'m str,
    namespace: &'m str,
) -> Usage {
    let mut parts = host.split('.');
    let name = parts.next().unwrap_or_default();
    service_usage(index, proxies, name, parts.next().unwrap_or(namespace))
}

/// For the routes of a Service inside the mesh.
fn service_usage<'m>(
    index: &Index<'m>,
    proxies: &Proxies<'_, 'm>,
    name: &'m str,
    namespace: &'m str,
) -> Usage {
    let (selection, service) = (&proxies.selection, index.get::<Service>(name, namespace));
    match proxies.kind {
        Proxy::Sidecar | Proxy::Unknown => Usage::Yes,
        Proxy::Gateway if ingress_uses_waypoint(index, name, namespace) => Usage::Maybe(
            "the gateway may send covered requests to this Service's waypoint".to_owned(),
        ),
        Proxy::Gateway => Usage::No,
        Proxy::Waypoint | Proxy::GatewayOrWaypoint => {
            let is_near = is_same_namespace(namespace, selection.namespace) || namespace == "*";
            let is_target = name == "*" || selection.targets.contains(&(Service::KIND, name));
            if (is_near || name == "*") && is_target {
                return Usage::Yes;
            }
            if selection
                .targets
                .iter()
                .all(|(kind, _)| *kind == Service::KIND)
            {
                return Usage::No;
            }
            let targets_class = selection
                .targets
                .iter()
                .any(|(kind, _)| *kind == GatewayClass::KIND);
            match service.and_then(|service| service.waypoint(index)) {
                Some((waypoint, place)) => Usage::from(
                    targets_class
                        || (selection.targets.contains(&(Gateway::KIND, waypoint))
                            && is_same_namespace(place, selection.namespace)),
                ),
                None if service.and_then(|it| index.namespace(*it)).is_some() => Usage::No,
                None if is_near || targets_class => {
                    Usage::Maybe("these files don't show the waypoint of its Service".to_owned())
                }
                None => Usage::No,
            }
        }
    }
}

/// For the routes of one of Istio's own Gateways. One that the set lacks is taken to be the filter's.
fn gateway_usage(proxies: &Proxies<'_, '_>, gateway: Option<IstioGateway<'_>>) -> Usage {
    if matches!(proxies.kind, Proxy::Waypoint | Proxy::Sidecar) {
        return Usage::No;
    }
    let Some(selector) = gateway.map(|it| it.pod_selector()) else {
        return Usage::Yes;
    };
    let labels = &proxies.selection.labels;
    if proxies
        .workloads
        .iter()
        .any(|it| selector.is_subset(&it.labels))
    {
        Usage::Yes
    } else if !proxies.workloads.is_empty() && !proxies.selects_all_pods() {
        Usage::No
    } else if let Some(name) = gateway_name(&selector).filter(|_| !proxies.gateways.is_empty()) {
        Usage::from(proxies.gateways.contains(&name))
    } else if labels
        .iter()
        .any(|own| selector.iter().any(|it| it.0 == own.0 && it.1 != own.1))
    {
        Usage::No
    } else if proxies.selection.targets.is_empty()
        && (selector.is_subset(labels) || labels.is_subset(&selector))
    {
        Usage::Yes
    } else {
        Usage::Maybe(
            "these files don't show whether its Gateway selects the filter's pods".to_owned(),
        )
    }
}

fn parent_usage<'m>(index: &Index<'m>, proxies: &Proxies<'_, 'm>, parent: Target<'m>) -> Usage {
    let ((kind, name, namespace), selection) = (parent.id, &proxies.selection);
    if kind != Gateway::KIND {
        return service_usage(index, proxies, name, namespace);
    }
    let gateway = index.get::<Gateway>(name, namespace);
    if proxies.gateways.contains(&name) && is_same_namespace(namespace, selection.namespace) {
        Usage::Yes
    } else if !selection.targets.is_empty() || proxies.kind == Proxy::Sidecar {
        Usage::No
    } else if proxies.selects_all_pods() {
        let is_istios = gateway
            .and_then(Gateway::class_name)
            .is_none_or(|class| class.contains("istio"));
        Usage::from(is_istios && reaches(selection.namespace, namespace))
    } else if proxies.gateways.contains(&name) && reaches(selection.namespace, namespace) {
        Usage::Yes
    } else if gateway.is_some_and(Gateway::has_own_pods)
        || gateway_name(&selection.labels).is_some()
    {
        Usage::No
    } else {
        Usage::Maybe(format!(
            "these files don't show whether the Gateway {name} has the filter's pods"
        ))
    }
}
