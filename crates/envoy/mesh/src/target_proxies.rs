//! Tells whether the proxies that have a filter use a `VirtualService` or an `HTTPRoute`.

use super::gateway::{Attachment, Gateway, GatewayClass, Route, RouteRule, Target};
use super::istio::{
    IstioGateway, Proxies, Proxy, Selection, VirtualService, gateway_name, ingress_uses_waypoint,
    reaches,
};
use super::kubernetes::{Index, ResourceKind, Service, labels_conflict, may_be_same_namespace};

/// Whether the proxies use a route. The variants rise in certainty, so `max` picks the most certain
/// use.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub enum Usage {
    No,
    /// The text says why the usage is not certain.
    Maybe(String),
    Yes,
}

impl From<bool> for Usage {
    fn from(is_used: bool) -> Self {
        if is_used { Self::Yes } else { Self::No }
    }
}

/// The proxies that have a filter.
pub enum TargetProxies<'a, 'm> {
    Istio(&'a Proxies<'a, 'm>),
    EnvoyGateway(&'a Attachment<'m>),
    /// No resource of a mesh loads the filter, so any route may be its own.
    Unknown,
}

impl<'m> TargetProxies<'_, 'm> {
    /// Whether a request's `Host` header chooses its route. Inside the mesh, the address that the
    /// client connects to does.
    pub fn routes_by_host(&self) -> bool {
        !matches!(self, Self::Istio(proxies) if proxies.accepts_any_host())
    }

    pub fn is_waypoint(&self) -> bool {
        matches!(self, Self::Istio(proxies) if proxies.kind == Proxy::Waypoint || proxies.is_waypoint_of_the_chart())
    }

    /// Whether the proxies are known to send requests through their routes in an execution
    /// listener.
    pub fn detaches_routes(&self) -> bool {
        match self {
            Self::Istio(proxies) => !proxies.is_waypoint_of_the_chart(),
            Self::EnvoyGateway(_) => true,
            Self::Unknown => false,
        }
    }

    /// Decides whether the proxies use a `VirtualService`. The most certain answer among its
    /// `gateways` counts; without any, it applies inside the mesh.
    pub(crate) fn virtual_service_usage(
        &self,
        index: &Index<'m>,
        service: VirtualService<'m>,
    ) -> Usage {
        let proxies = match self {
            Self::Istio(proxies) if !proxies.is_only_in_server_sidecars() => proxies,
            Self::Istio(_) | Self::EnvoyGateway(_) => return Usage::No,
            Self::Unknown => return Usage::Yes,
        };

        let hosts = service.hosts();
        let namespace = service.namespace();
        // The resource is a delegate, and the set lacks the resource that says where it applies.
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
        let usages = service
            .gateways()
            .map(|(gateway_namespace, name)| match name {
                "mesh" => in_mesh(),
                _ => gateway_usage(
                    proxies,
                    index.get(name, gateway_namespace.unwrap_or(namespace)),
                ),
            });
        usages.max().unwrap_or_else(in_mesh)
    }

    /// Whether a proxy behind the gateway, such as a waypoint, may use the `VirtualService` too.
    pub fn may_share_virtual_service(
        &self,
        index: &Index<'m>,
        service: VirtualService<'m>,
    ) -> bool {
        let Some(proxies) = self.in_front_of_waypoints() else {
            return false;
        };

        let hosts = service.hosts();
        let is_in_mesh = service.gateways().next().is_none()
            || service.gateways().any(|(_, name)| name == "mesh");
        let is_used =
            |host: &&'m str| host_usage(index, proxies, host, service.namespace()) != Usage::No;

        hosts.is_empty() || (is_in_mesh && hosts.iter().any(is_used))
    }

    /// Whether a proxy behind the gateway, such as a waypoint, may use the route too.
    pub fn may_share_route(&self, index: &Index<'m>, route: Route<'m>) -> bool {
        let Some(proxies) = self.in_front_of_waypoints() else {
            return false;
        };

        route
            .parents()
            .any(|parent| !parent.is_gateway() && parent_usage(index, proxies, parent) != Usage::No)
    }

    /// Istio's proxies, unless they are waypoints, which apply the routes of the mesh themselves.
    fn in_front_of_waypoints(&self) -> Option<&Proxies<'_, 'm>> {
        match self {
            Self::Istio(proxies) if proxies.kind != Proxy::Waypoint => Some(proxies),
            Self::Istio(_) | Self::EnvoyGateway(_) | Self::Unknown => None,
        }
    }

    /// Whether the proxies use the routes of one of Istio's own Gateways.
    pub fn uses_istio_gateway(&self, gateway: IstioGateway<'_>) -> bool {
        matches!(self, Self::Istio(proxies) if gateway_usage(proxies, Some(gateway)) != Usage::No)
    }

    /// Decides whether the proxies use a rule of an `HTTPRoute` or a `GRPCRoute`.
    pub(crate) fn rule_usage(
        &self,
        index: &Index<'m>,
        route: Route<'m>,
        rule: RouteRule<'_>,
    ) -> Usage {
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

/// Decides whether the proxies use the routes for a host inside the mesh. `namespace` completes a
/// short host, such as `pay` for `pay.shop.svc.cluster.local`.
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

/// Whether the proxies use the routes of a Service inside the mesh.
fn service_usage<'m>(
    index: &Index<'m>,
    proxies: &Proxies<'_, 'm>,
    name: &'m str,
    namespace: &'m str,
) -> Usage {
    match proxies.kind {
        Proxy::Sidecar | Proxy::Unknown => Usage::Yes,
        Proxy::Gateway if ingress_uses_waypoint(index, name, namespace) => Usage::Maybe(
            "the gateway may send covered requests to this Service's waypoint".to_owned(),
        ),
        Proxy::Gateway => Usage::No,
        Proxy::Waypoint | Proxy::GatewayOrWaypoint => {
            waypoint_usage(index, &proxies.selection, name, namespace)
        }
    }
}

/// Whether the selected waypoints use the routes of a Service.
fn waypoint_usage<'m>(
    index: &Index<'m>,
    selection: &Selection<'m>,
    name: &'m str,
    namespace: &'m str,
) -> Usage {
    let targets = &selection.targets;
    let shares_namespace =
        may_be_same_namespace(namespace, selection.namespace) || namespace == "*";
    if name == "*" || (shares_namespace && targets.contains(&(Service::KIND, name))) {
        return Usage::Yes;
    }
    if targets.iter().all(|(kind, _)| *kind == Service::KIND) {
        return Usage::No;
    }

    let targets_class = targets.iter().any(|(kind, _)| *kind == GatewayClass::KIND);
    if let Some(service) = index.get::<Service>(name, namespace) {
        if let Some((waypoint, waypoint_namespace)) = service.waypoint(index) {
            let targets_waypoint = targets.contains(&(Gateway::KIND, waypoint))
                && may_be_same_namespace(waypoint_namespace, selection.namespace);
            return Usage::from(targets_class || targets_waypoint);
        }

        // The files have both the Service and its Namespace, and neither names a waypoint.
        if index.namespace(*service).is_some() {
            return Usage::No;
        }
    }

    if shares_namespace || targets_class {
        Usage::Maybe("these files don't show the waypoint of its Service".to_owned())
    } else {
        Usage::No
    }
}

/// Decides whether the proxies use the routes of one of Istio's own Gateways, by comparing its
/// selector with their pods, or else with their labels. A Gateway that the files lack is assumed to
/// select them.
fn gateway_usage(proxies: &Proxies<'_, '_>, gateway: Option<IstioGateway<'_>>) -> Usage {
    if matches!(proxies.kind, Proxy::Waypoint | Proxy::Sidecar) {
        return Usage::No;
    }
    let Some(gateway) = gateway else {
        return Usage::Yes;
    };
    let selector = gateway.pod_selector();

    // The pods decide, where the files show them.
    if proxies
        .workloads
        .iter()
        .any(|workload| selector.is_subset(&workload.labels))
    {
        return Usage::Yes;
    }
    if !proxies.workloads.is_empty() && !proxies.selects_all_pods() {
        return Usage::No;
    }

    if let Some(name) = gateway_name(&selector)
        && !proxies.gateways.is_empty()
    {
        return Usage::from(proxies.gateways.contains(&name));
    }

    let labels = &proxies.selection.labels;
    let is_nested = selector.is_subset(labels) || labels.is_subset(&selector);
    if labels_conflict(labels, &selector) {
        Usage::No
    } else if proxies.selection.targets.is_empty() && is_nested {
        Usage::Yes
    } else {
        Usage::Maybe(
            "these files don't show whether its Gateway selects the filter's pods".to_owned(),
        )
    }
}

/// Whether the proxies use the routes that are attached to this parent.
fn parent_usage<'m>(index: &Index<'m>, proxies: &Proxies<'_, 'm>, parent: Target<'m>) -> Usage {
    let (kind, name, namespace) = parent.id;
    if kind != Gateway::KIND {
        return service_usage(index, proxies, name, namespace);
    }

    let selection = &proxies.selection;
    let is_named = proxies.gateways.contains(&name);
    if is_named && may_be_same_namespace(namespace, selection.namespace) {
        return Usage::Yes;
    }
    if !selection.targets.is_empty() || proxies.kind == Proxy::Sidecar {
        return Usage::No;
    }

    let gateway = index.get::<Gateway>(name, namespace);
    let applies_to_namespace = reaches(selection.namespace, namespace);
    if proxies.selects_all_pods() {
        let may_be_istio = gateway
            .and_then(Gateway::class_name)
            .is_none_or(|class| class.contains("istio"));
        return Usage::from(may_be_istio && applies_to_namespace);
    }

    if is_named && applies_to_namespace {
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
