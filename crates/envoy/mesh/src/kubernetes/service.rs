//! A `Service` and its ports.

use envoy_yaml::{Node, Span};

use super::resource::{Location, Resource, view};
use super::workload::Workload;

view!(Service(Resource) = "Service");

impl<'m> Service<'m> {
    pub fn is_headless(self) -> bool {
        self.spec("clusterIP").and_then(Node::text) == Some("None")
    }

    /// For each port, its `appProtocol`, or else the beginning of its name: `http` for `http-api`.
    pub fn port_protocols(self) -> impl Iterator<Item = Option<&'m str>> {
        self.ports()
            .map(|port| port.app_protocol().or_else(|| port.protocol_in_name()))
    }

    pub fn ports(self) -> impl Iterator<Item = ServicePort<'m>> {
        self.spec_list("ports").iter().map(ServicePort)
    }

    pub fn selects(self, workload: &Workload<'m>) -> bool {
        let selector = self.pod_selector();
        self.namespace() == workload.namespace
            && !selector.is_empty()
            && selector.is_subset(&workload.labels)
    }

    /// The port of the pods to which it leads this one of its own.
    pub(crate) fn pod_port(self, port: u64, workload: &Workload<'m>) -> Option<u64> {
        let target = self
            .ports()
            .find(|own| own.number() == Some(port))?
            .0
            .get("targetPort")?;
        let containers = workload.pod.list_at(&["spec", "containers"]).iter();
        let mut ports = containers.flat_map(|container| container.list("ports"));

        target.integer().or_else(|| {
            let named = ports.find(|port| port.text_field("name") == target.text())?;
            named.get("containerPort")?.integer()
        })
    }

    pub fn cluster_ip_location(self) -> Location<'m> {
        self.spec_location("clusterIP")
    }

    pub fn ports_location(self) -> Location<'m> {
        self.spec_location("ports")
    }

    pub fn selector_location(self) -> Location<'m> {
        self.spec_location("selector")
    }
}

/// An entry of `ports`.
#[derive(Clone, Copy)]
pub struct ServicePort<'m>(&'m Node);

impl<'m> ServicePort<'m> {
    /// The protocols that Istio knows.
    pub(crate) const PROTOCOLS: &'static str =
        "http http2 https grpc grpc-web kubernetes.io/h2c tcp tls udp mongo mysql redis";

    pub fn number(self) -> Option<u64> {
        self.0.get("port")?.integer()
    }

    pub fn app_protocol(self) -> Option<&'m str> {
        self.0.text_field("appProtocol")
    }

    pub fn app_protocol_span(self) -> Span {
        self.0.span_at(&["appProtocol"])
    }

    /// Whether the port declares a protocol that Istio knows, or is not for TCP. Otherwise Istio
    /// detects the protocol of each client.
    pub fn declares_protocol(self) -> bool {
        let declared = self
            .app_protocol()
            .or_else(|| self.protocol_in_name())
            .unwrap_or_default();
        let is_known = Self::PROTOCOLS
            .split(' ')
            .any(|known| known.eq_ignore_ascii_case(declared));
        let transport = self.0.text_field("protocol").unwrap_or("TCP");

        is_known || transport != "TCP"
    }

    pub fn protocol_in_name(self) -> Option<&'m str> {
        self.0.text_field("name")?.split('-').next()
    }
}
