//! The resources with which Istio routes requests, and the names of its clusters.

use std::num::NonZeroU16;
use std::time::Duration;

use envoy_model::envoy::{enabled_settings, find_all};
use envoy_model::rewrite::Rewrite;
use envoy_yaml::{Node, Span};

use crate::gateway::is_path_only;
use crate::kubernetes::{
    ISTIO_GATEWAY, Id, Location, Resource, ResourceKind, Service, is_time_limit,
    may_be_same_namespace, parse_duration, view,
};

view!(VirtualService(Resource) = "VirtualService");
view!(DestinationRule(Resource) = "DestinationRule");
view!(
    /// Istio's own `Gateway`, not that of the Gateway API.
    IstioGateway(Resource) = ISTIO_GATEWAY
);

impl DestinationRule<'_> {
    pub fn has_consistent_hash(self) -> bool {
        self.node()
            .any(&|node| node.get("consistentHash").is_some())
    }

    pub fn consistent_hash_spans(self) -> Vec<Span> {
        find_all([self.node()], |node| {
            Some(node.get("consistentHash")?.span())
        })
    }

    /// Whether the rule may apply to a host. `namespace` completes a short host, and an empty
    /// namespace matches any.
    pub fn may_apply_to(self, host: &str, namespace: &str) -> bool {
        let rule_host = self.spec("host").and_then(Node::text).unwrap_or_default();
        let (name, namespace) = split_host(host, namespace);

        if let Some(suffix) = rule_host.strip_prefix('*') {
            let full_host = format!("{name}.{namespace}.svc.cluster.local");
            return host.ends_with(suffix) || full_host.ends_with(suffix);
        }

        let (rule_name, rule_namespace) = split_host(rule_host, self.namespace());
        name == rule_name && may_be_same_namespace(namespace, rule_namespace)
    }

    pub fn upgrades_to_http2(self) -> bool {
        self.node()
            .any(&|node| node.text_field("h2UpgradePolicy") == Some("UPGRADE"))
    }
}

/// The name and the namespace of a Service's host. A short host is in `namespace`.
fn split_host<'a>(host: &'a str, namespace: &'a str) -> (&'a str, &'a str) {
    let mut labels = host.split('.');
    let name = labels.next().unwrap_or_default();
    let namespace = labels.next().unwrap_or(namespace);
    (name, namespace)
}

/// The Service that a host stands for. A short host is in `namespace`.
pub fn service_of_host<'a>(host: &'a str, namespace: &'a str) -> Id<'a> {
    let (name, namespace) = split_host(host, namespace);
    (Service::KIND, name, namespace)
}

impl<'m> VirtualService<'m> {
    pub(crate) fn is_delegate(self) -> bool {
        self.hosts().is_empty()
    }

    pub fn hosts(self) -> Vec<&'m str> {
        self.spec_texts("hosts")
    }

    pub fn hosts_location(self) -> Location<'m> {
        self.spec_location("hosts")
    }

    /// Lists the entries of `gateways`, each as its namespace, if given, and its name. The name
    /// `mesh` stands for all sidecars and waypoints.
    pub fn gateways(self) -> impl Iterator<Item = (Option<&'m str>, &'m str)> {
        let names = self.spec_texts("gateways").into_iter();
        names.map(|name| match name.split_once('/') {
            Some((namespace, name)) => (Some(namespace), name),
            None => (None, name),
        })
    }

    /// The Gateways among `gateways`.
    pub fn gateway_ids(self) -> impl Iterator<Item = Id<'m>> {
        let gateways = self.gateways().filter(|(_, name)| *name != "mesh");
        gateways.map(move |(namespace, name)| {
            (ISTIO_GATEWAY, name, namespace.unwrap_or(self.namespace()))
        })
    }

    pub fn routes(self) -> impl Iterator<Item = VirtualRoute<'m>> {
        self.spec_list("http").iter().map(VirtualRoute)
    }

    pub fn route_path(self, number: usize) -> String {
        format!("{}spec.http[{number}]", self.path())
    }

    /// The `VirtualService` to which one of its routes hands requests. A delegate can't have one.
    pub fn delegate(self, route: VirtualRoute<'m>) -> Option<Id<'m>> {
        let delegate = route.0.get("delegate").filter(|_| !self.is_delegate())?;
        let namespace = delegate.text_field("namespace").unwrap_or(self.namespace());
        Some((Self::KIND, delegate.text_field("name")?, namespace))
    }
}

/// An entry of `http`.
#[derive(Clone, Copy)]
pub struct VirtualRoute<'m>(&'m Node);

impl<'m> VirtualRoute<'m> {
    pub fn conditions(self) -> impl Iterator<Item = VirtualMatch<'m>> {
        self.0.list("match").iter().map(VirtualMatch)
    }

    /// Whether it sends requests to a service, and doesn't answer or delegate them.
    pub fn forwards(self) -> bool {
        self.0.get("route").is_some()
    }

    pub fn delegates(self) -> bool {
        self.has("delegate")
    }

    pub fn has(self, setting: &str) -> bool {
        self.0.get(setting).is_some_and(|node| !node.is_null())
    }

    /// The route whose `setting` applies: in a delegate, a route without it inherits its parent's.
    pub fn origin_of(self, setting: &str, parent: Option<Self>) -> Self {
        match parent {
            Some(parent) if self.forwards() && !self.has(setting) && parent.has(setting) => parent,
            Some(_) | None => self,
        }
    }

    pub fn timeout(self) -> Option<Duration> {
        parse_duration(self.0.get("timeout")?)
    }

    /// Whether forwarded requests are retried. Without `retries` they are, by Istio's default.
    pub fn retries(self) -> bool {
        match self.0.get("retries") {
            Some(policy) if !policy.is_null() => {
                policy.get("attempts").and_then(Node::integer).unwrap_or(0) > 0
            }
            _ => true,
        }
    }

    /// The conditions, separated by commas; `None` for Istio's default.
    pub fn retry_on(self) -> Option<String> {
        let conditions = self.0.at(&["retries", "retryOn"])?;

        match conditions.text() {
            Some("") => None,
            Some(text) => Some(text.to_owned()),
            // A single status code is a number in YAML.
            None => conditions.integer().map(|status| status.to_string()),
        }
    }

    pub fn retry_on_span(self) -> Span {
        self.0.span_at(&["retries", "retryOn"])
    }

    /// The line of the timeout for each try, if the route retries.
    pub fn per_try_timeout_span(self) -> Option<Span> {
        let timeout = self.0.at(&["retries", "perTryTimeout"])?;
        (self.retries() && is_time_limit(timeout)).then(|| timeout.span())
    }

    /// The settings by which it or one of its destinations changes a request or a response.
    pub fn changes(self) -> Vec<(&'static str, Span)> {
        let places = self.0.list("route").iter().chain([self.0]);
        places
            .flat_map(|node| enabled_settings(node, &["rewrite", "headers"]))
            .collect()
    }

    /// The `set`, `add` and `remove` by which it or one of its destinations changes a request's
    /// headers.
    pub fn header_changes(self) -> impl Iterator<Item = &'m Node> {
        let places = self.0.list("route").iter().chain([self.0]);
        places.filter_map(|node| node.at(&["headers", "request"]))
    }

    pub fn rewrite(self) -> Option<Rewrite<'m>> {
        let rewrite = self.0.get("rewrite")?;
        if let Some(regex) = rewrite.get("uriRegexRewrite") {
            return Some(Rewrite::from_regex(regex, "match", "rewrite"));
        }

        rewrite
            .text_field("uri")
            .filter(|uri| !uri.is_empty())
            .map(Rewrite::Prefix)
    }

    pub fn destinations(self) -> impl Iterator<Item = &'m str> {
        self.0
            .list("route")
            .iter()
            .filter_map(|entry| entry.at(&["destination", "host"])?.text())
    }

    /// The Services of its destinations. `namespace` is the route's, and completes a short host.
    pub fn backends(self, namespace: &'m str) -> impl Iterator<Item = Id<'m>> {
        self.destinations()
            .map(move |host| service_of_host(host, namespace))
    }

    pub const fn node(self) -> &'m Node {
        self.0
    }

    pub fn mirror_spans(self) -> impl Iterator<Item = Span> {
        ["mirror", "mirrors"]
            .into_iter()
            .filter_map(move |name| self.0.get(name))
            .map(Node::span)
    }
}

/// An entry of `match`.
#[derive(Clone, Copy)]
pub struct VirtualMatch<'m>(&'m Node);

impl<'m> VirtualMatch<'m> {
    pub(crate) fn exact_path(self) -> Option<&'m str> {
        self.0.at(&["uri", "exact"])?.text()
    }

    pub fn path_prefix(self) -> Option<&'m str> {
        self.0.at(&["uri", "prefix"])?.text()
    }

    pub(crate) fn path_regex(self) -> Option<&'m str> {
        self.0.at(&["uri", "regex"])?.text()
    }

    pub(crate) fn ignores_case(self) -> bool {
        self.0.flag("ignoreUriCase")
    }

    pub fn method(self) -> Option<&'m str> {
        self.0.at(&["method", "exact"])?.text()
    }

    pub fn is_path_only(self) -> bool {
        is_path_only(self.0)
    }

    /// Whether Istio's `hasConflict` is sure to keep this condition of a delegate apart from one of
    /// its parent, for its path or its method.
    pub(crate) fn conflicts_with(self, parent: Self) -> bool {
        let has_path = |condition: Self| {
            let uri = condition.0.get("uri");
            uri.is_some_and(|uri| !uri.members().is_empty())
        };
        let is_within = match parent.path_prefix() {
            Some(prefix) => {
                let path = self.exact_path().or(self.path_prefix());
                !prefix.is_empty() && path.is_some_and(|path| path.starts_with(prefix))
            }
            None => self.exact_path().is_some() && self.exact_path() == parent.exact_path(),
        };
        let methods = self.method().zip(parent.method());

        (has_path(self) && has_path(parent) && !is_within)
            || methods.is_some_and(|(own, inherited)| own != inherited)
    }

    /// Whether Istio is sure to merge this condition of a delegate with one of its parent. Apart
    /// from the path, what both test must be equal, and no regex.
    pub fn fits(self, parent: Self) -> bool {
        let may_conflict = |name: &str, own: &Node| {
            parent.0.get(name).is_some_and(|inherited| {
                own.to_json() != inherited.to_json() || own.any(&|node| node.get("regex").is_some())
            })
        };
        let mut fields = self.0.members().iter();
        let has_namespace = |condition: Self| condition.0.get("sourceNamespace").is_some();

        !self.conflicts_with(parent)
            && self.ignores_case() == parent.ignores_case()
            && (has_namespace(self) || !has_namespace(parent))
            && fields.all(|(name, own)| name == "uri" || name == "name" || !may_conflict(name, own))
    }
}

/// Extracts the port and the host from a cluster name of the form `outbound|PORT|SUBSET|HOST`.
/// Returns `None` for a host without a dot or one that ends in `.svc`, since Istio uses a Service's
/// full name.
pub fn parse_outbound_cluster(cluster: &str) -> Option<(u64, &str)> {
    let ["outbound", port, _subset, host] = *cluster.split('|').collect::<Vec<_>>() else {
        return None;
    };
    let port = port.parse::<NonZeroU16>().ok()?;

    let (_, last_label) = host.rsplit_once('.')?;
    if last_label.is_empty() || last_label == "svc" {
        return None;
    }

    Some((port.get().into(), host))
}
