//! An `EnvoyProxy`, which has the settings of a Gateway's pods and the order of their filters.

use std::time::Duration;

use envoy_model::envoy::KeptStats;
use envoy_yaml::Node;
use regex_syntax::escape;

use super::gateways::ParametersRef;
use crate::kubernetes::{Index, Location, Resource, ResourceKind, Scaling, parse_duration, view};

/// The types of filters in Envoy Gateway's own order.
const DEFAULT_ORDER: &str = "custom_response health_check fault cors csrf header_mutation ext_authz api_key_auth basic_auth oauth2 jwt_authn \
    stateful_session buffer lua ext_proc wasm dynamic_modules geoip rbac local_ratelimit ratelimit bandwidth_limit grpc_web \
    grpc_stats credential_injector compressor dynamic_forward_proxy router";

view!(EnvoyProxy(Resource) = "EnvoyProxy");

impl<'m> EnvoyProxy<'m> {
    /// Looks up the `EnvoyProxy` that a `parametersRef` names. `namespace` is that of the referring
    /// resource, and the default.
    pub fn from_reference(
        index: &Index<'m>,
        reference: ParametersRef<'m>,
        namespace: &'m str,
    ) -> Option<Self> {
        if reference.kind().is_some_and(|kind| kind != Self::KIND) {
            return None;
        }

        index.get(
            reference.name()?,
            reference.namespace().unwrap_or(namespace),
        )
    }

    pub fn merges_gateways(self) -> bool {
        self.spec("mergeGateways").is_some_and(Node::is_true)
    }

    /// Whether a Gateway with this one also gets the settings of its class.
    pub(crate) fn inherits_from_class(self) -> bool {
        self.spec("mergeType")
            .is_some_and(|merge_type| merge_type.text() != Some("Replace"))
    }

    /// Whether it names this variable, or has a source of variables that the files don't show.
    pub fn may_set_variable(self, name: &str) -> bool {
        self.node()
            .any(&|node| node.text_field("name") == Some(name) || node.get("envFrom").is_some())
    }

    /// The statistics that `telemetry.metrics.matches` keeps, if it is set.
    pub fn kept_stats(self) -> Option<(KeptStats, Location<'m>)> {
        let matches = self.spec("telemetry")?.at(&["metrics", "matches"])?;
        let to_regex = |entry: &Node| {
            let value = entry.text_field("value")?;
            match entry.text_field("type").unwrap_or("Exact") {
                "Exact" => Some(escape(value)),
                "Prefix" => Some(format!("{}.*", escape(value))),
                "Suffix" => Some(format!(".*{}", escape(value))),
                "RegularExpression" => Some(value.to_owned()),
                _ => None,
            }
        };

        let patterns: Vec<_> = matches.items().iter().map(to_regex).collect();
        (!patterns.is_empty()).then(|| (KeptStats::Only(patterns), (self.path(), matches.span())))
    }

    pub fn provider_location(self) -> Location<'m> {
        self.spec_location("provider")
    }

    pub fn autoscaler(self) -> Option<Scaling<'m>> {
        self.scaling("envoyHpa")
    }

    pub fn daemon_set(self) -> Option<Scaling<'m>> {
        self.scaling("envoyDaemonSet")
    }

    pub fn deployment(self) -> Option<Scaling<'m>> {
        self.scaling("envoyDeployment")
    }

    /// Reads `shutdown.drainTimeout`: `None` if it is absent, and `Some(None)` if it is not a
    /// duration.
    #[allow(clippy::option_option)]
    pub(super) fn drain_timeout(self) -> Option<Option<Duration>> {
        self.spec("shutdown")?
            .get("drainTimeout")
            .map(parse_duration)
    }

    pub(super) fn filter_order(self) -> Option<FilterOrder<'m>> {
        let order = self.spec("filterOrder")?;
        Some(FilterOrder {
            entries: order.items(),
            location: Some((self.path(), order.span())),
        })
    }

    fn scaling(self, field: &str) -> Option<Scaling<'m>> {
        let node = self.spec("provider")?.at(&["kubernetes", field])?;
        Some(Scaling::new(*self, node))
    }
}

/// `filterOrder`. The default is Envoy Gateway's own order.
#[derive(Clone, Copy, Default)]
pub struct FilterOrder<'m> {
    entries: &'m [Node],
    pub location: Option<Location<'m>>,
}

impl FilterOrder<'_> {
    /// Returns the filter types for which `is_present` holds, in the order in which they run.
    /// Starting from the default order, each entry of `filterOrder` moves one type before or after
    /// another, if both are present.
    pub fn sort(self, is_present: &dyn Fn(&str) -> bool) -> Vec<&'static str> {
        let mut chain: Vec<&str> = DEFAULT_ORDER
            .split(' ')
            .filter(|kind| is_present(kind))
            .collect();

        for entry in self.entries {
            let Some(from) = position_of(&chain, entry, "name") else {
                continue;
            };
            let before = position_of(&chain, entry, "before");
            let after = position_of(&chain, entry, "after");
            let Some(to) = before.or(after.map(|position| position + 1)) else {
                continue;
            };

            let moved = chain.remove(from);
            chain.insert(if from < to { to - 1 } else { to }, moved);
        }

        chain
    }

    /// Whether the Lua filters are behind the Wasm filters, whichever others the listener has.
    pub fn puts_lua_behind(self) -> bool {
        let is_lua_or_wasm = |kind: &str| ["lua", "wasm"].contains(&kind);
        let shortest_chain = self.sort(&|kind| is_lua_or_wasm(kind) || kind == "router");
        let longest_chain = self.sort(&|_| true);

        [shortest_chain, longest_chain]
            .into_iter()
            .all(|chain| chain.into_iter().find(|kind| is_lua_or_wasm(kind)) == Some("wasm"))
    }
}

/// The position in `chain` of the filter that a field of a `filterOrder` entry names.
fn position_of(chain: &[&str], entry: &Node, field: &str) -> Option<usize> {
    let named = entry
        .text_field(field)?
        .strip_prefix("envoy.filters.http.")?;
    chain.iter().position(|kind| *kind == named)
}
