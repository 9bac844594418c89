//! The patches of an `EnvoyFilter`.

use envoy_model::envoy::{GuardGap, RouteLevel, patched_cluster_gap};
use envoy_yaml::{Node, Span};

use super::patch_content::PatchContent;
use crate::kubernetes::{Location, Resource};

const CONTEXT: &[&str] = &["match", "context"];
const OPERATION: &[&str] = &["patch", "operation"];
/// What limits a patch to some of a workload's chains.
const LIMITS: [&[&str]; 5] = [
    CONTEXT,
    &["match", "listener", "portNumber"],
    &["match", "listener", "name"],
    &["match", "listener", "filterChain", "name"],
    &["match", "listener", "filterChain", "sni"],
];

/// The listeners that a patch is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Context {
    Gateway,
    SidecarInbound,
    SidecarOutbound,
    Waypoint,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Operation<'m> {
    Add,
    InsertFirst,
    InsertBefore,
    InsertAfter,
    Other(&'m str),
}

/// An entry of `configPatches`.
#[derive(Clone, Copy)]
pub struct ConfigPatch<'m> {
    resource: Resource<'m>,
    index: usize,
    node: &'m Node,
}

impl<'m> ConfigPatch<'m> {
    pub(super) fn new(resource: Resource<'m>, index: usize, node: &'m Node) -> Self {
        Self {
            resource,
            index,
            node,
        }
    }

    pub fn node(self) -> &'m Node {
        self.node
    }

    pub fn path(self) -> String {
        format!("{}spec.configPatches[{}]", self.resource.path(), self.index)
    }

    pub fn applies_to_http_filter(self) -> bool {
        self.node.text_field("applyTo") == Some("HTTP_FILTER")
    }

    /// Whether the patch merges other headers, another path or another cluster into routes.
    pub fn changes_what_a_route_sends(self) -> bool {
        let applies_to_routes = matches!(
            self.node.text_field("applyTo"),
            Some("HTTP_ROUTE" | "VIRTUAL_HOST" | "ROUTE_CONFIGURATION")
        );
        if !applies_to_routes || self.operation() != Some(Operation::Other("MERGE")) {
            return false;
        }

        let Some(value) = self.value() else {
            return false;
        };
        has_changing_field(value) || value.get("route").is_some_and(has_changing_field)
    }

    /// Whether the patch does nothing but give inbound routes a policy of safe retries.
    pub fn only_sets_safe_inbound_retries(self) -> bool {
        let is_merged_inbound = self.node.text_field("applyTo") == Some("HTTP_ROUTE")
            && self.operation() == Some(Operation::Other("MERGE"))
            && self.context() == Some(Context::SidecarInbound);
        let policy = self
            .value()
            .filter(|route| route.members().len() == 1)
            .and_then(|route| route.get("route"))
            .filter(|action| action.members().len() == 1)
            .and_then(|action| RouteLevel::from(action).retry_policy());

        is_merged_inbound
            && policy.is_some_and(|policy| {
                policy.conditions().next().is_some()
                    && policy.unsafe_conditions().is_empty()
                    && !policy.limits_tries()
            })
    }

    /// Why the retry guard may not cover the clusters that the patch changes, if there is a reason.
    pub fn guard_gap(self) -> Option<GuardGap> {
        let changes_clusters = self.node.text_field("applyTo") == Some("CLUSTER")
            && self.operation() == Some(Operation::Other("MERGE"));

        self.value()
            .filter(|_| changes_clusters)
            .and_then(patched_cluster_gap)
    }

    /// The host of the service to whose clusters the patch is limited.
    pub fn cluster_service(self) -> Option<&'m str> {
        self.node.at(&["match", "cluster", "service"])?.text()
    }

    pub fn filter_class(self) -> Option<&'m str> {
        self.node.at(&["patch", "filterClass"])?.text()
    }

    /// The listeners that the patch is limited to; `None` if it applies to any.
    pub fn context(self) -> Option<Context> {
        match self.node.at(CONTEXT)?.text()? {
            "GATEWAY" => Some(Context::Gateway),
            "SIDECAR_INBOUND" => Some(Context::SidecarInbound),
            "SIDECAR_OUTBOUND" => Some(Context::SidecarOutbound),
            "WAYPOINT" => Some(Context::Waypoint),
            _ => None,
        }
    }

    pub fn context_location(self) -> Location<'m> {
        (self.resource.path(), self.node.span_at(CONTEXT))
    }

    pub fn operation(self) -> Option<Operation<'m>> {
        Some(match self.node.at(OPERATION)?.text()? {
            "ADD" => Operation::Add,
            "INSERT_FIRST" => Operation::InsertFirst,
            "INSERT_BEFORE" => Operation::InsertBefore,
            "INSERT_AFTER" => Operation::InsertAfter,
            name => Operation::Other(name),
        })
    }

    pub fn operation_location(self) -> Location<'m> {
        (self.resource.path(), self.node.span_at(OPERATION))
    }

    /// The name of the HTTP filter beside which it inserts.
    pub fn anchor(self) -> Option<&'m str> {
        self.node
            .at(&[
                "match",
                "listener",
                "filterChain",
                "filter",
                "subFilter",
                "name",
            ])?
            .text()
    }

    /// The piece of Envoy's configuration that it inserts or merges.
    pub fn value(self) -> Option<&'m Node> {
        self.content().value()
    }

    pub fn content(self) -> PatchContent<'m> {
        PatchContent::new(self.node)
    }

    pub fn filter_name(self) -> Option<&'m str> {
        self.value()?.text_field("name")
    }

    /// The name of the filter that it inserts, if Envoy discovers that filter's configuration.
    pub fn discovered_filter(self) -> Option<&'m str> {
        self.value()?
            .get("config_discovery")
            .and(self.filter_name())
    }

    /// Finds the first field of `match` that makes this patch miss filter chains that `other`
    /// reaches. Returns its name and its line.
    pub fn narrower_match_field(self, other: Self) -> Option<(&'static str, Span)> {
        for path in LIMITS {
            let Some(limit) = self.node.at(path) else {
                continue;
            };

            let is_shared = other.node.at(path).map(Node::to_json) == Some(limit.to_json());
            if limit.text() != Some("ANY") && !is_shared {
                return Some((*path.last()?, limit.span()));
            }
        }

        None
    }

    /// Whether this patch reaches all the filter chains that `other` reaches.
    pub fn covers(self, other: Self) -> bool {
        self.narrower_match_field(other).is_none()
    }
}

/// Whether a field of the node changes headers, the path or the cluster. Its name may be in snake
/// case or camel case.
fn has_changing_field(node: &Node) -> bool {
    node.members().iter().any(|(name, _)| {
        let name = name.replace('_', "").to_ascii_lowercase();
        ["headerstoadd", "headerstoremove", "rewrite", "cluster"]
            .iter()
            .any(|part| name.contains(part))
    })
}
