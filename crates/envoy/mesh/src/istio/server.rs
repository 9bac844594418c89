//! The servers of Istio's own `Gateway`, and the route tables that Istio makes of them.

use envoy_yaml::Node;

use super::networking::IstioGateway;
use crate::gateway::hosts_overlap;
use crate::kubernetes::{Location, may_be_same_namespace};

/// An entry of `servers`.
#[derive(Clone, Copy)]
pub struct Server<'m> {
    pub gateway: IstioGateway<'m>,
    node: &'m Node,
}

impl<'m> Server<'m> {
    pub fn from_gateway(gateway: IstioGateway<'m>) -> impl Iterator<Item = Self> {
        let servers = gateway.spec_list("servers").iter();
        servers.map(move |node| Self { gateway, node })
    }

    pub fn location(self) -> Location<'m> {
        (self.gateway.path(), self.node.span())
    }

    /// Whether the server answers every request with a redirect to HTTPS.
    pub fn redirects(self) -> bool {
        self.is_plain_http()
            && self
                .node
                .get("tls")
                .is_some_and(|tls| tls.flag("httpsRedirect"))
    }

    /// The hosts that the server has in common with a `VirtualService`, as that writes them.
    pub fn shared_hosts(self, hosts: &[&'m str]) -> Vec<&'m str> {
        // A server's host may begin with `NAMESPACE/`.
        let entries = self.node.list("hosts").iter().filter_map(Node::text);
        let own_hosts: Vec<&str> = entries.filter_map(|host| host.rsplit('/').next()).collect();

        let mut shared = hosts.to_vec();
        shared.retain(|host| own_hosts.iter().any(|own| hosts_overlap(own, host)));
        shared
    }

    /// Whether the server's routes are in the table of this name. That of a plain server has the
    /// pod's port, so this only holds if the gateway's Service doesn't change the number.
    pub fn has_table(self, table: &str) -> bool {
        let port = self.node.at(&["port", "number"]).and_then(Node::integer);
        let port = port.unwrap_or_default();
        let table = match self.node.text_field("bind") {
            Some(address) => table.strip_suffix(&format!(".{address}")).unwrap_or(table),
            None => table,
        };

        if self.is_plain_http() {
            return table == format!("http.{port}");
        }

        let port_name = self.node.at(&["port", "name"]).and_then(Node::text);
        let prefix = format!(
            "https.{port}.{}.{}.",
            port_name.unwrap_or_default(),
            self.gateway.name()
        );
        table
            .strip_prefix(&prefix)
            .is_some_and(|namespace| may_be_same_namespace(namespace, self.gateway.namespace()))
    }

    /// The name of its route table, or `None` if it takes no HTTP. `pod_port` translates a port of the
    /// gateway's Service.
    pub(super) fn table(self, pod_port: impl Fn(u64) -> Option<u64>) -> Option<String> {
        let port = self.node.get("port")?;
        let number = port.get("number")?.integer()?;
        let bind = self
            .node
            .text_field("bind")
            .map(|address| format!(".{address}"))
            .unwrap_or_default();

        if self.is_plain_http() {
            return Some(format!("http.{}{bind}", pod_port(number).unwrap_or(number)));
        }
        let ends_tls = self
            .node
            .at(&["tls", "mode"])
            .and_then(Node::text)
            .is_some_and(|mode| !mode.ends_with("PASSTHROUGH"));
        let is_https = port.text_field("protocol")?.eq_ignore_ascii_case("HTTPS");
        let name = self.gateway.name();
        let namespace = envoy_yaml::namespace(self.gateway.placed());

        (is_https && ends_tls).then_some(format!(
            "https.{number}.{}.{name}.{namespace}{bind}",
            port.text_field("name")?
        ))
    }

    pub fn is_plain_http(self) -> bool {
        let protocol = self.node.at(&["port", "protocol"]).and_then(Node::text);
        let protocol = protocol.unwrap_or_default().to_ascii_uppercase();
        ["HTTP", "HTTP2", "GRPC", "GRPC-WEB"].contains(&protocol.as_str())
    }
}
