//! The parts of Envoy's configuration that both control planes build alike.

use serde_json::{Value, json};

pub const HCM: &str = "envoy.filters.network.http_connection_manager";
pub const WASM_TYPE: &str = "type.googleapis.com/envoy.extensions.filters.http.wasm.v3.Wasm";
pub const RBAC_TYPE: &str = "type.googleapis.com/envoy.extensions.filters.http.rbac.v3.RBAC";
pub const V8: &str = "envoy.wasm.runtime.v8";
/// The header of the requests that [`authorization`] denies.
pub const REVOKED: &str = "x-revoked";

/// One of Envoy's HTTP filters, by the end of its name and its message.
pub fn http_filter(name: &str, message: &str, mut config: Value) -> Value {
    config["@type"] = json!(format!(
        "type.googleapis.com/envoy.extensions.filters.http.{name}.v3.{message}"
    ));
    json!({"name": format!("envoy.filters.http.{name}"), "typed_config": config})
}

/// Stands for the authorization policies that every workload is taken to have.
pub fn authorization() -> Value {
    let revoked = json!({"permissions": [{"any": true}], "principals": [{"header": {"name": REVOKED, "present_match": true}}]});
    http_filter(
        "rbac",
        "RBAC",
        json!({"rules": {"action": "DENY", "policies": {"revoked": revoked}}}),
    )
}

pub fn string_value(configuration: &Value) -> Value {
    json!({"@type": "type.googleapis.com/google.protobuf.StringValue", "value": configuration.to_string()})
}

pub fn internal_listeners() -> Value {
    json!({
        "name": "envoy.bootstrap.internal_listener",
        "typed_config": {"@type": "type.googleapis.com/envoy.extensions.bootstrap.internal_listener.v3.InternalListener"},
    })
}

/// The network filter of an HTTP listener, with `settings` beside its filters and routes.
pub fn connection_manager(
    filters: Vec<Value>,
    virtual_hosts: Vec<Value>,
    mut settings: Value,
) -> Value {
    settings["@type"] = json!(
        "type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager"
    );
    settings["stat_prefix"] = json!("ingress");
    settings["normalize_path"] = json!(true);
    settings["http_filters"] = json!(filters);
    settings["route_config"] = json!({"virtual_hosts": virtual_hosts, "validate_clusters": false, "ignore_port_in_host_matching": true});
    json!({"name": HCM, "typed_config": settings})
}

/// A cluster of the endpoints of the Service with this host name.
pub fn service_cluster(name: &str, host: &str, is_http2: bool) -> Value {
    let mut cluster = json!({
        "name": name,
        "type": "EDS",
        "eds_cluster_config": {"service_name": host},
        "connect_timeout": "10s",
        "lb_policy": "LEAST_REQUEST",
    });
    if is_http2 {
        cluster["typed_extension_protocol_options"] = json!({"envoy.extensions.upstreams.http.v3.HttpProtocolOptions": {
            "@type": "type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions",
            "explicit_http_config": {"http2_protocol_options": {}},
        }});
    }
    cluster
}
