//! Finds the parts of a configuration that several checks need.

use idempotency_manifest::{Node, Span};

/// Suggests a similar name, if there is one: ` (did you mean redis-link?)`.
pub fn did_you_mean<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> String {
    let distance = |one: &&str| strsim::damerau_levenshtein(name, one);
    let nearest = known.into_iter().min_by_key(distance).filter(|nearest| distance(nearest) <= 2);
    nearest.map(|nearest| format!(" (did you mean {nearest}?)")).unwrap_or_default()
}

/// The addresses of a cluster's endpoints.
pub fn endpoint_addresses(cluster: &Node) -> impl Iterator<Item = &Node> {
    let localities = cluster.list_at(&["load_assignment", "endpoints"]);
    let endpoints = localities.iter().flat_map(|locality| locality.list("lb_endpoints"));
    endpoints.filter_map(|endpoint| endpoint.at(&["endpoint", "address"]))
}

/// The internal listener that a cluster leads to, and the line that names it.
pub fn internal_target(cluster: &Node) -> Option<(&str, Span)> {
    endpoint_addresses(cluster).find_map(|address| {
        let name = address.at(&["envoy_internal_address", "server_listener_name"])?;
        Some((name.text()?, name.span()))
    })
}

/// Returns the line that sets a cluster's protocol.
pub fn protocol_span(cluster: &Node) -> Span {
    http_options(cluster).map_or(cluster.span(), |options| options.span_at(&["explicit_http_config"]))
}

/// A cluster's `HttpProtocolOptions`.
pub fn http_options(cluster: &Node) -> Option<&Node> {
    let options = cluster.get("typed_extension_protocol_options")?;
    options.members().iter().find(|(name, _)| name.ends_with("HttpProtocolOptions")).map(|(_, node)| node)
}

/// The network filters of a listener.
pub fn network_filters(listener: &Node) -> impl Iterator<Item = &Node> {
    let chains = listener.list("filter_chains").iter().chain(listener.get("default_filter_chain"));
    chains.flat_map(|chain| chain.list("filters"))
}
