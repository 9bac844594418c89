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
        gateway
            .spec_list("listeners")
            .iter()
            .filter(|node| matches!(node.text_field("protocol"), Some("HTTP" | "HTTPS") | None))
            .map(move |node| Self { gateway, node })
    }

    /// The listeners of a Gateway, or of its section.
    pub fn from_target(
        index: &Index<'m>,
        target: Target<'m>,
    ) -> impl Iterator<Item = Self> + use<'m> {
        let gateway = index.find(target.id).map(Gateway::from);

        gateway
            .into_iter()
            .flat_map(Self::from_gateway)
            .filter(move |listener| {
                target
                    .section
                    .is_none_or(|section| section == listener.name())
            })
    }

    /// The listeners of the set that take requests for a route.
    pub fn from_route(index: &Index<'m>, route: Route<'m>) -> Vec<Self> {
        let hosts = route.hostnames();
        let mut found = Vec::new();

        for parent in route.parent_refs() {
            for listener in Self::from_target(index, parent.resolve(route.namespace())) {
                let has_port = parent.port().is_none() || parent.port() == listener.port();
                let has_host =
                    hosts.is_empty() || hosts.iter().any(|host| listener.overlaps_host(host));
                if has_port && has_host {
                    found.push(listener);
                }
            }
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

    /// Returns the two names that Envoy's listener for this one may have. A Gateway's listeners on
    /// one port share one Envoy listener, which is named after the first of them or after the port.
    pub fn envoy_names(self) -> [String; 2] {
        let first = Self::from_gateway(self.gateway)
            .find(|listener| listener.port() == self.port())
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

    /// Whether the listener's hostname and `host` overlap. Either may be a wildcard.
    fn overlaps_host(self, host: &str) -> bool {
        is_within(host, self.hostname()) || is_within(self.hostname(), host)
    }
}

/// Returns the hosts for which a route gets requests: its own, or else those of its listeners. Adds
/// `*` if the files don't show those listeners.
pub fn effective_hostnames<'m>(index: &Index<'m>, route: Route<'m>) -> Vec<&'m str> {
    let route_hosts = route.hostnames();
    if !route_hosts.is_empty() {
        return route_hosts;
    }

    let mut hosts: Vec<&str> = Listener::from_route(index, route)
        .into_iter()
        .map(Listener::hostname)
        .collect();

    let has_unknown_parent = route.parents().any(|parent| {
        let gateway = Target {
            section: None,
            ..parent
        };
        Listener::from_target(index, gateway).next().is_none()
    });
    if hosts.is_empty() || has_unknown_parent {
        hosts.push("*");
    }

    hosts
}

/// Whether `pattern`, which may begin with `*`, matches `host`.
fn is_within(host: &str, pattern: &str) -> bool {
    host == pattern
        || pattern
            .strip_prefix('*')
            .is_some_and(|end| host.ends_with(end))
}
