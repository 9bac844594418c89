//! Reads which traffic a resource of Istio selects, and finds those that Istio never inserts.

use std::collections::BTreeSet;

use super::Report;
use crate::manifest::{Filter, Host, Manifest, Node, Placed};

/// Resources in this namespace apply to all others.
pub const ROOT_NAMESPACE: &str = "istio-system";

/// The workloads and listeners of a `WasmPlugin`, `TrafficExtension` or `EnvoyFilter`.
pub struct Selection<'m> {
    namespace: &'m str,
    labels: BTreeSet<(&'m str, &'m str)>,
    /// The kind and the name of each target.
    targets: BTreeSet<(&'m str, &'m str)>,
    /// The mode and the port of each kind of listener; `None` stands for all.
    listeners: Vec<(Option<&'m str>, Option<u64>)>,
}

impl<'m> Selection<'m> {
    pub fn of(resource: &'m Placed) -> Self {
        let node = &resource.node;
        let labels = node.at(&["spec", "selector", "matchLabels"]);
        let labels = labels.or_else(|| node.at(&["spec", "workloadSelector", "labels"]));
        let mut listeners = Vec::new();
        for entry in node.list_at(&["spec", "match"]) {
            let mode = entry.text_of("mode").filter(|mode| matches!(*mode, "CLIENT" | "SERVER"));
            match entry.list("ports") {
                [] => listeners.push((mode, None)),
                ports => listeners
                    .extend(ports.iter().map(|port| (mode, port.get("number").and_then(Node::integer)))),
            }
        }
        if listeners.is_empty() {
            listeners.push((None, None));
        }
        Self {
            namespace: resource.identity().1,
            labels: pairs(labels),
            targets: resource.targets().collect(),
            listeners,
        }
    }

    /// The setting by which this selection lacks traffic that `other` has.
    pub fn lacks(&self, other: &Self) -> Option<&'static str> {
        let has = |(mode, port): &(Option<&str>, Option<u64>)| {
            let takes = |own_mode: Option<&str>, own_port: Option<u64>| {
                (own_mode.is_none() || own_mode == *mode) && (own_port.is_none() || own_port == *port)
            };
            self.listeners.iter().any(|(own_mode, own_port)| takes(*own_mode, *own_port))
        };
        if !self.reaches_namespace(other) {
            Some("namespace")
        } else if self.targets.is_empty() != other.targets.is_empty()
            || !self.targets.is_superset(&other.targets)
        {
            Some("targetRefs")
        } else if !self.labels.is_subset(&other.labels) {
            Some("selector")
        } else if !other.listeners.iter().all(has) {
            Some("match")
        } else {
            None
        }
    }

    /// Whether one of the two has all traffic of the other.
    pub fn is_nested(&self, other: &Self) -> bool {
        self.lacks(other).is_none() || other.lacks(self).is_none()
    }

    /// Whether the file proves that the two share no traffic. Different labels may be those of one pod.
    pub fn is_apart(&self, other: &Self) -> bool {
        let contradicts =
            |(name, value): &(&str, &str)| other.labels.iter().any(|it| it.0 == *name && it.1 != *value);
        let kinds: BTreeSet<&str> = self.targets.union(&other.targets).map(|(kind, _)| *kind).collect();
        let has_other_targets = !self.targets.is_empty()
            && !other.targets.is_empty()
            && kinds.len() == 1
            && self.targets.is_disjoint(&other.targets);
        let shares = |(mode, port): &(Option<&str>, Option<u64>)| {
            other.listeners.iter().any(|it| {
                mode.zip(it.0).is_none_or(|(a, b)| a == b) && port.zip(it.1).is_none_or(|(a, b)| a == b)
            })
        };
        !(self.reaches_namespace(other) || other.reaches_namespace(self))
            || self.labels.iter().any(contradicts)
            || has_other_targets
            || !self.listeners.iter().any(shares)
    }

    fn reaches_namespace(&self, other: &Self) -> bool {
        let is_everywhere = self.namespace == ROOT_NAMESPACE && self.targets.is_empty();
        let is_left_open = self.namespace.is_empty() || other.namespace.is_empty();
        self.namespace == other.namespace || is_everywhere || is_left_open
    }

    fn has_only(&self, mode: &str) -> bool {
        self.listeners.iter().all(|(own, _)| *own == Some(mode))
    }

    fn proxy(&self, manifest: &Manifest) -> Proxy {
        let of_label = |&(name, value): &(&str, &str)| match name {
            "istio" => value.contains("gateway") || value.contains("ingress"),
            "app" | "app.kubernetes.io/name" => {
                value.starts_with("istio-") && (value.contains("gateway") || value.contains("ingress"))
            }
            // A waypoint has these too, and ignores selectors.
            _ => matches!(name, "gateway.networking.k8s.io/gateway-name" | "istio.io/gateway-name"),
        };
        let is_its_gateway = |gateway: &Placed| {
            let selector = pairs(gateway.node.at(&["spec", "selector"]));
            !selector.is_empty() && selector.is_subset(&self.labels)
        };
        if self.labels.iter().any(of_label) || manifest.of_kind("Gateway").any(is_its_gateway) {
            return Proxy::Gateway;
        }
        let of_target = |&(kind, name): &(&str, &str)| {
            if kind != "Gateway" {
                return Proxy::Waypoint;
            }
            let gateway = manifest.of_kind("Gateway").find(|gateway| gateway.identity().0 == name);
            match gateway.and_then(|gateway| gateway.node.at(&["spec", "gatewayClassName"])?.text()) {
                Some(class) if class.contains("waypoint") => Proxy::Waypoint,
                Some(_) => Proxy::Gateway,
                None => Proxy::GatewayOrWaypoint,
            }
        };
        self.targets.iter().map(of_target).min().unwrap_or(Proxy::Sidecar)
    }
}

/// The kind of proxy that a resource is for, as far as the file shows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Proxy {
    Gateway,
    GatewayOrWaypoint,
    Waypoint,
    Sidecar,
}

pub fn check(manifest: &Manifest, report: &mut Report) {
    for instance in manifest.filters.iter().chain(&manifest.readers).filter(|it| it.host == Host::Istio) {
        if let Some(resource) = manifest.resource_of(instance) {
            check_mode(manifest, instance, resource, report);
        }
    }
    for resource in manifest.of_kind("EnvoyFilter").filter(|resource| has_module(manifest, resource)) {
        let patches = resource.node.list_at(&["spec", "configPatches"]).iter();
        let contexts = patches.filter_map(|patch| patch.at(&["match", "context"]));
        for context in contexts.filter(|context| context.text() == Some("WAYPOINT")) {
            report.error(
                "patch-target",
                (&resource.path, context.line),
                "the patch changes nothing: Istio accepts context: WAYPOINT, and applies no such patch",
                "load the module with WasmPlugins or TrafficExtensions, whose targetRefs name the waypoint",
            );
        }
    }
}

/// Whether an `EnvoyFilter` configures a filter or a reader, or inserts one that Envoy discovers.
fn has_module(manifest: &Manifest, resource: &Placed) -> bool {
    let patches = resource.node.list_at(&["spec", "configPatches"]);
    manifest.filters.iter().chain(&manifest.readers).any(|instance| {
        let discovers = |entry: &Node| {
            entry.get("config_discovery").is_some() && entry.text_of("name") == Some(&instance.name)
        };
        manifest.resource_of(instance).is_some_and(|own| own.path == resource.path)
            || patches.iter().filter_map(|patch| patch.at(&["patch", "value"])).any(discovers)
    })
}

/// Whether the filter is only in the sidecar of the service, behind the retries of its clients' proxies.
pub fn is_in_servers_sidecar(manifest: &Manifest, filter: &Filter) -> bool {
    let Some(resource) = manifest.resource_of(filter) else { return false };
    let selection = Selection::of(resource);
    let is_inbound =
        |patch: &Node| patch.at(&["match", "context"]).and_then(Node::text) == Some("SIDECAR_INBOUND");
    let patches = resource.node.list_at(&["spec", "configPatches"]).iter();
    let mut insertions = patches.filter(|patch| patch.text_of("applyTo") == Some("HTTP_FILTER")).peekable();
    let is_server =
        selection.has_only("SERVER") || (insertions.peek().is_some() && insertions.all(is_inbound));
    is_server && selection.proxy(manifest) == Proxy::Sidecar
}

/// Istio counts the listeners of a gateway as CLIENT, and those of a waypoint as SERVER.
fn check_mode(manifest: &Manifest, instance: &Filter, resource: &Placed, report: &mut Report) {
    const CODE: &str = "not-inserted";
    const ADVICE: &str = "remove match: only a sidecar needs mode: SERVER";
    if instance.settings.text_of("type") == Some("NETWORK") {
        let at = (instance.path.as_str(), instance.settings.line_at(&["type"]));
        report.error(
            CODE,
            at,
            "with type: NETWORK, the module is in no chain of HTTP filters",
            "set type: HTTP",
        );
    }
    let selection = Selection::of(resource);
    let first = resource.node.list_at(&["spec", "match"]).first();
    let at = (instance.path.as_str(), first.map_or(0, |entry| entry.line_at(&["mode"])));
    match selection.proxy(manifest) {
        Proxy::Gateway if selection.has_only("SERVER") => report.error(
            CODE,
            at,
            "Istio counts a gateway as CLIENT, so with mode: SERVER it never inserts the module, and requests run unprotected",
            ADVICE,
        ),
        Proxy::Waypoint if selection.has_only("CLIENT") => report.error(
            CODE,
            at,
            "Istio counts a waypoint as SERVER, so with mode: CLIENT it never inserts the module, and requests run unprotected",
            ADVICE,
        ),
        Proxy::GatewayOrWaypoint if selection.has_only("SERVER") => report.warn(
            CODE,
            at,
            "with mode: SERVER, Istio inserts the module only if the Gateway is a waypoint, and the Gateway is not in this file",
            ADVICE,
        ),
        Proxy::Gateway | Proxy::GatewayOrWaypoint | Proxy::Waypoint | Proxy::Sidecar => {}
    }
}

fn pairs(labels: Option<&Node>) -> BTreeSet<(&str, &str)> {
    let labels = labels.map_or(&[][..], Node::members).iter();
    labels.map(|(name, value)| (name.as_str(), value.text().unwrap_or_default())).collect()
}
