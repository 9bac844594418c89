//! Finds the listeners of the Gateway API that a route or a policy is attached to.

use idempotency_manifest::{Node, Placed};

use super::attachment::{Target, parents};
use crate::rules::mesh::index::Index;
use crate::rules::mesh::reach::texts;

/// An entry of a Gateway's `listeners` that takes HTTP.
#[derive(Clone, Copy)]
pub struct Listener<'m> {
    pub gateway: &'m Placed,
    pub node: &'m Node,
}

impl<'m> Listener<'m> {
    pub fn all(gateway: &'m Placed) -> impl Iterator<Item = Self> {
        let all = gateway.node.list_at(&["spec", "listeners"]).iter();
        all.filter(|it| matches!(it.text_of("protocol"), Some("HTTP" | "HTTPS") | None))
            .map(move |node| Self { gateway, node })
    }

    /// Those of a Gateway, or of its section.
    pub fn of_target(index: &Index<'m>, target: Target<'m>) -> impl Iterator<Item = Self> + use<'m> {
        let all = index.find(target.id).into_iter().flat_map(Self::all);
        all.filter(move |it| target.section.is_none_or(|section| section == it.name()))
    }

    /// Those of the set that take requests for a route.
    pub fn of_route(index: &Index<'m>, route: &'m Placed) -> Vec<Self> {
        let (hosts, mut found) = (texts(route, "hostnames"), Vec::new());
        let is_within = |one: &str, other: &str| {
            one == other || other.strip_prefix('*').is_some_and(|end| one.ends_with(end))
        };
        let shares_host = |it: &Self| {
            hosts.is_empty()
                || hosts.iter().any(|host| is_within(host, it.host()) || is_within(it.host(), host))
        };
        for (parent, reference) in parents(route).zip(route.node.list_at(&["spec", "parentRefs"])) {
            let port = reference.get("port").and_then(Node::integer);
            let on_port = Self::of_target(index, parent).filter(|it| port.is_none() || port == it.port());
            found.extend(on_port.filter(shares_host));
        }
        found
    }

    pub fn name(&self) -> &'m str {
        self.node.text_of("name").unwrap_or_default()
    }

    pub fn port(&self) -> Option<u64> {
        self.node.get("port")?.integer()
    }

    pub fn host(&self) -> &'m str {
        self.node.text_of("hostname").unwrap_or("*")
    }
}

/// The hosts for which a route gets requests: its own, or else those of its listeners, or else any.
pub fn hosts_of<'m>(index: &Index<'m>, route: &'m Placed) -> Vec<&'m str> {
    let own = texts(route, "hostnames");
    if !own.is_empty() {
        return own;
    }
    let mut hosts: Vec<&str> = Listener::of_route(index, route).iter().map(Listener::host).collect();
    let is_unknown =
        |parent: Target<'m>| index.find(parent.id).into_iter().flat_map(Listener::all).next().is_none();
    if hosts.is_empty() || parents(route).any(is_unknown) {
        hosts.push("*");
    }
    hosts
}
