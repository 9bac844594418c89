//! Which waypoint a Service has, and which traffic and clusters a waypoint gets.

use envoy_yaml::Node;

use super::extension::EnvoyFilter;
use super::networking::VirtualService;
use crate::gateway::{Gateway, GatewayClass, HttpRoute};
use crate::kubernetes::{Index, Resource, ResourceKind, Service, may_be_same_namespace};

/// The label of a waypoint that says which traffic it takes.
pub const WAYPOINT_FOR: &str = "istio.io/waypoint-for";
/// The annotation of an `EnvoyFilter` that gives a waypoint more clusters.
pub const REFERENCED_SERVICES: &str = "envoyfilter.istio.io/referenced-services";
/// The label that sends a share of a Service's requests to a second waypoint.
pub const USE_CANARY: &str = "istio.io/use-waypoint-canary";
const USE_WAYPOINT: &str = "istio.io/use-waypoint";

impl<'m> Service<'m> {
    /// The name and the namespace of its waypoint. The Service's label wins over that of its
    /// namespace.
    pub fn waypoint(self, index: &Index<'m>) -> Option<(&'m str, &'m str)> {
        self.labelled_waypoint(USE_WAYPOINT, index.namespace(*self))
    }

    /// Those of its second waypoint. It inherits that only together with the first.
    pub fn canary_waypoint(self, index: &Index<'m>) -> Option<(&'m str, &'m str)> {
        let inherits = self.label(USE_WAYPOINT).is_none();
        self.labelled_waypoint(USE_CANARY, index.namespace(*self).filter(|_| inherits))
            .filter(|canary| !canary.0.is_empty() && Some(*canary) != self.waypoint(index))
    }

    fn labelled_waypoint(
        self,
        label: &str,
        inherited_from: Option<Resource<'m>>,
    ) -> Option<(&'m str, &'m str)> {
        let mut holders = [*self].into_iter().chain(inherited_from);
        let (holder, name) = holders.find_map(|holder| Some((holder, holder.label(label)?)))?;
        let namespace = holder
            .label(&format!("{label}-namespace"))
            .unwrap_or(self.namespace());

        (name != "none").then_some((name, namespace))
    }

    /// Whether the files show all labels that decide on its waypoint.
    pub fn is_waypoint_known(self, index: &Index<'m>) -> bool {
        index.namespace(*self).is_some() || self.label(USE_WAYPOINT).is_some()
    }
}

/// Whether gateways send the requests for a Service, which the set may lack, to its waypoint.
pub(crate) fn ingress_uses_waypoint<'m>(
    index: &Index<'m>,
    name: &'m str,
    namespace: &'m str,
) -> bool {
    let holders = [
        (Service::KIND, name, namespace),
        ("Namespace", namespace, ""),
    ];
    let label = holders
        .into_iter()
        .find_map(|id| index.find(id)?.label("istio.io/ingress-use-waypoint"));

    label == Some("true")
}

impl<'m> Gateway<'m> {
    pub fn is_waypoint(self) -> bool {
        self.class_name()
            .is_some_and(|class| class.contains("waypoint"))
    }

    /// The value of [`WAYPOINT_FOR`]. The Gateway's label wins over that of its class.
    pub fn waypoint_traffic(self, index: &Index<'m>) -> Option<&'m str> {
        self.label(WAYPOINT_FOR)
            .or_else(|| self.class(index)?.label(WAYPOINT_FOR))
    }

    /// Whether this waypoint may have a cluster for `host`. A waypoint gets only the clusters of
    /// its routes, of extension providers, and of the `referenced-services` annotation.
    pub fn waypoint_may_have_cluster(self, index: &Index<'m>, host: &str) -> bool {
        if index
            .all::<EnvoyFilter>()
            .any(|filter| gives_cluster(filter, self, host))
        {
            return true;
        }

        let kinds = [
            VirtualService::KIND,
            HttpRoute::KIND,
            "ConfigMap",
            "IstioOperator",
        ];
        kinds
            .into_iter()
            .flat_map(|kind| index.with_kind(kind))
            .any(|resource| resource.node().any(&|node| names_host(node, host)))
    }
}

/// Whether the `EnvoyFilter` gives the waypoint a cluster for this host.
fn gives_cluster(filter: EnvoyFilter<'_>, waypoint: Gateway<'_>, host: &str) -> bool {
    let lists_host = filter
        .annotation(REFERENCED_SERVICES)
        .is_some_and(|hosts| hosts.split([',', '/']).any(|listed| listed.trim() == host));

    let shares_namespace = may_be_same_namespace(filter.namespace(), waypoint.namespace());
    let targets_waypoint = filter.targets().any(|(kind, name)| match kind {
        Gateway::KIND => name == waypoint.name() && shares_namespace,
        GatewayClass::KIND => true,
        _ => false,
    });

    lists_host && targets_waypoint
}

/// Whether the node refers to `host`: in full, in the mesh's `extensionProviders`, or by its short
/// name as a route's destination or backend.
fn names_host(node: &Node, host: &str) -> bool {
    if let Some(text) = node.text()
        && (text == host || (text.contains("extensionProviders") && text.contains(host)))
    {
        return true;
    }

    let short_host = host.split('.').next();
    let is_destination = node
        .at(&["destination", "host"])
        .is_some_and(|destination| destination.text() == short_host);
    let is_backend = node
        .list("backendRefs")
        .iter()
        .any(|backend| backend.text_field("name") == short_host);

    is_destination || is_backend
}
