//! The resources with which Istio adds something to the proxies that they select.

use std::cmp::Reverse;

use envoy_yaml::{Filter, Host, Node, Span};

use super::patch::ConfigPatch;
use super::selection::Selection;
use crate::kubernetes::{Location, Resource, view};

/// Istio's phases in their order. A plugin without one comes last.
const PHASES: [&str; 3] = ["AUTHN", "AUTHZ", "STATS"];

view!(
    /// A resource of any of these kinds.
    Extension(Resource)
);
view!(WasmPlugin(Extension) = "WasmPlugin");
view!(TrafficExtension(Extension) = "TrafficExtension");
view!(EnvoyFilter(Extension) = "EnvoyFilter");
view!(RequestAuthentication(Extension) = "RequestAuthentication");

impl<'m> Extension<'m> {
    /// Views the resource that loads `instance` as an Istio extension; `None` if it is not Istio's.
    pub fn from_loader(instance: &Filter, resource: Resource<'m>) -> Option<Self> {
        (instance.host == Host::Istio || resource.is::<EnvoyFilter>()).then_some(Self(resource))
    }

    pub fn selection(self) -> Selection<'m> {
        Selection::new(self.placed())
    }

    /// Returns the key by which Istio orders plugins: by phase, and then by falling priority. A
    /// plugin without a priority comes last in its phase.
    pub fn position(self) -> (usize, Reverse<Option<i64>>) {
        let phase = self.spec("phase").and_then(Node::text);
        let phase = PHASES
            .iter()
            .position(|known| Some(*known) == phase)
            .unwrap_or(PHASES.len());
        (phase, Reverse(self.placed().priority()))
    }

    /// The priority of an `EnvoyFilter`, 0 by default. Istio applies the lowest first.
    pub fn patch_priority(self) -> i64 {
        self.placed().priority().unwrap_or(0)
    }

    /// The patches of an `EnvoyFilter`.
    pub fn patches(self) -> impl Iterator<Item = ConfigPatch<'m>> {
        let nodes = self.spec_list("configPatches").iter().enumerate();
        nodes.map(move |(index, node)| ConfigPatch::new(self.0, index, node))
    }

    /// Whether it is only for one revision of Istio.
    pub fn has_revision(self) -> bool {
        self.node()
            .at(&["metadata", "labels", "istio.io/rev"])
            .is_some()
    }

    /// Whether it has a `match`, and each entry there names ports.
    pub fn matches_only_ports(self) -> bool {
        let entries = self.spec_list("match");
        !entries.is_empty() && entries.iter().all(|entry| !entry.list("ports").is_empty())
    }

    /// Whether `filter_name` is the name that Istio gives this plugin in a filter chain. A
    /// `WasmPlugin` has two, because its name changed with Istio 1.30.
    pub fn has_filter_name(self, filter_name: &str) -> bool {
        let as_extension = filter_name.strip_prefix("extensions.istio.io/trafficextension/");
        let qualified_name = if self.is::<WasmPlugin>() {
            let translated =
                as_extension.and_then(|rest| rest.strip_suffix("~istio-translated-wasmplugin"));
            translated.or_else(|| filter_name.strip_prefix("extensions.istio.io/wasmplugin/"))
        } else {
            as_extension
        };

        let Some((namespace, name)) = qualified_name.and_then(|name| name.split_once('.')) else {
            return false;
        };
        name == self.name() && (self.namespace().is_empty() || namespace == self.namespace())
    }

    pub fn mode_span(self) -> Span {
        self.match_span("mode")
    }

    pub fn ports_span(self) -> Span {
        self.match_span("ports")
    }

    pub fn phase_location(self) -> Location<'m> {
        self.spec_location("phase")
    }

    pub fn priority_location(self) -> Location<'m> {
        self.spec_location("priority")
    }

    pub fn selector_location(self) -> Location<'m> {
        self.spec_location(if self.is::<EnvoyFilter>() {
            "workloadSelector"
        } else {
            "selector"
        })
    }

    /// The location of `namespace`, which is in the metadata, or else of a field of `spec`.
    pub fn setting_location(self, setting: &str) -> Location<'m> {
        if setting == "namespace" {
            self.namespace_location()
        } else {
            self.spec_location(setting)
        }
    }

    fn match_span(self, field: &str) -> Span {
        self.spec_list("match")
            .first()
            .map_or(Span::NONE, |entry| entry.span_at(&[field]))
    }
}

/// The line by which a plugin asks to be a network filter.
pub fn network_type_span(plugin: &Filter) -> Option<Span> {
    plugin
        .settings
        .get("type")
        .filter(|kind| kind.text() == Some("NETWORK"))
        .map(Node::span)
}
