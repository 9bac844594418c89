//! A `Service` and its ports.

use idempotency_manifest::Node;

use super::resource::{Location, Resource, view};
use super::workload::Workload;

view!(Service(Resource) = "Service");

impl<'m> Service<'m> {
    pub fn is_headless(self) -> bool {
        self.spec("clusterIP").and_then(Node::text) == Some("None")
    }

    /// For each port, its `appProtocol`, or else the beginning of its name: `http` for `http-api`.
    pub fn port_protocols(self) -> impl Iterator<Item = Option<&'m str>> {
        let ports = self.spec_list("ports").iter();
        ports.map(|port| port.text_of("appProtocol").or_else(|| port.text_of("name")?.split('-').next()))
    }

    pub fn selects(self, workload: &Workload<'m>) -> bool {
        let selector = self.pod_selector();
        self.namespace() == workload.namespace && !selector.is_empty() && selector.is_subset(&workload.labels)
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
