//! The circuit breakers of a cluster, and the priority by which a route chooses among them.

use envoy_yaml::Node;

use super::{Cluster, Field, RouteAction};

const DEFAULT_LIMIT: u64 = 1024;

impl RouteAction<'_> {
    pub fn has_high_priority(self) -> bool {
        is_high(self.level().node())
    }
}

impl Cluster<'_> {
    /// The setting that limits how many requests of this route run at once. `None` if the cluster
    /// has no `circuit_breakers` of its own.
    pub fn request_limit(self, route: RouteAction<'_>) -> Option<Field<u64>> {
        let breakers = self.node().get("circuit_breakers")?;
        let threshold = breakers
            .list("thresholds")
            .iter()
            .find(|threshold| is_high(threshold) == route.has_high_priority())
            .unwrap_or(breakers);

        let connections = (!self.speaks_only_http2()).then_some("max_connections");
        connections
            .into_iter()
            .chain(["max_requests"])
            .map(|name| Field::new(threshold, &[name]).read(Node::integer))
            .map(|limit| limit.or(DEFAULT_LIMIT))
            .min_by_key(|limit| limit.value)
    }
}

fn is_high(parent: &Node) -> bool {
    parent.text_field("priority") == Some("HIGH")
}
