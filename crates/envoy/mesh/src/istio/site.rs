//! Finds where the filter belongs, in the resources that a user has fetched from the cluster.

use std::collections::BTreeSet;

use envoy_yaml::Node;

use super::networking::{IstioGateway, VirtualService};
use super::proxies::gateway_name;
use super::server::Server;
use crate::gateway::{Gateway, Listener, Route, effective_hostnames};
use crate::kubernetes::{Index, Labels, Resource, Service, Workload, is_same_id, parse_labels};

const USE_WAYPOINT: &str = "istio.io/use-waypoint";

/// The proxies that get the filter.
pub struct Site<'i, 'm> {
    pub kind: SiteKind,
    pub namespace: &'m str,
    pub name: &'m str,
    /// What makes the proxies' pods. There is at least one.
    pub workloads: Vec<&'i Workload<'m>>,
    /// `None` for a Gateway of the Gateway API, which `name` stands for.
    pub selector: Option<Labels<'m>>,
    /// Those to protect. Empty for a gateway.
    pub services: Vec<Service<'m>>,
    /// Only a gateway has these two.
    pub hosts: BTreeSet<&'m str>,
    pub route_tables: BTreeSet<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum SiteKind {
    Sidecar,
    Gateway,
    Waypoint,
}

/// Why the resources show no site, and the command that gets those that do.
pub struct Unclear {
    pub cause: String,
    pub command: String,
}

impl<'i, 'm> Site<'i, 'm> {
    pub fn find(index: &'i Index<'m>) -> Result<Self, Unclear> {
        let gateways = Vec::from_iter(index.all::<Gateway<'m>>());

        match gateways[..] {
            [] if index.has_any::<IstioGateway<'m>>() => Self::of_istio_gateways(index),
            [] => Self::of_sidecars(index),
            [gateway] => Self::of_gateway(index, gateway),
            [first, ..] => Err(unclear(
                format!(
                    "it has several Gateways: {}",
                    names(gateways.iter().map(|gateway| **gateway))
                ),
                *first,
                "gateways.gateway.networking.k8s.io/NAME httproute/NAME service/NAME deployment/NAME",
            )),
        }
    }

    pub fn service_accounts(&self) -> BTreeSet<&'m str> {
        let account = |workload: &&Workload<'m>| {
            let name = workload.pod.at(&["spec", "serviceAccountName"]);
            name.and_then(Node::text).unwrap_or("default")
        };
        self.workloads.iter().map(account).collect()
    }

    fn new(kind: SiteKind, named: Resource<'m>, workloads: Vec<&'i Workload<'m>>) -> Self {
        Self {
            kind,
            namespace: envoy_yaml::namespace(named.placed()),
            name: named.name(),
            workloads,
            selector: None,
            services: Vec::new(),
            hosts: BTreeSet::new(),
            route_tables: BTreeSet::new(),
        }
    }

    /// The Service's selector also covers a canary that comes later.
    fn of_sidecars(index: &'i Index<'m>) -> Result<Self, Unclear> {
        const WANTED: &str = "service/NAME deployment/NAME";

        let selects =
            |service: &Service<'m>| controllers(index).any(|workload| service.selects(workload));
        let services = Vec::from_iter(index.all::<Service<'m>>().filter(selects));
        let Some(&service) = services.first() else {
            let service = index.all::<Service<'m>>().next();
            let cause = match (service, controllers(index).next()) {
                (Some(service), Some(workload)) => format!(
                    "{} doesn't select the pods of {}",
                    service.title(),
                    workload.resource.title()
                ),
                (Some(service), None) => format!("it lacks the Deployment of {}", service.title()),
                (None, Some(workload)) => {
                    format!("it lacks the Service of {}", workload.resource.title())
                }
                (None, None) => "it has neither a Service nor a Deployment".to_owned(),
            };
            return Err(Unclear {
                cause,
                command: format!("kubectl -n NAMESPACE get {WANTED} -o yaml"),
            });
        };
        let is_other = |other: &Service<'m>| {
            (other.namespace(), other.pod_selector())
                != (service.namespace(), service.pod_selector())
        };
        if services.iter().any(is_other) {
            let all = names(services.iter().map(|service| **service));
            return Err(unclear(
                format!("it has Services of different pods: {all}"),
                *service,
                WANTED,
            ));
        }

        let workloads =
            Vec::from_iter(controllers(index).filter(|workload| service.selects(workload)));
        for workload in &workloads {
            let title = workload.resource.title();
            if workload.may_be_gateway() {
                let cause =
                    format!("{title} is a gateway, but its Gateway and its routes are missing");
                return Err(unclear(
                    cause,
                    workload.resource,
                    "gateways.networking.istio.io/NAME virtualservice/NAME",
                ));
            }
            if service
                .label(USE_WAYPOINT)
                .is_some_and(|name| name != "none")
                || workload.missing_sidecar(index).is_some()
            {
                let cause = format!(
                    "{title} gets no sidecar. Enable Istio's injection for it, or in ambient mode add its waypoint"
                );
                return Err(unclear(
                    cause,
                    *service,
                    "gateways.gateway.networking.k8s.io/WAYPOINT deployment/WAYPOINT",
                ));
            }
        }
        Ok(Self {
            selector: Some(service.pod_selector()),
            services,
            ..Self::new(SiteKind::Sidecar, *service, workloads)
        })
    }

    fn of_gateway(index: &'i Index<'m>, gateway: Gateway<'m>) -> Result<Self, Unclear> {
        let is_own = |workload: &&Workload<'m>| {
            workload.namespace == gateway.namespace()
                && gateway_name(&workload.labels) == Some(gateway.name())
        };
        let workloads = Vec::from_iter(controllers(index).filter(is_own));
        if workloads.is_empty() {
            let wanted = format!(
                "deployment -l gateway.networking.k8s.io/gateway-name={}",
                gateway.name()
            );
            return Err(unclear(
                format!(
                    "it lacks the Deployment that Istio has made for {}. For Envoy Gateway, follow docs/deploy/envoy-gateway.md instead",
                    gateway.title()
                ),
                *gateway,
                &wanted,
            ));
        }

        if gateway.is_waypoint() {
            let services = services_of_waypoint(index, gateway)?;
            return Ok(Self {
                services,
                ..Self::new(SiteKind::Waypoint, *gateway, workloads)
            });
        }

        let mut site = Self::new(SiteKind::Gateway, *gateway, workloads);
        for route in Route::all(index).filter(|route| route.rules().any(|rule| !rule.redirects())) {
            for listener in Listener::from_route(index, route) {
                site.hosts.extend(effective_hostnames(index, route));
                site.route_tables.extend(listener.istio_tables());
            }
        }
        site.with_routes(*gateway, "httproute/NAME")
    }

    fn of_istio_gateways(index: &'i Index<'m>) -> Result<Self, Unclear> {
        const WANTED: &str = "deployment/istio-ingressgateway service/istio-ingressgateway";

        let gateways = Vec::from_iter(index.all::<IstioGateway<'m>>());
        let selects = |gateway: &IstioGateway<'m>, workload: &Workload<'m>| {
            gateway.pod_selector().is_subset(&workload.labels)
        };
        let is_selected =
            |workload: &&Workload<'m>| gateways.iter().any(|gateway| selects(gateway, workload));
        let workloads = Vec::from_iter(controllers(index).filter(is_selected));

        let unclear_pods = |cause: String| Unclear {
            cause,
            command: format!("kubectl -n istio-system get {WANTED} -o yaml"),
        };
        let workload = match workloads[..] {
            [workload] => workload,
            [] => {
                return Err(unclear_pods(
                    "it lacks the Deployment that the Gateway selects".to_owned(),
                ));
            }
            _ => {
                let all = names(workloads.iter().map(|workload| workload.resource));
                return Err(unclear_pods(format!(
                    "its Gateways select several workloads: {all}"
                )));
            }
        };
        let services = Vec::from_iter(
            index
                .all::<Service<'m>>()
                .filter(|service| service.selects(workload)),
        );
        if services.is_empty() {
            return Err(unclear_pods(
                "it lacks the gateway's own Service, which tells the ports of its pods".to_owned(),
            ));
        }

        let selector =
            parse_labels(
                workload
                    .resource
                    .node()
                    .at(&["spec", "selector", "matchLabels"]),
            );
        let mut site = Self {
            selector: Some(if selector.is_empty() {
                workload.labels.clone()
            } else {
                selector
            }),
            ..Self::new(SiteKind::Gateway, workload.resource, vec![workload])
        };
        for &gateway in gateways.iter().filter(|gateway| selects(gateway, workload)) {
            let is_bound = |routes: &VirtualService<'m>| {
                routes.gateway_ids().any(|id| is_same_id(id, gateway.id()))
            };

            for routes in index.all::<VirtualService<'m>>().filter(is_bound) {
                for server in Server::from_gateway(gateway).filter(|server| !server.redirects()) {
                    let hosts = server.shared_hosts(&routes.hosts());
                    let table = server.table(|port| {
                        services
                            .iter()
                            .find_map(|service| service.pod_port(port, workload))
                    });

                    if let Some(table) = table.filter(|_| !hosts.is_empty()) {
                        site.hosts.extend(hosts);
                        site.route_tables.insert(table);
                    }
                }
            }
        }
        site.with_routes(workload.resource, "virtualservice/NAME")
    }

    fn with_routes(self, gateway: Resource<'m>, wanted: &str) -> Result<Self, Unclear> {
        if self.hosts.is_empty() {
            return Err(Unclear {
                cause: format!(
                    "it lacks the route by which {} forwards your payments",
                    gateway.title()
                ),
                command: format!("kubectl -n NAMESPACE get {wanted} -o yaml"),
            });
        }
        Ok(self)
    }
}

/// Without the `Namespace`, a Service that has no label may still use the waypoint.
fn services_of_waypoint<'m>(
    index: &Index<'m>,
    waypoint: Gateway<'m>,
) -> Result<Vec<Service<'m>>, Unclear> {
    let mut services = Vec::from_iter(index.all::<Service<'m>>());
    services.retain(|service| {
        let is_waypoints_own = gateway_name(&service.pod_selector()).is_some();
        let may_use_it = match service.waypoint(index) {
            Some((name, _)) => name == waypoint.name(),
            None => !service.is_waypoint_known(index),
        };
        service.namespace() == waypoint.namespace()
            && may_use_it
            && !is_waypoints_own
            && !service.selects_store()
    });

    match services[..] {
        [] => Err(unclear(
            format!(
                "it lacks a Service with the label {USE_WAYPOINT}={}",
                waypoint.name()
            ),
            *waypoint,
            "service/NAME",
        )),
        [_, _, ..]
            if !services
                .iter()
                .all(|service| service.is_waypoint_known(index)) =>
        {
            let all = names(services.iter().map(|service| **service));
            let wanted = format!("namespace/{}", envoy_yaml::namespace(waypoint.placed()));
            Err(unclear(
                format!("it doesn't show which of these Services use the waypoint: {all}"),
                *waypoint,
                &wanted,
            ))
        }
        _ => Ok(services),
    }
}

/// A single pod can't be patched.
fn controllers<'i, 'm>(index: &'i Index<'m>) -> impl Iterator<Item = &'i Workload<'m>> {
    index
        .workloads
        .iter()
        .filter(|workload| workload.resource.kind() != "Pod")
}

fn unclear(cause: String, beside: Resource<'_>, wanted: &str) -> Unclear {
    let command = format!(
        "kubectl -n {} get {wanted} -o yaml",
        envoy_yaml::namespace(beside.placed())
    );
    Unclear { cause, command }
}

fn names<'m>(resources: impl Iterator<Item = Resource<'m>>) -> String {
    Vec::from_iter(resources.map(Resource::qualified_name)).join(", ")
}
