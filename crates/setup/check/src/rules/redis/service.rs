//! Checks the way to the store service, and its token.

use envoy_mesh::gateway::backend_service;
use envoy_mesh::istio::{DestinationRule, parse_outbound_cluster};
use envoy_mesh::kubernetes::{Service, ServicePort, resources};
use envoy_model::envoy::{Cluster, ModuleSettings};
use envoy_yaml::{Filter, Host, Manifest};
use idempotency::config::{RedisConfig, ServiceConfig};

use super::link;
use super::mesh_cluster;
use crate::codes::Code;
use crate::report::Report;

const HTTP2: Code = Code::StoreServiceHttp2;
const SEE: &str = "name an HTTP/2 cluster that leads to `idempotency serve-store`: see docs/deploy/store-service.md";

/// Checks the token of the store service, and that its cluster exists and speaks HTTP/2.
pub fn check(manifest: &Manifest, filter: &Filter, redis: &RedisConfig, report: &mut Report) {
    let Some(service) = &redis.service else {
        return;
    };
    if filter.host == Host::None || filter.is_native {
        return;
    }

    check_token(manifest, filter, service, report);

    let name = &redis.cluster;
    let at = (
        filter.path.as_str(),
        filter.plugin.span_at("store.redis.cluster"),
    );

    match Cluster::named(manifest, name) {
        Some(cluster) if cluster.sends_tcp() => {
            let message = format!("{name} leads to a Redis listener, but store.redis.service sends HTTP/2");
            report.error(Code::RedisCluster, at, message, SEE);
        }
        Some(cluster) if !cluster.can_speak_http2() => report.error(
            HTTP2,
            (cluster.path(), cluster.protocol_span()),
            format!(
                "{name} does not speak HTTP/2, which the store service needs: the store is never available"
            ),
            "set explicit_http_config: { http2_protocol_options: {} } in its HttpProtocolOptions",
        ),
        Some(_) => {}
        // The guard reports a wrong name itself, and is true if the name is meant for the mesh.
        None if mesh_cluster::check_cluster(manifest, filter, redis, at, report) => {
            check_port(manifest, name, report)
        }
        None => link::report_missing_cluster(manifest, redis, at, SEE, report),
    }
}

/// Checks that the Service behind a mesh's `cluster` has the port, and marks it as HTTP/2. A mesh
/// takes the protocol of a cluster from that port.
fn check_port(manifest: &Manifest, cluster: &str, report: &mut Report) {
    let outbound = parse_outbound_cluster(cluster);
    let in_istio = outbound.and_then(|(port, host)| Some((host.split('.').next()?, port)));
    let Some((name, number)) = in_istio.or_else(|| backend_service(manifest, cluster)) else {
        return;
    };

    let namespace = outbound.and_then(|(_, host)| host.split('.').nth(1));
    let is_named = |service: &Service<'_>| {
        let service_namespace = service.namespace();
        service.name() == name
            && (service_namespace.is_empty()
                || namespace.is_none_or(|namespace| namespace == service_namespace))
    };

    for service in resources::<Service>(manifest).filter(is_named) {
        let Some(port) = service.ports().find(|port| port.number() == Some(number)) else {
            let at = service.ports_location();
            let message = format!(
                "the Service {name} has no port {number}, so there is no cluster {cluster}"
            );
            report.error(
                Code::RedisCluster,
                at,
                message,
                "give both the port of the store service",
            );
            continue;
        };

        if !is_marked_as_http2(manifest, port, outbound.is_some()) {
            report.error(
                HTTP2,
                (service.path(), port.app_protocol_span()),
                format!("port {number} of the Service {name} is not marked as HTTP/2, which the store service needs"),
                "set appProtocol: kubernetes.io/h2c",
            );
        }
    }
}

/// Whether the mesh speaks HTTP/2 to a port. Istio also reads the port's name and
/// `DestinationRule`s.
fn is_marked_as_http2(manifest: &Manifest, port: ServicePort<'_>, is_istio: bool) -> bool {
    let protocol = match port.app_protocol() {
        Some(protocol) => protocol,
        None if is_istio => port.protocol_in_name().unwrap_or_default(),
        None => "",
    };

    match protocol.to_ascii_lowercase().as_str() {
        "kubernetes.io/h2c" | "grpc" => true,
        "http2" => is_istio,
        _ => is_istio && resources(manifest).any(DestinationRule::upgrades_to_http2),
    }
}

/// Reports a token whose value is written in a resource other than a Secret. Whoever may read the
/// resource, or the configuration of one of its proxies, could change every record.
fn check_token(manifest: &Manifest, filter: &Filter, service: &ServiceConfig, report: &mut Report) {
    let Some(name) = service.token_env.as_deref() else {
        return;
    };

    let is_in_resource = manifest
        .owning_resource(filter)
        .is_some_and(|resource| resource.kind() != "Secret");
    if is_in_resource && let Some(span) = ModuleSettings::new(filter).inline_variable_span(name) {
        report.error(
            Code::StoreServiceToken,
            (&filter.path, span),
            format!("{name} has its value in this resource: whoever can read it can read and change all records"),
            "give the proxy's container the variable from a Secret, and pass it on with valueFrom: HOST (EnvoyFilter: host_env_keys)",
        );
    }
}
