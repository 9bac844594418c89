//! Checks each part of the Redis link: the TCP cluster, its framing filter, `redis_proxy` and
//! Redis.
//!
//! The Wasm module can't open a socket, so it sends a gRPC stream to a cluster that strips the
//! framing and passes the bytes to an internal listener with `redis_proxy`.

use envoy_model::envoy::{Address, Cluster, Listener, RedisProxy};
use envoy_yaml::{Filter, Host, Manifest, Span};
use idempotency::config::RedisConfig;

use super::mesh_cluster;
use crate::codes::Code;
use crate::report::Report;
use crate::spelling::did_you_mean;

const SEE: &str =
    "compare with envoy/redis.yaml, or print its parts with `idempotency envoy-snippet`";

/// Follows `store.redis.cluster` of a Wasm filter to Redis, and reports the parts that are missing
/// or wrong. The store service has checks of its own.
pub fn check(manifest: &Manifest, filter: &Filter, redis: &RedisConfig, report: &mut Report) {
    if filter.host == Host::None || filter.is_native || redis.service.is_some() {
        return;
    }

    let at = (
        filter.path.as_str(),
        filter.plugin.span_at("store.redis.cluster"),
    );

    if redis.server.is_some() {
        let at = (
            filter.path.as_str(),
            filter.plugin.span_at("store.redis.url"),
        );
        report.error(
            Code::RedisUrl,
            at,
            "store.redis.url is for the native module: the Wasm module has no Redis client",
            format!("give store.redis.cluster, and a Redis listener; {SEE}"),
        );
        return;
    }

    let Some(cluster) = Cluster::named(manifest, &redis.cluster) else {
        if !mesh_cluster::check_cluster(manifest, filter, redis, at, report) {
            let advice = match filter.host {
                Host::Istio | Host::EnvoyGateway => mesh_cluster::USE_SERVICE,
                Host::None | Host::Envoy => SEE,
            };
            report_missing_cluster(manifest, redis, at, advice, report);
        }
        return;
    };

    if redis.gateway.is_some() {
        if cluster.sends_tcp() {
            let message = format!(
                "{} leads to a Redis listener, but store.redis.gateway sends HTTP",
                redis.cluster
            );
            report.error(
                Code::RedisCluster,
                at,
                message,
                "name the gateway's cluster, or remove store.redis.gateway",
            );
        }
        return;
    }

    let Some((target, target_span)) = cluster.internal_target() else {
        if cluster.sends_tcp() {
            // The stream goes directly to Redis.
            check_transport(cluster, report);
            return;
        }
        report.error(
            Code::RedisCluster,
            at,
            format!(
                "{} doesn't reach Redis: it takes HTTP, and leads to no internal listener",
                redis.cluster
            ),
            format!("name the cluster whose endpoint is an envoy_internal_address; {SEE}"),
        );
        return;
    };

    check_internal_link(manifest, redis, cluster, target, target_span, report);
}

/// Follows the store's cluster to the internal listener `target`, and on to Redis.
fn check_internal_link(
    manifest: &Manifest,
    redis: &RedisConfig,
    cluster: Cluster<'_>,
    target: &str,
    target_span: Span,
    report: &mut Report,
) {
    let at = (cluster.path(), target_span);
    check_extension(manifest, at, report);
    check_transport(cluster, report);

    let Some(listener) = Listener::named(manifest, target) else {
        let meant = did_you_mean(target, Listener::all(manifest).map(Listener::name));
        let message = format!(
            "the store's cluster leads to the internal listener {target}, which does not exist{meant}"
        );
        report.add_missing(manifest, Code::RedisLinkListener, at, message, SEE);
        return;
    };

    if !listener.is_internal() {
        report.error(
            Code::RedisLinkListener,
            (listener.path(), listener.span()),
            format!("{target} is not an internal listener: every process that can connect to it can read and change all records"),
            "give it internal_listener: {} in place of an address",
        );
    }

    check_direction(listener, report);

    let Some(proxy) = listener.redis_proxy() else {
        let message = format!("{target} has no redis_proxy filter");
        report.error(
            Code::RedisLinkListener,
            (listener.path(), listener.filter_type_span()),
            message,
            SEE,
        );
        return;
    };
    check_proxy(manifest, listener.path(), proxy, redis, report);
}

/// Reports that `store.redis.cluster` names no cluster in the files.
pub fn report_missing_cluster(
    manifest: &Manifest,
    redis: &RedisConfig,
    at: (&str, Span),
    advice: &str,
    report: &mut Report,
) {
    let meant = did_you_mean(&redis.cluster, Cluster::all(manifest).map(Cluster::name));
    let message = format!(
        "store.redis.cluster names {}, and there is no cluster of that name{meant}",
        redis.cluster
    );
    report.add_missing(manifest, Code::RedisCluster, at, message, advice);
}

/// Checks that the cluster strips the gRPC framing and forwards raw TCP.
fn check_transport(cluster: Cluster<'_>, report: &mut Report) {
    check_sockets(cluster, report);
    if !cluster.sends_tcp() {
        report.error(
            Code::RedisLinkTcp,
            (cluster.path(), cluster.upstream_span()),
            "the store's cluster does not send the stream as TCP: redis_proxy gets HTTP",
            "take upstream_config from the cluster redis-link in envoy/redis.yaml",
        );
    }

    let filters = cluster.http_filters();
    let framing = envoy_templates::framing();
    if !matches!(filters.as_slice(), [first, _codec] if first.inline_wasm().value == Some(&*framing))
    {
        let span = filters
            .first()
            .map_or(cluster.span(), |first| first.inline_wasm().span);
        report.error(
            Code::RedisLinkFraming,
            (cluster.path(), span),
            "the filters of the store's cluster are not the framing filter and the codec: the framing of gRPC reaches redis_proxy, or \
             another filter changes what it gets",
            "take http_filters from the cluster redis-link in envoy/redis.yaml",
        );
    }
}

/// Warns of each endpoint that is an abstract Unix socket, which has no permissions.
fn check_sockets(cluster: Cluster<'_>, report: &mut Report) {
    let sockets = cluster.endpoints().filter_map(Address::pipe_path);
    for (_, span) in sockets.filter(|(name, _)| name.starts_with('@')) {
        report.warn(
            Code::RedisSocket,
            (cluster.path(), span),
            "an abstract socket has no permissions: every process in this network namespace can read and change all records",
            "use a socket with a path and the mode 0600",
        );
    }
}

/// Warns of an inbound Redis listener. A drain closes it while running requests still need it.
fn check_direction(listener: Listener<'_>, report: &mut Report) {
    let is_inbound = listener.is_inbound();
    if !is_inbound.value {
        return;
    }

    report.warn(
        Code::LinkDrained,
        (listener.path(), is_inbound.span),
        "the Redis listener is INBOUND: a drain closes it, and what still runs can't be recorded",
        "set traffic_direction: INBOUND only on the listeners that clients use",
    );
}

/// Reports that the bootstrap extension for internal listeners is missing, if it is.
pub fn check_extension(manifest: &Manifest, at: (&str, Span), report: &mut Report) {
    if manifest.has_internal_listener_extension {
        return;
    }

    let at = match &manifest.extensions {
        Some(extensions) => (extensions.path.as_str(), extensions.node.span()),
        None => at,
    };
    report.add_missing(
        manifest,
        Code::InternalListener,
        at,
        "an internal listener needs the bootstrap extension envoy.bootstrap.internal_listener",
        "add it to bootstrap_extensions, as in envoy/redis.yaml (Envoy Gateway: EnvoyProxy spec.bootstrap; Istio: a BOOTSTRAP patch)",
    );
}

/// Checks the `op_timeout`, the upstream cluster and the failover settings of `redis_proxy`.
fn check_proxy(
    manifest: &Manifest,
    path: &str,
    proxy: RedisProxy<'_>,
    redis: &RedisConfig,
    report: &mut Report,
) {
    let op_timeout = proxy.op_timeout_seconds();
    let at = (path, op_timeout.span);
    let half = redis.timeout.as_secs_f64() / 2.0;

    match op_timeout.value {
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

    let upstream = proxy.catch_all_cluster();
    let at = (path, upstream.span);
    let Some(name) = upstream.value else {
        report.warn(
            Code::RedisUpstream,
            at,
            "redis_proxy has no catch_all_route: only keys with one of its prefixes reach Redis",
            "set prefix_routes.catch_all_route.cluster",
        );
        return;
    };

    let Some(cluster) = Cluster::named(manifest, name) else {
        let meant = did_you_mean(name, Cluster::all(manifest).map(Cluster::name));
        let message =
            format!("redis_proxy leads to the cluster {name}, which does not exist{meant}");
        return report.add_missing(manifest, Code::RedisUpstream, at, message, SEE);
    };

    // The nodes of a Redis Cluster redirect to a new primary.
    if !cluster.is_redis_cluster() {
        check_failover(path, proxy, report);
    }
}

/// Warns of flush settings that keep `redis_proxy` with the former primary after a failover. The
/// filter ends a connection by sending a short command, which the proxy must buffer for longer than
/// `op_timeout`. Scripts are longer, and must be flushed at once.
fn check_failover(path: &str, proxy: RedisProxy<'_>, report: &mut Report) {
    let size = proxy.flush_bytes();
    let time = proxy.flush_seconds();
    let is_size_right = size.value.is_some_and(|bytes| (32..=128).contains(&bytes));

    if !is_size_right || time.value <= proxy.op_timeout_seconds().value {
        report.warn(
            Code::RedisFailover,
            (path, if is_size_right { time.span } else { size.span }),
            "after a failover behind one address, redis_proxy stays with the former primary: results are not stored, and their \
             requests run again",
            "set max_buffer_size_before_flush: 128 and buffer_flush_timeout: 60s in its settings",
        );
    }
}
