//! What a user can do about a lost setting. Each remedy is an edit of the file that `--into` reads.

use super::table::Source;

macro_rules! remedies {
    ($($name:ident = $text:literal;)+) => {
        $(pub(super) const $name: &str = $text;)+

        /// Every remedy, for the test that follows each.
        pub const ALL: &[&str] = &[$($name),+];
    };
}

remedies! {
    BY_HEADER = "let a filter in front of the idempotency filter put the value into a header, as \
        header_mutation and claim_to_headers of jwt_authn do, and use only that header";
    PIN_ROUTES = "remove it, or use a listener on an IP address whose routes `envoy-snippet --into` can pin \
        (docs/reference/execution.md#pinned-routes)";
    IN_ROUTE = "set this header in the route's response_headers_to_add instead";
    WITHOUT_ROUTER_CHOICE = "remove it. To keep a caller on one host, use a hash_policy by a header";
    REMOVE = "remove it";
    INNER_SOCKET = "if your service doesn't need the PROXY protocol, replace this transport_socket with the one inside it";
    OWN_COOKIE = "remove ttl, and let the service set the cookie";
    ONE_PROTOCOL = "remove it, and give the cluster one protocol with explicit_http_config";
    OWN_ENDPOINTS = "give this route a cluster that lists the service's endpoints";
    BY_SOMETHING_ELSE = "choose the route by something else";
    CHOOSE_AGAIN = "choose the route by something else, or set clear_route_cache in that filter if it has this setting";
    WITHOUT_INTERNAL_ONLY = "leave the setting out of the execution listener's table. If both listeners have that \
        table, remove these headers with early_header_mutation_extensions of the clients' listener instead";
    TLS_FOR_ALL = "use require_tls: ALL on a host of its own";
    WITHOUT_REDIRECT = "remove it from this route";
    SETTINGS_IN_HOST = "give that filter its settings in the virtual host";
    CLUSTERS_ONCE = "list each cluster once";
    UNLIKE_ROUTES = "give the routes the same settings, or different conditions or clusters";
}

/// The remedy for the setting `name`, whose listener lacks `source`. A header can bring a value to
/// the execution listener, but can't stand in for a connection or a router.
pub(super) fn for_lack(name: &str, source: Source) -> &'static str {
    let is_command = name.starts_with('%');
    let setting = name.replace('_', "").to_ascii_lowercase();

    match (source, setting.as_str()) {
        (Source::ClientAddress, _) => PIN_ROUTES,
        (Source::Router, _) if is_command => IN_ROUTE,
        (Source::Router, "originalsrc") => REMOVE,
        (Source::Router, _) => WITHOUT_ROUTER_CHOICE,
        (_, "ttl") => OWN_COOKIE,
        (_, "proxyprotocolupstreamtransport") => INNER_SOCKET,
        (_, "originaldst") => OWN_ENDPOINTS,
        (_, "usedownstreamprotocol" | "usedownstreamprotocolconfig") => ONE_PROTOCOL,
        (
            _,
            "connectionpoolperdownstreamconnection"
            | "localratelimitperdownstreamconnection"
            | "originalsrc"
            | "statefulformatter",
        ) => REMOVE,
        (Source::Connection | Source::EarlierState, _) => BY_HEADER,
    }
}
