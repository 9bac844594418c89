//! Checks each part of the Redis link: the TCP cluster, its framing filter, `redis_proxy` and Redis.

use idempotency::config::RedisConfig;
use idempotency_manifest::{Chain, Filter, Host, Manifest, Node, Placed, Span};

use crate::codes::Code;
use crate::model::lookup::{
    did_you_mean, endpoint_addresses, http_options, internal_target, network_filters,
};
use crate::report::Report;

const SEE: &str = "compare with envoy/redis.yaml, or print the link with `idempotency envoy-snippet`";

pub fn check(manifest: &Manifest, filter: &Filter, redis: &RedisConfig, report: &mut Report) {
    if filter.host == Host::None || filter.is_native || redis.service.is_some() {
        return;
    }
    let here = (filter.path.as_str(), filter.plugin.span_at("store.redis.cluster"));
    if redis.server.is_some() {
        let here = (filter.path.as_str(), filter.plugin.span_at("store.redis.url"));
        report.error(
            Code::RedisUrl,
            here,
            "store.redis.url is for the native module: the Wasm module has no Redis client",
            format!("give store.redis.cluster, and the link; {SEE}"),
        );
        return;
    }
    let Some(cluster) = manifest.cluster(&redis.cluster) else {
        if !crate::rules::mesh::names::check_cluster(manifest, filter, redis, here, report) {
            let advice = match filter.host {
                Host::Istio | Host::EnvoyGateway => crate::rules::mesh::names::USE_SERVICE,
                Host::None | Host::Envoy => SEE,
            };
            no_cluster(manifest, redis, here, advice, report);
        }
        return;
    };
    if redis.gateway.is_some() {
        if sends_tcp(&cluster.node) {
            let message = format!("{} is a link, but store.redis.gateway sends HTTP", redis.cluster);
            report.error(
                Code::RedisCluster,
                here,
                message,
                "name the gateway's cluster, or remove store.redis.gateway",
            );
        }
        return;
    }
    let Some((target, target_span)) = internal_target(&cluster.node) else {
        if sends_tcp(&cluster.node) {
            // The stream goes directly to Redis.
            check_way(&cluster.path, &cluster.node, report);
            return;
        }
        report.error(
            Code::RedisCluster,
            here,
            format!(
                "{} is not the link's cluster: it takes HTTP, and leads to no internal listener",
                redis.cluster
            ),
            format!("name the link's cluster, whose endpoint is an envoy_internal_address; {SEE}"),
        );
        return;
    };
    let at = (cluster.path.as_str(), target_span);
    check_extension(manifest, at, report);
    let old_link = manifest.listener(target).and_then(|listener| old_link_chain(manifest, listener));
    if old_link.is_none() {
        check_way(&cluster.path, &cluster.node, report);
    }
    let Some(listener) = manifest.listener(target) else {
        let meant = did_you_mean(target, manifest.listeners.iter().map(Placed::name));
        let message = format!(
            "the link's cluster leads to the internal listener {target}, which does not exist{meant}"
        );
        report.missing(manifest, Code::RedisLinkListener, at, message, SEE);
        return;
    };
    if listener.node.get("internal_listener").is_none() {
        report.error(
            Code::RedisLinkListener,
            (&listener.path, listener.node.span()),
            format!("{target} is not an internal listener: every process that can connect to it can read and change all records"),
            "give it internal_listener: {} in place of an address",
        );
    }
    if listener.node.text_of("traffic_direction") == Some("INBOUND") {
        drained(&listener.path, &listener.node, report);
    }
    if let Some(chain) = old_link {
        check_old_link(manifest, chain, redis, report);
        return;
    }
    let Some(proxy) = redis_proxy(&listener.node) else {
        let message = format!("{target} has no redis_proxy filter");
        let other = network_filters(&listener.node).next().unwrap_or(&listener.node);
        report.error(
            Code::RedisLinkListener,
            (&listener.path, other.span_at(&["typed_config", "@type"])),
            message,
            SEE,
        );
        return;
    };
    check_proxy(manifest, &listener.path, proxy, redis, report);
}

pub fn no_cluster(
    manifest: &Manifest,
    redis: &RedisConfig,
    at: (&str, Span),
    advice: &str,
    report: &mut Report,
) {
    let meant = did_you_mean(&redis.cluster, manifest.clusters.iter().map(Placed::name));
    let message =
        format!("store.redis.cluster names {}, and there is no cluster of that name{meant}", redis.cluster);
    report.missing(manifest, Code::RedisCluster, at, message, advice);
}

fn redis_proxy(listener: &Node) -> Option<&Node> {
    let mut filters = network_filters(listener).filter_map(|filter| filter.get("typed_config")?.typed());
    filters.find(|(kind, _)| *kind == "RedisProxy").map(|(_, proxy)| proxy)
}

pub fn warn_of_old_link(manifest: &Manifest, report: &mut Report) {
    if let Some(filter) = manifest.link_filters.first() {
        report.warn(
            Code::RedisLinkOld,
            (&filter.path, filter.plugin.span_at("role")),
            "the role request_end_hold belongs to the link of version 0.1.0, which needs one more VM and a socket",
            format!("replace the link once every Envoy has a newer module; {SEE}"),
        );
    }
}

/// The listener's chain, if it has the filters of the link of version 0.1.0.
fn old_link_chain<'m>(manifest: &'m Manifest, listener: &Placed) -> Option<&'m Chain> {
    let chain = manifest.chain_of(listener)?;
    (filters_in(manifest, chain) > 0).then_some(chain)
}

fn filters_in(manifest: &Manifest, chain: &Chain) -> usize {
    let is_of_link = |entry: &&Node| {
        manifest.link_filters.iter().any(|filter| entry.text_of("name") == Some(&filter.name))
    };
    chain.manager.list("http_filters").iter().filter(is_of_link).count()
}

/// Follows the link of version 0.1.0: two filters, a route to a cluster, a Unix socket, and `redis_proxy`.
fn check_old_link(manifest: &Manifest, chain: &Chain, redis: &RedisConfig, report: &mut Report) {
    let at = (chain.path.as_str(), chain.manager.span());
    if filters_in(manifest, chain) != 2 {
        let message = "the link of version 0.1.0 needs two filters with the role request_end_hold";
        report.error(Code::RedisLinkListener, at, message, SEE);
    }
    let hosts = chain.manager.list_at(&["route_config", "virtual_hosts"]);
    let mut routes = hosts.iter().flat_map(|host| host.list("routes"));
    let cluster = routes.find_map(|route| manifest.cluster(route.at(&["route", "cluster"])?.text()?));
    let socket = cluster.and_then(|cluster| {
        check_sockets(&cluster.path, &cluster.node, report);
        endpoint_addresses(&cluster.node).next()
    });
    let has_socket = |listener: &&Placed| {
        let place = |address: &Node| {
            let place = address.at(&["pipe", "path"]).or(address.at(&["socket_address", "port_value"]));
            place.map(Node::to_json)
        };
        socket.and_then(place).is_some_and(|own| listener.node.get("address").and_then(place) == Some(own))
    };
    let listener = manifest.listeners.iter().find(has_socket);
    match listener.and_then(|listener| Some((listener, redis_proxy(&listener.node)?))) {
        Some((listener, proxy)) => check_proxy(manifest, &listener.path, proxy, redis, report),
        None => {
            let message = "the link's route leads to no listener with redis_proxy";
            report.missing(manifest, Code::RedisLinkListener, at, message, SEE);
        }
    }
}

pub fn sends_tcp(cluster: &Node) -> bool {
    let upstream = cluster.at(&["upstream_config", "typed_config"]).and_then(Node::typed);
    upstream.is_some_and(|(kind, _)| kind == "TcpConnectionPoolProto")
}

/// Checks that the cluster strips the gRPC framing and forwards raw TCP.
fn check_way(path: &str, cluster: &Node, report: &mut Report) {
    check_sockets(path, cluster, report);
    if !sends_tcp(cluster) {
        report.error(
            Code::RedisLinkTcp,
            (path, cluster.span_at(&["upstream_config", "typed_config", "@type"])),
            "the link's cluster does not send the stream as TCP: redis_proxy gets HTTP",
            "take upstream_config from the cluster redis-link in envoy/redis.yaml",
        );
    }
    let filters = http_options(cluster).map_or(&[][..], |options| options.list("http_filters"));
    let module = ["typed_config", "config", "vm_config", "code", "local", "inline_bytes"];
    let framing = envoy_configuration::framing();
    let is_framing = |filter: &Node| filter.at(&module).and_then(Node::text) == Some(&*framing);
    if !matches!(filters, [first, _codec] if is_framing(first)) {
        let span = filters.first().map_or(cluster.span(), |first| first.span_at(&module));
        report.error(
            Code::RedisLinkFraming,
            (path, span),
            "the filters of the link's cluster are not the framing filter and the codec: the framing of gRPC reaches redis_proxy, or \
             another filter changes what it gets",
            "take http_filters from the cluster redis-link in envoy/redis.yaml",
        );
    }
}

fn check_sockets(path: &str, cluster: &Node, report: &mut Report) {
    let sockets = endpoint_addresses(cluster).filter_map(|address| address.at(&["pipe", "path"]));
    for socket in sockets.filter(|socket| socket.text().is_some_and(|name| name.starts_with('@'))) {
        report.warn(
            Code::RedisSocket,
            (path, socket.span()),
            "an abstract socket has no permissions: every process in this network namespace can read and change all records",
            "use a socket with a path and the mode 0600",
        );
    }
}

/// The link must stay up while requests drain.
fn drained(path: &str, listener: &Node, report: &mut Report) {
    report.warn(
        Code::LinkDrained,
        (path, listener.span_at(&["traffic_direction"])),
        "the link's listener is INBOUND: a drain closes it, and what still runs can't be recorded",
        "set traffic_direction: INBOUND only on the listeners that clients use",
    );
}

/// An internal listener needs its bootstrap extension.
pub fn check_extension(manifest: &Manifest, at: (&str, Span), report: &mut Report) {
    if !manifest.has_internal_listener_extension {
        let own = manifest.extensions.as_ref().map(|own| (own.path.as_str(), own.node.span()));
        let at = own.unwrap_or(at);
        report.missing(
            manifest,
            Code::InternalListener,
            at,
            "an internal listener needs the bootstrap extension envoy.bootstrap.internal_listener",
            "add it to bootstrap_extensions (Envoy Gateway: EnvoyProxy spec.bootstrap; Istio: a BOOTSTRAP patch)",
        );
    }
}

fn check_proxy(manifest: &Manifest, path: &str, proxy: &Node, redis: &RedisConfig, report: &mut Report) {
    let at = (path, proxy.span_at(&["settings", "op_timeout"]));
    let half = redis.timeout.as_secs_f64() / 2.0;
    match proxy.at(&["settings", "op_timeout"]).and_then(Node::seconds) {
        Some(op_timeout) if op_timeout < half => {}
        Some(op_timeout) => report.error(
            Code::RedisOpTimeout,
            at,
            format!(
                "op_timeout of {op_timeout} s is not below half of store.redis.timeout ({half} s): an attempt is given up before \
                 redis_proxy has answered"
            ),
            "lower op_timeout, or raise store.redis.timeout",
        ),
        None => report.error(Code::RedisOpTimeout, at, "redis_proxy has no op_timeout", "set settings.op_timeout below half of store.redis.timeout"),
    }
    let upstream = ["prefix_routes", "catch_all_route", "cluster"];
    let at = (path, proxy.span_at(&upstream));
    let Some(name) = proxy.at(&upstream).and_then(Node::text) else {
        report.warn(
            Code::RedisUpstream,
            at,
            "redis_proxy has no catch_all_route: only keys with one of its prefixes reach Redis",
            "set prefix_routes.catch_all_route.cluster, or a prefix that matches store.redis.key_prefix",
        );
        return;
    };
    let Some(cluster) = manifest.cluster(name) else {
        let meant = did_you_mean(name, manifest.clusters.iter().map(Placed::name));
        let message = format!("redis_proxy leads to the cluster {name}, which does not exist{meant}");
        return report.missing(manifest, Code::RedisUpstream, at, message, SEE);
    };
    // The nodes of a Redis Cluster redirect to a new primary.
    if cluster.node.at(&["cluster_type", "name"]).and_then(Node::text) != Some("envoy.clusters.redis") {
        check_failover(path, proxy, report);
    }
}

/// The filter ends a connection with a short command, which the proxy must hold back beyond `op_timeout`, and scripts not at all.
fn check_failover(path: &str, proxy: &Node, report: &mut Report) {
    const SIZE: [&str; 2] = ["settings", "max_buffer_size_before_flush"];
    const TIME: [&str; 2] = ["settings", "buffer_flush_timeout"];
    let seconds = |place: [&str; 2]| proxy.at(&place).and_then(Node::seconds);
    let fits = proxy.at(&SIZE).and_then(Node::integer).is_some_and(|bytes| (32..=128).contains(&bytes));
    if !fits || seconds(TIME) <= seconds(["settings", "op_timeout"]) {
        report.warn(
            Code::RedisFailover,
            (path, proxy.span_at(if fits { &TIME } else { &SIZE })),
            "after a failover behind one address, redis_proxy stays with the former primary: results are not stored, and their \
             requests run again",
            "set max_buffer_size_before_flush: 128 and buffer_flush_timeout: 60s in its settings",
        );
    }
}
