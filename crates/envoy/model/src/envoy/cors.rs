//! Recognises a CORS policy, which has no type where it stands in a route or a virtual host.

use envoy_yaml::Node;

/// Whether the node allows origins, or has the list of headers with this name.
pub fn is_cors_policy(node: &Node, header_list: &str) -> bool {
    node.get(header_list).is_some() || node.get("allow_origin_string_match").is_some()
}
