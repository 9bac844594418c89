//! Tells whether a mesh's patch takes a cluster out of the retry guard's reach.

use envoy_yaml::Node;
use idempotency::config::camel_case;

use super::http_filter::HttpFilter;
use super::retry_guard::is_guarded;
use super::route_retries::GuardGap;

/// The settings with which a cluster may not count the bytes that it has sent.
pub const UNCOUNTED: [&str; 2] = ["http3_protocol_options", "upstream_config"];

/// Returns why the guard may not cover a cluster into which a patch puts this value, if there is a
/// reason.
pub fn patched_cluster_gap(value: &Node) -> Option<GuardGap> {
    let replaces_guard = value.any(&|options| {
        let filters = HttpFilter::list(options);
        !filters.is_empty() && !is_guarded(&filters)
    });
    if replaces_guard {
        return Some(GuardGap::ClusterFilters);
    }

    let hides_bytes = value.any(&|node| UNCOUNTED.iter().any(|name| node.get(name).is_some()));
    hides_bytes.then_some(GuardGap::UnseenCluster)
}

/// Like [`patched_cluster_gap`], for the place at which a JSON patch changes a cluster.
pub fn patched_path_gap(path: &str) -> Option<GuardGap> {
    let has_field = |name: &str| path.contains(name) || path.contains(&camel_case(name));

    if has_field("http_filters") {
        return Some(GuardGap::ClusterFilters);
    }
    UNCOUNTED
        .into_iter()
        .any(has_field)
        .then_some(GuardGap::UnseenCluster)
}
