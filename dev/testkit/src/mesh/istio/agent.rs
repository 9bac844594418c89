//! The agent in the pod: it writes the bootstrap, downloads modules, and stops Envoy.

use std::time::Duration;

use serde_json::{Value, json};

use crate::merge::parse_yaml;
use crate::mesh::configuration::Shutdown;
use crate::mesh::fields::{known, seconds, text};
use crate::mesh::kubernetes::Cluster;
use crate::mesh::workload::{Role, Workload};
use crate::mesh::xds::{RBAC_TYPE, internal_listeners};

pub fn proxy_config(workload: &Workload) -> Value {
    let config = workload.annotations["proxy.istio.io/config"]
        .as_str()
        .map_or(Value::Null, parse_yaml);
    known(
        &config,
        "terminationDrainDuration runtimeValues connectionSettings",
    );
    config
}

/// [Bootstrap]
pub fn bootstrap(proxy_config: &Value) -> Value {
    let mut runtime = json!({
        "re2.max_program_size.error_level": 32768,
        // Stands for `path_normalization_by_default` in Istio's build of Envoy.
        "http_connection_manager.normalize_path": 100,
    });
    for (key, value) in proxy_config["runtimeValues"]
        .as_object()
        .into_iter()
        .flatten()
    {
        runtime[key] = text(value)
            .parse::<bool>()
            .map_or_else(|_| value.clone(), Value::Bool);
    }
    json!({
        "bootstrap_extensions": [internal_listeners()],
        "layered_runtime": {"layers": [{"name": "global config", "static_layer": runtime}]},
    })
}

/// [Download]
pub fn download(cluster: &Cluster, filter: &mut Value) {
    let plugin = &filter["config"];
    let Some(remote) = plugin.pointer("/vm_config/code/remote") else {
        return;
    };
    let source = known(
        &known(remote, "http_uri sha256")["http_uri"],
        "uri cluster timeout",
    );
    match cluster.pull(text(&source["uri"])) {
        Some(file) => filter["config"]["vm_config"]["code"] = json!({"local": {"filename": file}}),
        None if plugin["failure_policy"] == "FAIL_OPEN" => *filter = json!({"@type": RBAC_TYPE}),
        None => *filter = json!({"@type": RBAC_TYPE, "rules": {}}),
    }
}

/// [Drain] [Kill]
pub fn shutdown(workload: &Workload, proxy_config: &Value) -> Shutdown {
    let limit =
        seconds(&proxy_config["terminationDrainDuration"]).unwrap_or(Duration::from_secs(5));
    let is_sidecar = workload.role == Role::Sidecar;
    Shutdown {
        request: if is_sidecar {
            "/drain_listeners?inboundonly&graceful"
        } else {
            "/drain_listeners?graceful"
        },
        drain_time: Duration::from_secs(45),
        limit: limit.min(workload.grace_period),
        uncounted: &["listener.admin.", "worker_", "listener.envoy_internal_"],
    }
}
