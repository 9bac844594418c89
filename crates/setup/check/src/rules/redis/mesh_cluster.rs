//! Checks that the mesh makes a cluster with the name that the store has.

use envoy_mesh::gateway::Backend;
use envoy_mesh::istio::{EnvoyFilter, parse_outbound_cluster};
use envoy_mesh::kubernetes::Resource;
use envoy_yaml::{Filter, Host, Manifest, Span};
use idempotency::config::RedisConfig;

use crate::codes::Code;
use crate::report::Report;

pub const USE_SERVICE: &str = "an ordinary cluster of the mesh reaches Redis with store.redis.service (docs/deploy/store-service.md) or store.redis.gateway; only a patch can add the Redis listener";

/// Checks the name of a store's cluster that is not in the file, and reports one that is meant for
/// the mesh and is wrong. Returns whether the name is meant for the mesh. If not, the caller
/// reports the cluster as missing.
pub fn check_cluster(
    manifest: &Manifest,
    filter: &Filter,
    redis: &RedisConfig,
    at: (&str, Span),
    report: &mut Report,
) -> bool {
    let is_istio = filter.host == Host::Istio
        || Resource::from_instance(manifest, filter).is_some_and(Resource::is::<EnvoyFilter>);
    if !is_istio {
        return check_backend(manifest, redis, at, report);
    }

    let named = &redis.cluster;
    if parse_outbound_cluster(named).is_some() {
        // Istio's cluster carries HTTP, which only these two use. It reaches Redis itself only if
        // an `EnvoyFilter` in another file changes it.
        return redis.service.is_some() || redis.gateway.is_some();
    }

    let is_meant_for_mesh = redis.service.is_some() || named.contains('|');
    if is_meant_for_mesh {
        report.error(
            Code::RedisCluster,
            at,
            format!("Istio makes no cluster {named}"),
            "write outbound|PORT||SERVICE.NAMESPACE.svc.cluster.local",
        );
    }

    is_meant_for_mesh
}

/// Checks a store that uses `backends` of Envoy Gateway 1.10. Returns whether the cluster's name is
/// meant for such a backend, even if it was reported as wrong.
fn check_backend(
    manifest: &Manifest,
    redis: &RedisConfig,
    at: (&str, Span),
    report: &mut Report,
) -> bool {
    let backends = Backend::all(manifest);
    let named = redis.cluster.as_str();
    let is_alias = backends
        .iter()
        .any(|backend| backend.alias() == Some(named));
    if backends.is_empty() || !(is_alias || named.starts_with("envoyextensionpolicy/")) {
        return false;
    }

    if redis.gateway.is_none() && redis.service.is_none() {
        let message = "a cluster of spec.backends carries HTTP, and Redis needs TCP";
        report.error(Code::RedisCluster, at, message, USE_SERVICE);
    } else if !backends.iter().any(|backend| backend.has_cluster(named)) {
        let clusters: Vec<String> = backends.iter().flat_map(Backend::clusters).collect();
        report.error(
            Code::RedisCluster,
            at,
            format!(
                "Envoy Gateway makes no cluster {named} of spec.backends, only {}",
                clusters.join(", ")
            ),
            "give the whole name: an alias can't be resolved between requests",
        );
    }

    true
}
