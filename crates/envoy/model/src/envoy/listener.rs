//! A listener and its network filters.

use std::net::SocketAddr;

use envoy_yaml::{Manifest, Node, NodeAtPath, Span};

use super::address::Address;
use super::redis::{self, RedisProxy};
use super::stats_name::canonical_stats_name;
use super::{BUFFER, Field, find_all, text_with_span, typed_config};

/// How much of a request Envoy buffers by default.
const DEFAULT_BUFFER_BYTES: u64 = 1024 * 1024;

#[derive(Debug, Clone, Copy)]
pub struct Listener<'m>(&'m NodeAtPath);

impl<'m> From<&'m NodeAtPath> for Listener<'m> {
    fn from(placed: &'m NodeAtPath) -> Self {
        Self(placed)
    }
}

impl<'m> Listener<'m> {
    pub fn all(manifest: &'m Manifest) -> impl Iterator<Item = Self> {
        manifest.listeners.iter().map(Self)
    }

    pub fn named(manifest: &'m Manifest, name: &str) -> Option<Self> {
        manifest.listener(name).map(Self)
    }

    pub(super) const fn placed(self) -> &'m NodeAtPath {
        self.0
    }

    pub fn name(self) -> &'m str {
        self.0.name()
    }

    pub fn path(self) -> &'m str {
        &self.0.path
    }

    pub const fn span(self) -> Span {
        self.0.node.span()
    }

    pub fn address(self) -> Option<Address<'m>> {
        self.0.node.get("address").map(Address::from)
    }

    /// Names the listener for a message, by its name or else its address.
    pub fn title(self) -> String {
        match self.address().and_then(Address::to_text) {
            Some(address) if self.name().is_empty() => format!("the listener on {address}"),
            Some(_) | None => format!("the listener {}", self.name()),
        }
    }

    /// Its name, or else its port: what a user passes to a flag.
    pub fn label(self) -> String {
        if !self.name().is_empty() {
            return self.name().to_owned();
        }

        let address = self
            .address()
            .and_then(Address::to_text)
            .unwrap_or_default();
        address.rsplit(':').next().unwrap_or_default().to_owned()
    }

    /// Whether `name` is its name, its address or its port.
    pub fn is_called(self, name: &str) -> bool {
        let address = self.address().and_then(Address::to_text);

        self.name() == name
            || address
                .is_some_and(|address| address == name || address.ends_with(&format!(":{name}")))
    }

    /// Its address, and the additional ones.
    pub(super) fn addresses(self) -> impl Iterator<Item = Address<'m>> {
        let additional = self.0.node.list("additional_addresses").iter();
        let additional = additional.filter_map(|entry| entry.get("address").map(Address::from));

        self.address().into_iter().chain(additional)
    }

    /// Whether only this machine can reach it. Another listener may lead anybody to an internal one.
    pub fn is_on_this_machine(self) -> bool {
        self.address().is_some() && self.addresses().all(Address::is_on_this_machine)
    }

    /// Whether it accepts connections on a port itself, and not only from another listener.
    pub fn binds_port(self) -> bool {
        let node = &self.0.node;
        let setting = node
            .get("bind_to_port")
            .or_else(|| node.at(&["deprecated_v1", "bind_to_port"]));

        self.has_ip_clients() && setting.is_none_or(Node::is_true)
    }

    /// The addresses at which it accepts TCP connections itself.
    pub fn tcp_sockets(self) -> impl Iterator<Item = SocketAddr> {
        self.addresses()
            .filter(move |address| self.binds_port() && !address.is_udp())
            .filter_map(Address::to_socket)
    }

    /// Whether it hands each connection to the listener of its original destination.
    pub(super) fn uses_original_destination(self) -> bool {
        self.0.node.flag("use_original_dst")
    }

    /// What the names of its statistics begin with.
    pub fn stats_scope(self) -> String {
        let name = if let Some(prefix) = self.0.node.text_field("stat_prefix") {
            prefix.to_owned()
        } else if self.is_internal() {
            format!("envoy_internal_{}", self.name())
        } else if let Some(socket) = self.address().and_then(Address::to_socket) {
            socket.to_string()
        } else {
            self.address()
                .and_then(Address::to_text)
                .unwrap_or_default()
        };

        canonical_stats_name(&format!("listener.{name}"))
    }

    /// The cluster of each `tcp_proxy`, with its line.
    pub fn tcp_clusters(self) -> impl Iterator<Item = (&'m str, Span)> {
        self.network_filters()
            .filter_map(typed_config)
            .filter(|(kind, _)| *kind == "TcpProxy")
            .filter_map(|(_, proxy)| text_with_span(proxy.get("cluster")?))
    }

    pub fn is_internal(self) -> bool {
        self.0.node.get("internal_listener").is_some()
    }

    pub fn bypasses_overload_manager(self) -> bool {
        self.0.node.flag("bypass_overload_manager")
    }

    pub fn is_outbound(self) -> bool {
        self.0.node.text_field("traffic_direction") == Some("OUTBOUND")
    }

    pub fn has_direction(self) -> bool {
        let direction = self.0.node.get("traffic_direction");
        direction.is_some_and(|direction| {
            !direction.is_null() && direction.text() != Some("UNSPECIFIED")
        })
    }

    pub fn is_inbound(self) -> Field<bool> {
        let direction = Field::new(&self.0.node, &["traffic_direction"]).read(Node::text);
        direction.map(|direction| direction == Some("INBOUND"))
    }

    /// How many bytes of a request the listener buffers: its own limit, or Envoy's default.
    pub fn buffer_limit(self) -> Field<u64> {
        Field::new(&self.0.node, &[BUFFER])
            .read(Node::integer)
            .or(DEFAULT_BUFFER_BYTES)
    }

    pub fn redis_proxy(self) -> Option<RedisProxy<'m>> {
        let mut filters = self.network_filters().filter_map(typed_config);
        filters
            .find(|(kind, _)| *kind == "RedisProxy")
            .map(|(_, proxy)| proxy.into())
    }

    /// The cluster of the first catch-all route in any part of the listener.
    pub fn any_redis_cluster(self) -> Option<&'m str> {
        find_all([&self.0.node], |node| redis::catch_all_cluster(node).value)
            .first()
            .copied()
    }

    /// The line of the first network filter's type.
    pub fn filter_type_span(self) -> Span {
        self.network_filters()
            .next()
            .unwrap_or(&self.0.node)
            .span_at(&["typed_config", "@type"])
    }

    /// Whether its clients have IP addresses, unlike those of a Unix socket or an internal
    /// listener.
    pub(crate) fn has_ip_clients(self) -> bool {
        self.0.node.at(&["address", "socket_address"]).is_some()
    }

    pub fn listener_filters(self) -> &'m [Node] {
        self.0.node.list("listener_filters")
    }

    /// The other network filters in the chain of this connection manager.
    pub(crate) fn network_filters_before(self, manager: &Node) -> Vec<&'m Node> {
        let is_manager =
            |filter: &Node| typed_config(filter).is_some_and(|(_, config)| config == manager);

        self.filter_chains()
            .map(|chain| chain.list("filters"))
            .filter(|filters| filters.iter().any(is_manager))
            .flatten()
            .filter(|filter| !is_manager(filter))
            .collect()
    }

    /// The name of the chain that has this connection manager. `None` if several have its settings.
    pub(super) fn chain_name(self, manager: &Node) -> Option<&'m str> {
        let mut chains = self.filter_chains().filter(|chain| {
            let mut filters = chain.list("filters").iter().filter_map(typed_config);
            filters.any(|(_, config)| config == manager)
        });

        let chain = chains.next()?;
        if chains.next().is_some() {
            return None;
        }
        chain.text_field("name")
    }

    fn network_filters(self) -> impl Iterator<Item = &'m Node> {
        self.filter_chains().flat_map(|chain| chain.list("filters"))
    }

    fn filter_chains(self) -> impl Iterator<Item = &'m Node> {
        let listener = &self.0.node;
        listener
            .list("filter_chains")
            .iter()
            .chain(listener.get("default_filter_chain"))
    }
}
