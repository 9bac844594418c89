//! Istio: what `istiod` and the agent in the pod make of the resources.

mod agent;
mod attachment;
mod clusters;
mod envoy_filter;
mod plugins;
mod routes;

use serde_json::{Value, json};

use self::plugins::Phase;
use super::configuration::Configuration;
use super::fields::{known, unknown};
use super::kubernetes::Cluster;
use super::workload::{Role, Workload};
use super::xds::{authorization, connection_manager, http_filter};

pub fn translate(cluster: &Cluster, workload: &Workload) -> Configuration {
    attachment::refuse_unmodelled_policies(cluster, workload);
    let proxy_config = agent::proxy_config(workload);
    let plugins = plugins::attached(cluster, workload);
    let envoy_filters = envoy_filter::attached(cluster, workload);

    let mut configuration = Configuration {
        bootstrap: agent::bootstrap(&proxy_config),
        listeners: vec![listener(cluster, workload, &plugins, &proxy_config)],
        clusters: clusters::all(cluster, workload, &envoy_filters),
        extensions: plugins
            .iter()
            .map(|plugin| (plugin.name.clone(), plugin.config.clone()))
            .collect(),
        env: workload.env.clone(),
        mounts: workload.mounts.clone(),
        shutdown: agent::shutdown(workload, &proxy_config),
    };

    envoy_filter::patch(&mut configuration, workload.role, &envoy_filters);
    clusters::restore_local_address(cluster, workload, &mut configuration.listeners[0]);
    configuration
        .extensions
        .values_mut()
        .for_each(|config| agent::download(cluster, config));
    configuration
}

fn listener(
    cluster: &Cluster,
    workload: &Workload,
    plugins: &[plugins::Plugin],
    proxy_config: &Value,
) -> Value {
    let (buffer, window) = limits(workload.role, &proxy_config["connectionSettings"]);
    // [Expect]
    let mut settings = json!({
        "proxy_100_continue": true,
        "stream_idle_timeout": "0s",
        "use_remote_address": workload.role == Role::Gateway,
    });
    if let Some(window) = window {
        settings["http2_protocol_options"] = json!({"initial_stream_window_size": window, "initial_connection_window_size": 1 << 20});
    }

    let http = connection_manager(
        http_filters(workload.role, plugins),
        routes::virtual_hosts(cluster, workload),
        settings,
    );
    let filters: Vec<Value> = clusters::original_destination(cluster, workload)
        .into_iter()
        .chain([http])
        .collect();

    // [Names]
    let chain_name =
        (workload.role == Role::Waypoint).then(|| clusters::inbound(cluster, workload));
    json!({
        "traffic_direction": if workload.role == Role::Gateway { "OUTBOUND" } else { "INBOUND" },
        "per_connection_buffer_limit_bytes": buffer,
        "filter_chains": [{"name": chain_name, "filters": filters}],
    })
}

/// [Order]
fn http_filters(role: Role, plugins: &[plugins::Plugin]) -> Vec<Value> {
    let of = |phase| {
        plugins
            .iter()
            .filter(|plugin| plugin.phase == phase)
            .map(plugins::Plugin::filter)
            .collect::<Vec<_>>()
    };
    let security = [of(Phase::Authn), of(Phase::Authz), vec![authorization()]].concat();
    let late = [of(Phase::Stats), of(Phase::Unspecified)].concat();
    let of_routes = vec![
        http_filter("fault", "HTTPFault", json!({})),
        http_filter("cors", "Cors", json!({})),
    ];
    let router = vec![http_filter("router", "Router", json!({}))];

    if role == Role::Waypoint {
        [security, of_routes, late, router]
    } else {
        [security, late, of_routes, router]
    }
    .concat()
}

/// [Buffers] The listener's buffer and the window of an HTTP/2 stream, unless they are Envoy's
/// defaults.
fn limits(role: Role, settings: &Value) -> (Option<u64>, Option<u64>) {
    known(
        settings,
        "profile listenerPerConnectionBufferLimitBytes http2InitialStreamWindowSize",
    );
    let is_edge = match settings["profile"].as_str() {
        None => false,
        Some("EDGE") => role == Role::Gateway,
        Some(_) => unknown("profile", &settings["profile"]),
    };

    let buffer = settings["listenerPerConnectionBufferLimitBytes"]
        .as_u64()
        .filter(|_| role == Role::Gateway);
    let window = settings["http2InitialStreamWindowSize"].as_u64();
    (
        buffer.or(is_edge.then_some(32 << 10)),
        window.or(is_edge.then_some(64 << 10)),
    )
}
