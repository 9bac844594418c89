//! A cluster: where its endpoints are, and how Envoy talks to them.

use std::collections::BTreeSet;

use envoy_yaml::{Manifest, Node, NodeAtPath, PROTECT_NOTES, Span};
use idempotency::http::probe_mark;

use super::address::{Address, host_and_port};
use super::http_filter::HttpFilter;
use super::redis::{self, DataSource};
use super::route::{RetryPolicy, RouteLevel};
use super::{Field, enabled_settings, find_all, members, typed_config};

const PROTOCOL_OPTIONS: &str = "typed_extension_protocol_options";
const EXPLICIT: &str = "explicit_http_config";
const HTTP2: &str = "http2_protocol_options";
const COMMON: &str = "common_http_protocol_options";
const UPSTREAM: &str = "upstream_config";
/// Extensions that take the host from the request. Envoy hashes the `Host` header of a Wasm
/// callout.
const HOST_CHOICES: [&str; 5] = [
    "original_dst",
    "dynamic_forward_proxy",
    "override_host",
    "ring_hash",
    "maglev",
];

#[derive(Debug, Clone, Copy)]
pub struct Cluster<'m>(&'m NodeAtPath);

impl<'m> Cluster<'m> {
    pub fn all(manifest: &'m Manifest) -> impl Iterator<Item = Self> {
        manifest.clusters.iter().map(Self)
    }

    pub fn named(manifest: &'m Manifest, name: &str) -> Option<Self> {
        manifest.cluster(name).map(Self)
    }

    pub fn name(self) -> &'m str {
        self.0.name()
    }

    pub fn path(self) -> &'m str {
        &self.0.path
    }

    pub const fn node(self) -> &'m Node {
        &self.0.node
    }

    pub const fn span(self) -> Span {
        self.0.node.span()
    }

    /// What `idempotency protect` has noted in the cluster of the store: its `settings`, which say
    /// where the records are, and digests of its inputs.
    pub fn protect_notes(self) -> Option<&'m Node> {
        self.node()
            .at(&["metadata", "filter_metadata", PROTECT_NOTES])
    }

    /// What the cluster's metadata says about probes, if it has their mark.
    pub fn probe_mark(self) -> Option<&'m Node> {
        self.node()
            .at(&["metadata", "filter_metadata", probe_mark::NAMESPACE])
    }

    pub fn has_health_checks(self) -> bool {
        !self.node().list("health_checks").is_empty()
    }

    /// The line of an outlier detection that may eject every host. A limit that can't be read may
    /// allow that, and a name or a discovery service may yield a single host.
    pub fn ejects_all_hosts_span(self) -> Option<Span> {
        let detection = self.node().get("outlier_detection")?;

        let has_no_limit = detection
            .get("max_ejection_percent")
            .is_some_and(|percent| percent.integer().is_none_or(|percent| percent >= 100));
        let may_have_one_host = self.endpoints().nth(1).is_none();
        let ejects_only_host = may_have_one_host && detection.flag("always_eject_one_host");

        (has_no_limit || ejects_only_host).then(|| detection.span())
    }

    pub fn endpoints(self) -> impl Iterator<Item = Address<'m>> {
        self.load_assignment()
            .into_iter()
            .flat_map(|assignment| assignment.list("endpoints"))
            .flat_map(|locality| locality.list("lb_endpoints"))
            .filter_map(|endpoint| endpoint.at(&["endpoint", "address"]))
            .map(Address::from)
    }

    /// Every `HOST:PORT` in lower case, also those of named endpoints and additional addresses.
    pub fn socket_addresses(self) -> BTreeSet<String> {
        find_all(self.load_assignment(), host_and_port)
            .iter()
            .map(|address| address.to_ascii_lowercase())
            .map(|address| address.replace("localhost:", "127.0.0.1:"))
            .collect()
    }

    /// Whether two names are those of one cluster, or of clusters that share an endpoint.
    pub fn are_one_service(manifest: &'m Manifest, one: &str, other: &str) -> bool {
        match (Self::named(manifest, one), Self::named(manifest, other)) {
            _ if one == other => true,
            (Some(one), Some(other)) => !one
                .socket_addresses()
                .is_disjoint(&other.socket_addresses()),
            _ => false,
        }
    }

    fn load_assignment(self) -> Option<&'m Node> {
        self.0.node.get("load_assignment")
    }

    /// The internal listener that the cluster leads to, and the line that names it.
    pub fn internal_target(self) -> Option<(&'m str, Span)> {
        self.endpoints().find_map(Address::internal_listener)
    }

    /// The first internal listener that any part of the cluster names.
    pub fn any_internal_target(self) -> Option<&'m str> {
        find_all([&self.0.node], |node| {
            node.text_field("server_listener_name")
        })
        .first()
        .copied()
    }

    /// Finds a cluster type or load balancer that picks the upstream host from the request, such as
    /// `ring_hash`. Returns its name and its line.
    pub fn host_choice(self) -> Option<(&'static str, Span)> {
        for setting in ["type", "lb_policy", "cluster_type", "load_balancing_policy"] {
            let Some(value) = self.0.node.get(setting) else {
                continue;
            };

            let text = value.to_json().to_string().to_ascii_lowercase();
            if let Some(choice) = HOST_CHOICES
                .into_iter()
                .find(|choice| text.contains(choice))
            {
                return Some((choice, value.span()));
            }
        }

        None
    }

    /// The settings that divide the endpoints into subsets.
    pub fn subsets(self) -> Vec<(&'static str, Span)> {
        enabled_settings(&self.0.node, &["lb_subset_config"])
    }

    /// The line of a transport socket that sends the PROXY protocol.
    pub fn proxy_protocol(self) -> Option<Span> {
        ["transport_socket", "transport_socket_matches"]
            .iter()
            .filter_map(|name| self.0.node.get(name))
            .find(|socket| socket.any(&|node| node.has_type(".ProxyProtocolUpstreamTransport")))
            .map(Node::span)
    }

    /// Whether the cluster sets `thresholds` of its own, in place of Envoy's default limits.
    pub fn has_circuit_breakers(self) -> Field<bool> {
        let breakers = Field::new(&self.0.node, &["circuit_breakers"]);
        breakers
            .map(|breakers| breakers.is_some_and(|breakers| breakers.get("thresholds").is_some()))
    }

    /// Whether the cluster forwards the body of a request as a TCP stream.
    pub fn sends_tcp(self) -> bool {
        let upstream = self.0.node.get(UPSTREAM).and_then(typed_config);
        upstream.is_some_and(|(kind, _)| kind == "TcpConnectionPoolProto")
    }

    /// The line that decides [`Self::sends_tcp`].
    pub fn upstream_span(self) -> Span {
        self.0.node.span_at(&[UPSTREAM, "typed_config", "@type"])
    }

    pub fn is_redis_cluster(self) -> bool {
        self.custom_type() == Some("envoy.clusters.redis")
    }

    /// The name of the extension in `cluster_type`.
    fn custom_type(self) -> Option<&'m str> {
        self.0.node.at(&["cluster_type", "name"])?.text()
    }

    /// The user names and passwords that `redis_proxy` sends, each with the name of its field.
    pub fn redis_credentials(self) -> impl Iterator<Item = (&'static str, DataSource<'m>)> {
        let options = self
            .0
            .node
            .at(&[PROTOCOL_OPTIONS, "envoy.filters.network.redis_proxy"]);
        options
            .and_then(Node::typed)
            .into_iter()
            .flat_map(|(_, options)| redis::credentials(options))
    }

    /// The cluster's `HttpProtocolOptions`.
    pub fn http_options(self) -> Option<&'m Node> {
        let options = members(self.0.node.get(PROTOCOL_OPTIONS));
        options
            .iter()
            .find(|(name, _)| name.ends_with("HttpProtocolOptions"))
            .map(|(_, node)| node)
    }

    fn has_http_option(self, path: &[&str]) -> bool {
        self.http_options()
            .is_some_and(|options| options.at(path).is_some())
    }

    fn http_option_span(self, name: &str) -> Span {
        self.http_options()
            .map_or(self.span(), |options| options.span_at(&[name]))
    }

    /// The line that sets the protocol.
    pub fn protocol_span(self) -> Span {
        self.http_option_span(EXPLICIT)
    }

    fn has_explicit_http2(self) -> bool {
        self.has_http_option(&[EXPLICIT, HTTP2])
    }

    /// Whether HTTP/2 is set in the deprecated way, on the cluster itself.
    fn has_legacy_http2(self) -> bool {
        self.0.node.get(HTTP2).is_some()
    }

    /// Whether the cluster is set to HTTP/2, or may negotiate it over TLS with `auto_config`.
    pub fn can_speak_http2(self) -> bool {
        match self.http_options() {
            Some(_) => self.has_explicit_http2() || self.has_http_option(&["auto_config"]),
            None => self.has_legacy_http2(),
        }
    }

    /// Whether the cluster is certain to use HTTP/1, explicitly or by Envoy's default.
    pub fn speaks_only_http1(self) -> bool {
        match self.http_options() {
            Some(_) => self.has_http_option(&[EXPLICIT, "http_protocol_options"]),
            None => {
                !self.has_legacy_http2()
                    && self.0.node.text_field("protocol_selection")
                        != Some("USE_DOWNSTREAM_PROTOCOL")
            }
        }
    }

    /// Whether each request has a connection of its own.
    pub fn shares_no_connection(self) -> bool {
        const LIMIT: &str = "max_requests_per_connection";
        let options = self.http_options().unwrap_or(&self.0.node);
        let in_options = options.at(&[COMMON, LIMIT]);

        let limit = in_options.or_else(|| self.0.node.get(LIMIT));
        limit.and_then(Node::integer) == Some(1)
    }

    /// Whether the cluster passes on the trailers of a response.
    pub fn keeps_trailers(self) -> bool {
        const TRAILERS: [&str; 2] = ["http_protocol_options", "enable_trailers"];
        let explicit = self
            .http_options()
            .and_then(|options| options.get(EXPLICIT));

        let enable_trailers = explicit.unwrap_or(&self.0.node).at(&TRAILERS);
        !self.speaks_only_http1() || enable_trailers.is_some_and(Node::is_true)
    }

    /// Whether Envoy is known to count the bytes sent to this cluster, which the retry guard relies
    /// on. A custom `upstream_config` may not.
    pub(crate) fn counts_sent_bytes(self) -> bool {
        self.0.node.get(UPSTREAM).is_none()
    }

    pub fn follows_client_protocol(self) -> bool {
        self.has_http_option(&["use_downstream_protocol_config"])
    }

    /// Whether the cluster is certain to use HTTP/2, in the current or the deprecated form.
    pub fn speaks_only_http2(self) -> bool {
        match self.http_options() {
            Some(_) => self.has_explicit_http2(),
            None => {
                self.has_legacy_http2()
                    && self.0.node.get("http_protocol_options").is_none()
                    && self.0.node.text_field("protocol_selection")
                        != Some("USE_DOWNSTREAM_PROTOCOL")
            }
        }
    }

    /// The `idle_timeout` of connections. Zero turns it off. With `HttpProtocolOptions`, Envoy
    /// ignores the cluster's own field.
    pub fn idle_seconds(self) -> Option<f64> {
        let options = self.http_options().unwrap_or(&self.0.node);
        options.at(&[COMMON, "idle_timeout"])?.seconds()
    }

    /// Whether it has one of the deprecated fields that `HttpProtocolOptions` would override.
    pub fn has_legacy_http_options(self) -> bool {
        let fields = [
            COMMON,
            HTTP2,
            "http_protocol_options",
            "upstream_http_protocol_options",
            "protocol_selection",
        ];
        fields.iter().any(|name| self.0.node.get(name).is_some())
    }

    /// The line where an idle timeout belongs.
    pub fn connection_options_span(self) -> Span {
        self.http_option_span(COMMON)
    }

    pub fn retry_policy(self) -> Option<RetryPolicy<'m>> {
        RouteLevel::from(self.http_options()?).retry_policy()
    }

    pub fn mirrors_span(self) -> Option<Span> {
        RouteLevel::mirrors_span(&[self.http_options()?.into()])
    }

    /// Whether an `ORIGINAL_DST` cluster takes the host from a header.
    pub(crate) fn takes_destination_from_header(self) -> bool {
        self.node()
            .at(&["original_dst_lb_config", "use_http_header"])
            .is_some_and(Node::is_true)
    }

    /// Whether a retry policy stands on the cluster itself rather than in its
    /// `HttpProtocolOptions`.
    pub fn has_misplaced_retry_policy(self) -> bool {
        RouteLevel::from(&self.0.node).retry_policy().is_some()
    }

    /// The upstream HTTP filters, of which the codec is the last.
    pub fn http_filters(self) -> Vec<HttpFilter<'m>> {
        self.http_options()
            .map(HttpFilter::list)
            .unwrap_or_default()
    }
}
