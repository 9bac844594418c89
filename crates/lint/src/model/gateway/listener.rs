//! The listeners of a Gateway, and those that a route or a policy is attached to.

use idempotency_manifest::Node;

use super::gateways::Gateway;
use super::route::Route;
use super::target::Target;
use crate::model::kubernetes::{Index, Location};

/// An entry of a Gateway's `listeners` that takes HTTP.
#[derive(Clone, Copy)]
pub struct Listener<'m> {
    pub gateway: Gateway<'m>,
    node: &'m Node,
}

impl<'m> Listener<'m> {
    pub fn from_gateway(gateway: Gateway<'m>) -> impl Iterator<Item = Self> {
        let all = gateway.spec_list("listeners").iter();
        all.filter(|it| matches!(it.text_field("protocol"), Some("HTTP" | "HTTPS") | None))
            .map(move |node| Self { gateway, node })
    }

    /// Those of a Gateway, or of its section.
    pub fn from_target(
        index: &Index<'m>,
        target: Target<'m>,
    ) -> impl Iterator<Item = Self> + use<'m> {
        let all = index
            .find(target.id)
            .map(Gateway::from)
            .into_iter()
            .flat_map(Self::from_gateway);
        all.filter(move |it| target.section.is_none_or(|section| section == it.name()))
    }

    /// Those of the set that take requests for a route.
    pub fn from_route(index: &Index<'m>, route: Route<'m>) -> Vec<Self> {
        let (hosts, mut found) = (route.hostnames(), Vec::new());
        for parent in route.parent_refs() {
            let all = Self::from_target(index, parent.resolve(route.namespace()));
            let on_port = all.filter(|it| parent.port().is_none() || parent.port() == it.port());
            found.extend(
                on_port.filter(|it| hosts.is_empty() || hosts.iter().any(|host| it.shares(host))),
            );
        }
        found
    }

    pub fn name(self) -> &'m str {
        self.node.text_field("name").unwrap_or_default()
    }

    pub fn location(self) -> Location<'m> {
        (self.gateway.path(), self.node.span())
    }

    /// Whether `allowedRoutes` leaves out some routes, by their kind or by the labels of their namespace.
    pub fn restricts_routes(self) -> bool {
        self.node.get("allowedRoutes").is_some_and(|allowed| {
            allowed.get("kinds").is_some() || allowed.at(&["namespaces", "selector"]).is_some()
        })
    }

    /// Listeners on one port share one of Envoy, which has the name of the first, or that of the port.
    pub fn envoy_names(self) -> [String; 2] {
        let first = Self::from_gateway(self.gateway)
            .find(|it| it.port() == self.port())
            .unwrap_or(self);
        [
            format!("{}/{}", self.gateway.qualified_name(), first.name()),
            format!("tcp-{}", self.port().unwrap_or_default()),
        ]
    }

    fn port(self) -> Option<u64> {
        self.node.get("port")?.integer()
    }

    fn hostname(self) -> &'m str {
        self.node.text_field("hostname").unwrap_or("*")
    }

    fn shares(self, host: &str) -> bool {
        is_within(host, self.hostname()) || is_within(self.hostname(), host)
    }
}

/// The hosts for which a route gets requests: its own, or else those of its listeners, or else any.
pub fn effective_hostnames<'m>(index: &Index<'m>, route: Route<'m>) -> Vec<&'m str> {
    let own = route.hostnames();
    if !own.is_empty() {
        return own;
    }
    let mut hosts: Vec<&str> = Listener::from_route(index, route)
        .into_iter()
        .map(Listener::hostname)
        .collect();
    let mut gateways = route.parents().map(|parent| Target {
        section: None,
        ..parent
    });
    if hosts.is_empty()
        || gateways.any(|gateway| Listener::from_target(index, gateway).next().is_none())
    {
        hosts.push("*");
    }
    hosts
}

fn is_within(host: &str, pattern: &str) -> bool {
    host == pattern
        || pattern
            .strip_prefix('*')
            .is_some_and(|end| host.ends_with(end))
}
