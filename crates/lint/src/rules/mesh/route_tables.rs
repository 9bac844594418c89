//! Finds the route tables of execution listeners that no covered request can take.
//!
//! Nothing fails with such a table. The requests take another one, and run inline.

use idempotency::config::Config;
use idempotency_model::entries::{RouteEntry, Source};
use idempotency_model::execution::ExecutionTarget;
use idempotency_model::gateway::{Gateway, Listener, Merging};
use idempotency_model::istio::{IstioGateway, Server, VirtualService};
use idempotency_model::kubernetes::{Index, Location, Resource, is_same_id};
use idempotency_model::paths::overlap::RuleSet;
use idempotency_model::reach::TargetProxies;

use super::matches::covered_entries;
use crate::codes::Code;
use crate::report::Report;

const ADVICE: &str = "name the route table that clients reach, in the chart as routeTable: docs/reference/chart.md lists the names";

/// Where clients connect to the filter's proxies.
#[derive(Clone, Copy)]
enum GatewayListener<'m> {
    Listener(Listener<'m>),
    Server(Server<'m>),
}

/// The Gateways of one filter, and their routes for detached requests.
struct Check<'a, 'm> {
    index: &'a Index<'m>,
    target_proxies: &'a TargetProxies<'a, 'm>,
    rules: RuleSet<'a>,
    entrances: Vec<GatewayListener<'m>>,
    entries: Vec<RouteEntry<'m>>,
}

/// Warns of each route table of an execution listener that the filter's Gateways lack, or that
/// forwards no covered request. It is silent unless the files have such a Gateway.
pub fn check<'m>(
    index: &Index<'m>,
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
    let mut entries = covered_entries(index, config, &rules);
    entries.retain(|entry| entry.may_be_in(index, target_proxies) && entry.may_take(&rules));

    let check = Check {
        index,
        target_proxies,
        rules,
        entrances: entrances(index, target_proxies),
        entries,
    };
    for table in tables {
        check.check_table(table, report);
    }
}

/// Lists the listeners and the servers of the filter's Gateways that the files have.
fn entrances<'m>(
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

impl<'m> Check<'_, 'm> {
    fn check_table(&self, table: &str, report: &mut Report) {
        let entrances = self.entrances_of(table);
        if !entrances.is_empty() && entrances.iter().all(|entrance| entrance.redirects()) {
            let fault = "only redirects to HTTPS, unless a load balancer in front ends TLS";
            return warn(&entrances, table, fault, report);
        }

        // Another Gateway may have the table, or add routes to it.
        if self
            .entries
            .iter()
            .any(|entry| self.lacks_gateway_of(entry))
        {
            return;
        }
        if entrances.is_empty() {
            return warn(&self.entrances, table, "doesn't exist", report);
        }

        let is_taken = self.entries.iter().any(|entry| {
            !entry.backends.is_empty()
                && entrances
                    .iter()
                    .any(|entrance| self.leads_to(*entrance, entry))
        });
        if !is_taken && !self.entries.is_empty() {
            warn(&entrances, table, "forwards no covered request", report);
        }
    }

    /// Lists the entrances whose routes may be in the table.
    fn entrances_of(&self, table: &str) -> Vec<GatewayListener<'m>> {
        let mut found = self.entrances.clone();
        found.retain(|entrance| match (entrance, self.target_proxies) {
            (GatewayListener::Listener(listener), TargetProxies::Istio(_)) => {
                listener.has_istio_table(table)
            }
            (GatewayListener::Listener(listener), _) => listener.has_envoy_gateway_table(table),
            (GatewayListener::Server(server), _) => server.has_table(table),
        });
        if !found.is_empty() || !table.starts_with("http.") {
            return found;
        }

        // The name has the pod's port, to which the gateway's Service may lead that of any server.
        let mut servers = self.entrances.clone();
        servers.retain(
            |entrance| matches!(entrance, GatewayListener::Server(server) if server.is_plain_http()),
        );
        servers
    }

    /// Whether the entry is attached to something that the files don't have.
    fn lacks_gateway_of(&self, entry: &RouteEntry<'m>) -> bool {
        match entry.source {
            Source::Virtual { root, .. } => {
                root.gateway_ids().any(|id| self.index.find(id).is_none())
            }
            Source::GatewayApi { route, .. } => route
                .parents()
                .any(|parent| !parent.is_gateway() || self.index.find(parent.id).is_none()),
        }
    }

    /// Whether covered requests that come in at the entrance may take the entry.
    fn leads_to(&self, entrance: GatewayListener<'m>, entry: &RouteEntry<'m>) -> bool {
        match (entrance, entry.source) {
            (GatewayListener::Listener(listener), Source::GatewayApi { route, .. }) => {
                let attached = Listener::from_route(self.index, route);
                attached.iter().any(|other| other.is_same(listener))
                    && entry.may_take_on(&self.rules, &[listener.hostname()])
            }
            (GatewayListener::Server(server), Source::Virtual { root, .. }) => {
                let hosts = server.shared_hosts(&entry.hosts);
                is_bound(root, server)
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

fn is_bound(service: VirtualService<'_>, server: Server<'_>) -> bool {
    service
        .gateway_ids()
        .any(|id| is_same_id(id, server.gateway.id()))
}

/// Warns at the first of `entrances`, if there is one.
fn warn(entrances: &[GatewayListener<'_>], table: &str, fault: &str, report: &mut Report) {
    let Some(entrance) = entrances.first() else {
        return;
    };

    let message = format!(
        "in {}, the route table {table} {fault}: its execution listener detaches nothing",
        entrance.gateway().title()
    );
    report.warn(Code::RuleUnrouted, entrance.location(), message, ADVICE);
}
