//! Finds the route tables of execution listeners that no covered request can take.
//!
//! Such a table causes no error. The requests take another table and run inline instead of
//! detached.

use envoy_mesh::entries::{RouteEntry, Source};
use envoy_mesh::gateway::{Gateway, Listener, Merging};
use envoy_mesh::istio::{IstioGateway, Server, VirtualService};
use envoy_mesh::kubernetes::{Index, Location, Resource, is_same_id};
use envoy_mesh::nearby::Roots;
use envoy_mesh::target_proxies::TargetProxies;
use envoy_model::execution::ExecutionTarget;
use envoy_model::paths::overlap::RuleSet;
use idempotency::config::Config;
use idempotency_check::Code;
use idempotency_check::Report;

use super::matches::covered_entries;

const ADVICE: &str = "name the route table that clients reach, in the chart as routeTable: docs/reference/chart.md lists the names";

/// A listener of the Gateway API's `Gateway`, or a server of Istio's own `Gateway`.
#[derive(Clone, Copy)]
enum GatewayListener<'m> {
    Listener(Listener<'m>),
    Server(Server<'m>),
}

/// The Gateways of one filter, and their routes for detached requests.
struct TableCheck<'a, 'm> {
    index: &'a Index<'m>,
    target_proxies: &'a TargetProxies<'a, 'm>,
    rules: RuleSet<'a>,
    listeners: Vec<GatewayListener<'m>>,
    detached_routes: Vec<&'a RouteEntry<'m>>,
}

/// Warns if an execution listener uses a route table that the filter's Gateways don't have, or that
/// forwards no covered request. Reports nothing if none of those Gateways is in the files.
pub fn check<'m>(
    index: &Index<'m>,
    roots: &Roots<'_, 'm>,
    target_proxies: &TargetProxies<'_, 'm>,
    config: &Config,
    report: &mut Report,
) {
    let tables: Vec<&str> = ExecutionTarget::all(config)
        .iter()
        .filter_map(|target| target.internal_manager(index.manifest)?.rds_table_name())
        .collect();
    if tables.is_empty() {
        return;
    }

    let rules = RuleSet::filtered(config, |rule| {
        rule.execute_timeout().is_some() && !rule.is_direct
    });
    let mut detached_routes = covered_entries(roots, config, &rules);
    detached_routes
        .retain(|entry| entry.may_be_in(index, target_proxies) && entry.may_take(&rules));

    let check = TableCheck {
        index,
        target_proxies,
        rules,
        listeners: gateway_listeners(index, target_proxies),
        detached_routes,
    };
    for table in tables {
        check.check_table(table, report);
    }
}

/// Lists the listeners and servers of the filter's Gateways, as far as they are in the files.
fn gateway_listeners<'m>(
    index: &Index<'m>,
    target_proxies: &TargetProxies<'_, 'm>,
) -> Vec<GatewayListener<'m>> {
    let gateways: Vec<Gateway<'m>> = match target_proxies {
        // Merged Gateways share their tables, and the files may lack some of them.
        TargetProxies::EnvoyGateway(attachment)
            if Merging::from_attachment(index, attachment).is_none() =>
        {
            attachment.known_gateways(index)
        }
        TargetProxies::Istio(proxies) => proxies
            .gateways
            .iter()
            .filter_map(|name| index.get(name, proxies.selection.namespace))
            .collect(),
        TargetProxies::EnvoyGateway(_) | TargetProxies::Unknown => Vec::new(),
    };
    let listeners = gateways.into_iter().flat_map(Listener::from_gateway);

    let servers = index
        .all::<IstioGateway>()
        .filter(|gateway| target_proxies.uses_istio_gateway(*gateway))
        .flat_map(Server::from_gateway);

    listeners
        .map(GatewayListener::Listener)
        .chain(servers.map(GatewayListener::Server))
        .collect()
}

impl<'m> TableCheck<'_, 'm> {
    fn check_table(&self, table: &str, report: &mut Report) {
        let listeners = self.listeners_for_table(table);
        if !listeners.is_empty() && listeners.iter().all(|listener| listener.redirects()) {
            let fault = "only redirects to HTTPS, unless a load balancer in front ends TLS";
            return warn(&listeners, table, fault, report);
        }

        // A Gateway that isn't in the files may have the table, or add routes to it.
        let routes = &self.detached_routes;
        if routes.iter().any(|route| self.has_unknown_parent(route)) {
            return;
        }
        if listeners.is_empty() {
            return warn(&self.listeners, table, "doesn't exist", report);
        }

        let is_forwarded = |route: &RouteEntry<'m>| {
            !route.backends.is_empty()
                && listeners
                    .iter()
                    .any(|listener| self.leads_to(*listener, route))
        };
        if !routes.is_empty() && !routes.iter().copied().any(is_forwarded) {
            warn(&listeners, table, "forwards no covered request", report);
        }
    }

    /// Lists the listeners whose routes may be in the table.
    fn listeners_for_table(&self, table: &str) -> Vec<GatewayListener<'m>> {
        let mut found = self.listeners.clone();
        found.retain(|listener| match (listener, self.target_proxies) {
            (GatewayListener::Listener(listener), TargetProxies::Istio(_)) => {
                listener.has_istio_table(table)
            }
            (GatewayListener::Listener(listener), _) => listener.has_envoy_gateway_table(table),
            (GatewayListener::Server(server), _) => server.has_table(table),
        });
        if !found.is_empty() || !table.starts_with("http.") {
            return found;
        }

        // In `http.PORT`, the port is the pod's. The gateway's Service may map the port of any
        // plain HTTP server to it.
        let mut servers = self.listeners.clone();
        servers.retain(
            |listener| matches!(listener, GatewayListener::Server(server) if server.is_plain_http()),
        );
        servers
    }

    /// Whether the entry is attached to something that the files don't have.
    fn has_unknown_parent(&self, entry: &RouteEntry<'m>) -> bool {
        match entry.source {
            Source::Virtual { root, .. } => {
                root.gateway_ids().any(|id| self.index.find(id).is_none())
            }
            Source::GatewayApi { route, .. } => route
                .parents()
                .any(|parent| !parent.is_gateway() || self.index.find(parent.id).is_none()),
        }
    }

    /// Whether covered requests that arrive at the listener may take the entry's route.
    fn leads_to(&self, listener: GatewayListener<'m>, entry: &RouteEntry<'m>) -> bool {
        match (listener, entry.source) {
            (GatewayListener::Listener(listener), Source::GatewayApi { route, .. }) => {
                let attached = Listener::from_route(self.index, route);
                attached.iter().any(|other| other.is_same(listener))
                    && entry.may_take_on(&self.rules, &[listener.hostname()])
            }
            (GatewayListener::Server(server), Source::Virtual { root, .. }) => {
                let hosts = server.shared_hosts(&entry.hosts);
                is_bound_to_gateway(root, server)
                    && !server.redirects()
                    && !hosts.is_empty()
                    && entry.may_take_on(&self.rules, &hosts)
            }
            (GatewayListener::Listener(_), Source::Virtual { .. })
            | (GatewayListener::Server(_), Source::GatewayApi { .. }) => false,
        }
    }
}

impl<'m> GatewayListener<'m> {
    fn redirects(self) -> bool {
        matches!(self, Self::Server(server) if server.redirects())
    }

    fn gateway(self) -> Resource<'m> {
        match self {
            Self::Listener(listener) => *listener.gateway,
            Self::Server(server) => *server.gateway,
        }
    }

    fn location(self) -> Location<'m> {
        match self {
            Self::Listener(listener) => listener.location(),
            Self::Server(server) => server.location(),
        }
    }
}

fn is_bound_to_gateway(service: VirtualService<'_>, server: Server<'_>) -> bool {
    service
        .gateway_ids()
        .any(|id| is_same_id(id, server.gateway.id()))
}

/// Warns at the first of `listeners`, if there is one.
fn warn(listeners: &[GatewayListener<'_>], table: &str, fault: &str, report: &mut Report) {
    let Some(listener) = listeners.first() else {
        return;
    };

    let message = format!(
        "in {}, the route table {table} {fault}: its execution listener detaches nothing",
        listener.gateway().title()
    );
    report.warn(Code::RuleUnrouted, listener.location(), message, ADVICE);
}
