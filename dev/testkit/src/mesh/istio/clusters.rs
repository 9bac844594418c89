//! The clusters that Istio gives to a workload.

use serde_json::{Value, json};

use crate::mesh::fields::{list, namespace, text, walk};
use crate::mesh::kubernetes::{Cluster, host};
use crate::mesh::workload::{Role, Workload};
use crate::mesh::xds::service_cluster;

/// [Cluster names] [Which clusters exist]
pub fn all(cluster: &Cluster, workload: &Workload, envoy_filters: &[&Value]) -> Vec<Value> {
    let mut clusters = vec![];
    for service in cluster.all("Service") {
        let host = host(service);
        if workload.role == Role::Waypoint
            && !envoy_filters
                .iter()
                .any(|filter| references(filter, service))
        {
            continue;
        }
        for port in list(&service["spec"]["ports"]) {
            clusters.push(service_cluster(
                &outbound(&host, &port["port"]),
                &host,
                is_http2(port),
            ));
        }
    }

    match workload.role {
        Role::Sidecar => {
            let mut own = inbound_cluster(cluster, workload);
            own.as_object_mut()
                .expect("a cluster")
                .remove("eds_cluster_config");
            (own["type"], own["lb_policy"]) = (json!("ORIGINAL_DST"), json!("CLUSTER_PROVIDED"));
            clusters.push(own);
        }
        Role::Waypoint => clusters.push(inbound_cluster(cluster, workload)),
        Role::Gateway | Role::EnvoyGateway => {}
    }
    clusters
}

pub fn outbound(host: &str, port: &Value) -> String {
    format!("outbound|{port}||{host}")
}

/// The cluster of the Service behind a sidecar or a waypoint.
pub fn inbound(cluster: &Cluster, workload: &Workload) -> String {
    let service = served(cluster, workload);
    let port = &service["spec"]["ports"][0];
    if workload.role == Role::Waypoint {
        format!("inbound-vip|{}|http|{}", port["port"], host(service))
    } else {
        format!(
            "inbound|{}||",
            port.get("targetPort").unwrap_or(&port["port"])
        )
    }
}

/// A network filter in the place of iptables: only the client's connection knows where a sidecar's
/// inbound cluster leads.
pub fn original_destination(cluster: &Cluster, workload: &Workload) -> Option<Value> {
    (workload.role == Role::Sidecar).then(|| {
        let pod = cluster.endpoints(&host(served(cluster, workload)))[0];
        json!({"name": "original_destination", "typed_config": {
            "@type": "type.googleapis.com/envoy.extensions.filters.network.set_filter_state.v3.Config",
            "on_new_connection": [{
                "object_key": "envoy.network.transport_socket.original_dst_address",
                "format_string": {"text_format_source": {"inline_string": pod.to_string()}},
            }],
        }})
    })
}

/// Behind iptables, the local address of a sidecar's connection is the pod's, and not that of the
/// listener.
pub fn restore_local_address(cluster: &Cluster, workload: &Workload, listener: &mut Value) {
    if workload.role != Role::Sidecar {
        return;
    }

    let pod = cluster.endpoints(&host(served(cluster, workload)))[0];
    walk(listener, &mut |value| {
        if *value == "%DOWNSTREAM_LOCAL_ADDRESS%" {
            *value = json!(pod.to_string());
        }
    });
}

/// [Protocol]
fn inbound_cluster(cluster: &Cluster, workload: &Workload) -> Value {
    let service = served(cluster, workload);
    service_cluster(
        &inbound(cluster, workload),
        &host(service),
        is_http2(&service["spec"]["ports"][0]),
    )
}

fn served<'a>(cluster: &'a Cluster, workload: &Workload) -> &'a Value {
    cluster
        .get("Service", &workload.namespace, &workload.serves)
        .expect("the workload's Service")
}

fn references(envoy_filter: &Value, service: &Value) -> bool {
    let references =
        text(&envoy_filter["metadata"]["annotations"]["envoyfilter.istio.io/referenced-services"]);
    let with_namespace = format!("{}/{}", namespace(service), host(service));
    references
        .split(',')
        .any(|reference| reference == host(service) || reference == with_namespace)
}

/// [Protocol]
fn is_http2(port: &Value) -> bool {
    let protocol = text(port.get("appProtocol").unwrap_or(&port["name"])).to_lowercase();
    protocol == "kubernetes.io/h2c" || matches!(protocol.split('-').next(), Some("grpc" | "http2"))
}
