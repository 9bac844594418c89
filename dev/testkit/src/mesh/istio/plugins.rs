//! The filters of `WasmPlugin` and `TrafficExtension` resources.

use std::cmp::Reverse;

use serde_json::{Value, json};

use super::attachment::{attaches, is_in_root};
use crate::mesh::fields::{known, list, name, namespace, text, unknown};
use crate::mesh::kubernetes::Cluster;
use crate::mesh::workload::{Role, Workload};
use crate::mesh::xds::{RBAC_TYPE, V8, WASM_TYPE, string_value};

const PLACE: &str = "selector targetRefs match phase priority";
const WASM: &str = "url sha256 imagePullPolicy pluginName pluginConfig type failStrategy vmConfig";

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    Authn,
    Authz,
    Stats,
    Unspecified,
}

pub struct Plugin {
    pub name: String,
    pub phase: Phase,
    pub config: Value,
}

impl Plugin {
    /// [Download]
    pub fn filter(&self) -> Value {
        json!({"name": self.name, "config_discovery": {
            "config_source": {"ads": {}, "initial_fetch_timeout": "0s"},
            "type_urls": [WASM_TYPE, RBAC_TYPE],
        }})
    }
}

/// [Order among extensions]
pub fn attached(cluster: &Cluster, workload: &Workload) -> Vec<Plugin> {
    let mut resources: Vec<&Value> = cluster.all("WasmPlugin TrafficExtension").collect();
    resources.retain(|resource| {
        let labels = &known(&resource["spec"]["selector"], "matchLabels")["matchLabels"];
        attaches(resource, labels, workload)
            && matches_traffic(list(&resource["spec"]["match"]), workload.role)
    });
    resources.sort_by_key(|resource| {
        (
            Reverse(resource["spec"]["priority"].as_i64()),
            is_in_root(resource),
        )
    });
    resources.into_iter().map(plugin).collect()
}

/// [Match]
fn matches_traffic(selectors: &[Value], role: Role) -> bool {
    let matches = |selector: &Value| match text(&known(selector, "mode")["mode"]) {
        "" | "UNDEFINED" | "CLIENT_AND_SERVER" => true,
        "CLIENT" => role == Role::Gateway,
        "SERVER" => role != Role::Gateway,
        _ => unknown("mode", selector),
    };
    selectors.is_empty() || selectors.iter().any(matches)
}

fn plugin(resource: &Value) -> Plugin {
    let spec = &resource["spec"];
    let (wasm, suffix, unspecified) = if resource["kind"] == "WasmPlugin" {
        (
            known(spec, &format!("{PLACE} {WASM}")),
            "~istio-translated-wasmplugin",
            "UNSPECIFIED_PHASE",
        )
    } else {
        (
            known(&known(spec, &format!("{PLACE} wasm"))["wasm"], WASM),
            "",
            "UNSPECIFIED",
        )
    };
    let phase = match text(&spec["phase"]) {
        "AUTHN" => Phase::Authn,
        "AUTHZ" => Phase::Authz,
        "STATS" => Phase::Stats,
        other if other.is_empty() || other == unspecified => Phase::Unspecified,
        _ => unknown("phase", &spec["phase"]),
    };
    let own = format!("{}.{}{suffix}", namespace(resource), name(resource));
    Plugin {
        name: format!("extensions.istio.io/trafficextension/{own}"),
        phase,
        config: wasm_filter(&own, wasm),
    }
}

/// [VM] [Failure policy] [Configuration]
fn wasm_filter(name: &str, wasm: &Value) -> Value {
    if !matches!(text(&wasm["type"]), "" | "HTTP") {
        unknown("type", &wasm["type"]);
    }
    let policy = match text(&wasm["failStrategy"]) {
        "" | "FAIL_CLOSE" => "FAIL_CLOSED",
        same @ ("FAIL_OPEN" | "FAIL_RELOAD") => same,
        _ => unknown("strategy", &wasm["failStrategy"]),
    };
    json!({"@type": WASM_TYPE, "config": {
        "name": name,
        "root_id": text(&wasm["pluginName"]),
        "failure_policy": policy,
        "configuration": wasm.get("pluginConfig").map(string_value),
        "vm_config": {
            "runtime": V8,
            "code": {"remote": {"http_uri": {"uri": wasm["url"], "cluster": "_", "timeout": "30s"}}},
            "environment_variables": environment(list(&known(&wasm["vmConfig"], "env")["env"])),
        },
    }})
}

/// [Environment]
fn environment(variables: &[Value]) -> Option<Value> {
    let (mut inline, mut of_host) = (json!({}), vec![]);
    for variable in variables {
        let name = text(&known(variable, "name value valueFrom")["name"]);
        match text(&variable["valueFrom"]) {
            "" | "INLINE" => inline[name] = json!(text(&variable["value"])),
            "HOST" => of_host.push(name),
            _ => unknown("source", variable),
        }
    }
    (!variables.is_empty()).then(|| json!({"key_values": inline, "host_env_keys": of_host}))
}
