//! Reduces Envoy's `/config_dump` to what is in use, each part once.

use crate::node::Node;

/// The dump repeats these under other names, or Envoy does not serve with them.
const NOT_IN_USE: [&str; 6] = [
    "static_resources",
    "static_route_configs",
    "warming_state",
    "draining_state",
    "error_state",
    "dynamic_warming_clusters",
];

pub fn is_dump(document: &Node) -> bool {
    document
        .list("configs")
        .iter()
        .any(|part| part.text_field("@type").is_some())
}

/// Removes the members in `NOT_IN_USE` at any depth, which includes the bootstrap's
/// `static_resources`.
pub fn keep_what_is_in_use(node: &mut Node) {
    for name in NOT_IN_USE {
        node.remove(name);
    }
    for child in node.children_mut() {
        keep_what_is_in_use(child);
    }
}
