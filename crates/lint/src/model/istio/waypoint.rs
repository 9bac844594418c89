//! Which waypoint a Service has, and which traffic and clusters a waypoint gets.

use idempotency_manifest::Node;

use super::extension::EnvoyFilter;
use super::networking::VirtualService;
use crate::model::gateway::{Gateway, GatewayClass, HttpRoute};
use crate::model::kubernetes::{Index, Kind, Service, is_same_namespace};

/// The label of a waypoint that says which traffic it takes.
pub const WAYPOINT_FOR: &str = "istio.io/waypoint-for";
/// The annotation of an `EnvoyFilter` that gives a waypoint more clusters.
pub const REFERENCED_SERVICES: &str = "envoyfilter.istio.io/referenced-services";
const USE_WAYPOINT: &str = "istio.io/use-waypoint";

impl<'m> Service<'m> {
    /// The name and the namespace of its waypoint. The Service's label wins over that of its namespace.
    pub fn waypoint(self, index: &Index<'m>) -> Option<(&'m str, &'m str)> {
        let mut holders = [*self].into_iter().chain(index.namespace(*self));
        let (holder, name) = holders.find_map(|it| Some((it, it.label(USE_WAYPOINT)?)))?;
        let namespace = holder
            .label("istio.io/use-waypoint-namespace")
            .unwrap_or(self.namespace());
        (name != "none").then_some((name, namespace))
    }

    /// Whether the files show all labels that decide on its waypoint.
    pub fn is_waypoint_known(self, index: &Index<'m>) -> bool {
        index.namespace(*self).is_some() || self.label(USE_WAYPOINT).is_some()
    }
}

/// Whether gateways send the requests for a Service, which the set may lack, to its waypoint.
pub fn ingress_uses_waypoint<'m>(index: &Index<'m>, name: &'m str, namespace: &'m str) -> bool {
    let mut holders = [
        (Service::KIND, name, namespace),
        ("Namespace", namespace, ""),
    ]
    .into_iter();
    holders.find_map(|id| index.find(id)?.label("istio.io/ingress-use-waypoint")) == Some("true")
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

    /// A waypoint has only the clusters of its routes, of extension providers, and of [`REFERENCED_SERVICES`].
    pub fn waypoint_may_have_cluster(self, index: &Index<'m>, host: &str) -> bool {
        let kinds = [
            VirtualService::KIND,
            HttpRoute::KIND,
            "ConfigMap",
            "IstioOperator",
        ];
        let mut others = kinds.into_iter().flat_map(|kind| index.with_kind(kind));
        index
            .all::<EnvoyFilter>()
            .any(|it| references(it, self, host))
            || others.any(|it| it.node().any(&|node| names_host(node, host)))
    }
}

fn references(filter: EnvoyFilter<'_>, waypoint: Gateway<'_>, host: &str) -> bool {
    let is_near = is_same_namespace(filter.namespace(), waypoint.namespace());
    filter
        .annotation(REFERENCED_SERVICES)
        .is_some_and(|hosts| hosts.split([',', '/']).any(|it| it.trim() == host))
        && filter.targets().any(|it| {
            (it == (Gateway::KIND, waypoint.name()) && is_near) || it.0 == GatewayClass::KIND
        })
}

fn names_host(node: &Node, host: &str) -> bool {
    let short = host.split('.').next();
    node.text().is_some_and(|text| {
        text == host || (text.contains("extensionProviders") && text.contains(host))
    }) || node
        .at(&["destination", "host"])
        .is_some_and(|it| it.text() == short)
        || node
            .list("backendRefs")
            .iter()
            .any(|it| it.text_field("name") == short)
}
