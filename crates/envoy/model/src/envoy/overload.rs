//! The overload manager of a bootstrap.

use envoy_yaml::{Manifest, Node, NodeAtPath, Span};

use super::{Field, typed_config};

/// The actions that turn requests or connections away, as each load-shed point does.
const REFUSING_ACTIONS: [&str; 3] = [
    "envoy.overload_actions.stop_accepting_requests",
    "envoy.overload_actions.stop_accepting_connections",
    "envoy.overload_actions.reject_incoming_connections",
];
const SHED_POINTS: &str = "loadshed_points";
const ROUTER_SHED_POINT: &str = "envoy.load_shed_points.http_downstream_filter_check";

#[derive(Debug, Clone, Copy)]
pub struct OverloadManager<'m>(&'m NodeAtPath);

impl<'m> OverloadManager<'m> {
    pub fn all(manifest: &'m Manifest) -> impl Iterator<Item = Self> {
        manifest.overload_managers.iter().map(Self)
    }

    pub fn path(self) -> &'m str {
        &self.0.path
    }

    pub fn sheds_load(self) -> bool {
        self.refusals().next().is_some()
    }

    /// The line of the load-shed point at which the router refuses requests.
    pub fn router_shed_span(self) -> Option<Span> {
        self.refusals()
            .find(|point| point.text_field("name") == Some(ROUTER_SHED_POINT))
            .map(Node::span)
    }

    /// Whether it shortens `stream_idle_timeout`, which it does in listeners that bypass it too.
    pub fn shortens_idle_streams(self) -> bool {
        let actions = self.0.node.list("actions").iter();

        actions
            .filter_map(typed_config)
            .flat_map(|(_, action)| action.list("timer_scale_factors"))
            .any(|factor| factor.text_field("timer") == Some("HTTP_DOWNSTREAM_STREAM_IDLE"))
    }

    pub fn limits_connections(self) -> bool {
        self.monitor("DownstreamConnectionsConfig").is_some()
    }

    /// The heap's limit in bytes, and the fraction of it from which Envoy refuses traffic.
    pub fn heap_limit(self) -> Option<(Field<u64>, f64)> {
        let (name, monitor) = self.monitor("FixedHeapConfig")?;
        let limit = Field::new(monitor, &["max_heap_size_bytes"]).read(Node::integer);

        let fraction = self
            .refusals()
            .flat_map(|refusal| refusal.list("triggers"))
            .filter(|trigger| trigger.text_field("name") == Some(name))
            .filter_map(first_pressure)
            .reduce(f64::min)?;
        Some((limit.present()?, fraction))
    }

    /// The name and the settings of the resource monitor of this type.
    fn monitor(self, wanted: &str) -> Option<(&'m str, &'m Node)> {
        let monitors = self.0.node.list("resource_monitors");

        monitors.iter().find_map(|monitor| {
            let (_, settings) = typed_config(monitor).filter(|(kind, _)| *kind == wanted)?;
            Some((monitor.text_field("name")?, settings))
        })
    }

    fn refusals(self) -> impl Iterator<Item = &'m Node> {
        let manager = &self.0.node;
        let actions = manager.list("actions").iter().filter(|action| {
            REFUSING_ACTIONS.contains(&action.text_field("name").unwrap_or_default())
        });

        actions.chain(manager.list(SHED_POINTS))
    }
}

/// The pressure at which a trigger begins to act.
fn first_pressure(trigger: &Node) -> Option<f64> {
    let pressure = trigger
        .at(&["threshold", "value"])
        .or_else(|| trigger.at(&["scaled", "scaling_threshold"]))?;

    match pressure.text() {
        Some(text) => text.parse().ok(),
        None => pressure.to_json().as_f64(),
    }
}
