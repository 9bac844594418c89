//! The parts of Envoy's configuration that Istio's `EnvoyFilter` has in its patches.

use envoy_yaml::Node;

use envoy_model::envoy::{BUFFER, WINDOW, stream_window};

/// An entry of `configPatches`, without the resource that has it.
#[derive(Clone, Copy)]
pub struct PatchContent<'m>(&'m Node);

impl<'m> PatchContent<'m> {
    pub fn new(node: &'m Node) -> Self {
        Self(node)
    }

    /// The fragment of Envoy's configuration.
    pub fn value(self) -> Option<&'m Node> {
        self.0.at(&["patch", "value"])
    }

    pub fn has_same_match(self, other: Self) -> bool {
        self.selector().map(Node::to_json) == other.selector().map(Node::to_json)
    }

    /// Whether it applies only to virtual hosts or routes of a certain name.
    pub fn selects_routes_by_name(self) -> bool {
        let Some(host) = self.0.at(&["match", "route_configuration", "vhost"]) else {
            return false;
        };

        let names = [
            host.get("name"),
            host.get("domain_name"),
            host.at(&["route", "name"]),
        ];
        names
            .into_iter()
            .flatten()
            .filter_map(Node::text)
            .any(|name| !name.is_empty())
    }

    /// The limits that it sets for the buffer of a listener and the window of a stream, each with
    /// its name.
    pub fn buffer_limits(self) -> impl Iterator<Item = (&'static str, &'m Node)> {
        let buffer = self.value().and_then(|listener| listener.get(BUFFER));
        let window = self
            .value()
            .and_then(|filter| stream_window(filter.get("typed_config")?).value);

        [(BUFFER, buffer), (WINDOW, window)]
            .into_iter()
            .filter_map(|(name, limit)| Some((name, limit?)))
    }

    /// The patch's `match`.
    fn selector(self) -> Option<&'m Node> {
        self.0.get("match")
    }
}
