//! Envoy Gateway: what it makes of a Gateway with one HTTP listener, of its routes and of their
//! policies.

mod attachment;
mod extensions;
mod infrastructure;
mod order;
mod patches;

use serde_json::{Value, json};

use super::configuration::Configuration;
use super::fields::{bytes, known, list, name, namespace, text};
use super::kubernetes::{Cluster, host};
use super::workload::Workload;
use super::xds::{connection_manager, service_cluster};

pub fn translate(cluster: &Cluster, workload: &Workload) -> Configuration {
    let gateway = cluster
        .get("Gateway", &workload.namespace, &workload.serves)
        .expect("the Gateway");
    let envoy_proxy = attachment::envoy_proxy(cluster, gateway);
    let mut configuration = infrastructure::pod(cluster, envoy_proxy);

    let (mut filters, mut virtual_hosts) = (vec![], Vec::<Value>::new());
    for route in attachment::routes(cluster, gateway) {
        let extensions = extensions::for_route(cluster, gateway, route, envoy_proxy);
        let routes = routes(
            cluster,
            route,
            &extensions.filters,
            &mut configuration.clusters,
        );
        // [Hosts]
        let domains = route["spec"]
            .get("hostnames")
            .cloned()
            .unwrap_or(json!(["*"]));
        virtual_hosts.push(json!({"name": name(route), "domains": domains, "routes": routes}));
        add_missing(&mut filters, extensions.filters);
        add_missing(&mut configuration.clusters, extensions.clusters);
    }

    let has_grpc = attachment::routes(cluster, gateway).any(is_grpc);
    let filters = order::sorted(filters, has_grpc, list(&envoy_proxy["filterOrder"]));
    configuration
        .listeners
        .insert(0, listener(cluster, gateway, filters, virtual_hosts));

    patches::apply(&mut configuration, cluster, gateway);
    configuration
}

fn is_grpc(route: &Value) -> bool {
    route["kind"] == "GRPCRoute"
}

fn add_missing(all: &mut Vec<Value>, more: Vec<Value>) {
    for one in more {
        if !all.contains(&one) {
            all.push(one);
        }
    }
}

/// [Buffers]
fn listener(
    cluster: &Cluster,
    gateway: &Value,
    filters: Vec<Value>,
    virtual_hosts: Vec<Value>,
) -> Value {
    let [section] = list(&gateway["spec"]["listeners"]) else {
        panic!("the model knows one listener")
    };

    let policy = attachment::policy(cluster, "ClientTrafficPolicy", gateway)
        .map_or(&Value::Null, |policy| &policy["spec"]);
    known(policy, "targetRefs connection http2");
    let buffer = bytes(&known(&policy["connection"], "bufferLimit")["bufferLimit"]);
    let http2 = known(
        &policy["http2"],
        "initialStreamWindowSize initialConnectionWindowSize",
    );

    let settings = json!({
        "use_remote_address": true,
        "merge_slashes": true,
        "path_with_escaped_slashes_action": "UNESCAPE_AND_REDIRECT",
        "common_http_protocol_options": {"headers_with_underscores_action": "REJECT_REQUEST"},
        "http2_protocol_options": {
            "max_concurrent_streams": 100,
            "initial_stream_window_size": bytes(&http2["initialStreamWindowSize"]).unwrap_or(64 << 10),
            "initial_connection_window_size": bytes(&http2["initialConnectionWindowSize"]).unwrap_or(1 << 20),
        },
    });
    json!({
        "name": format!("{}/{}/{}", namespace(gateway), name(gateway), text(&section["name"])),
        "per_connection_buffer_limit_bytes": buffer.unwrap_or(32 << 10),
        "default_filter_chain": {"filters": [connection_manager(filters, virtual_hosts, settings)]},
    })
}

/// [Cluster names] [Protocol] [Retries] Each route enables the filters of its policy.
fn routes(
    cluster: &Cluster,
    route: &Value,
    filters: &[Value],
    clusters: &mut Vec<Value>,
) -> Vec<Value> {
    let enabled =
        json!({"@type": "type.googleapis.com/envoy.config.route.v3.FilterConfig", "config": {}});
    let enabled: Value = filters
        .iter()
        .map(|filter| (text(&filter["name"]), enabled.clone()))
        .collect();

    let rules = list(&known(&route["spec"], "parentRefs hostnames rules")["rules"]);
    let of_rule = |(index, rule)| {
        let [backend] = list(&known(rule, "backendRefs")["backendRefs"]) else {
            panic!("the model doesn't know weights")
        };
        let service = cluster.get(
            "Service",
            namespace(route),
            text(&known(backend, "name port")["name"]),
        );
        let own = format!(
            "{}/{}/{}/rule/{index}",
            text(&route["kind"]).to_lowercase(),
            namespace(route),
            name(route)
        );
        clusters.push(service_cluster(
            &own,
            &host(service.expect("the route's Service")),
            is_grpc(route),
        ));
        // [Names]
        json!({"name": format!("{own}/match/0/*"), "match": {"prefix": "/"}, "route": {"cluster": own}, "typed_per_filter_config": enabled})
    };

    rules.iter().enumerate().map(of_rule).collect()
}
