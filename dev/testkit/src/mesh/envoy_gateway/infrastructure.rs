//! The pod that Envoy Gateway makes of an `EnvoyProxy`.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};

use crate::merge::parse_yaml;
use crate::mesh::configuration::{Configuration, Shutdown};
use crate::mesh::fields::{known, list, merge_messages, seconds, text, unknown};
use crate::mesh::kubernetes::Cluster;

/// Where the pods run, and where their Secrets are.
const CONTROLLER_NAMESPACE: &str = "envoy-gateway-system";

/// An Envoy with its bootstrap's resources only.
pub fn pod(cluster: &Cluster, envoy_proxy: &Value) -> Configuration {
    let kubernetes = &known(&envoy_proxy["provider"], "type kubernetes")["kubernetes"];
    let deployment = known(
        &known(kubernetes, "envoyDeployment")["envoyDeployment"],
        "replicas pod container",
    );
    let container = known(&deployment["container"], "env volumeMounts");
    let volumes = list(&known(&deployment["pod"], "volumes")["volumes"]);

    let mount = |mount: &Value| {
        known(mount, "name mountPath readOnly");
        let volume = volumes
            .iter()
            .find(|volume| volume["name"] == mount["name"])
            .expect("the mount's volume");
        let image = text(&known(&known(volume, "name image")["image"], "reference")["reference"]);
        let content = cluster
            .pull(image)
            .unwrap_or_else(|| panic!("the pod doesn't start: no image {image}"));
        (text(&mount["mountPath"]).to_owned(), content.to_owned())
    };

    let bootstrap = bootstrap(known(&envoy_proxy["bootstrap"], "type value"));
    let resources = known(&bootstrap["static_resources"], "listeners clusters");
    Configuration {
        listeners: list(&resources["listeners"]).to_vec(),
        clusters: list(&resources["clusters"]).to_vec(),
        bootstrap,
        extensions: BTreeMap::new(),
        env: cluster.environment(&container["env"], CONTROLLER_NAMESPACE),
        mounts: list(&container["volumeMounts"]).iter().map(mount).collect(),
        shutdown: shutdown(known(&envoy_proxy["shutdown"], "drainTimeout")),
    }
}

/// [Bootstrap]
fn bootstrap(change: &Value) -> Value {
    let runtime = json!({"re2.max_program_size.error_level": u32::MAX, "re2.max_program_size.warn_level": 1000});
    let mut bootstrap = json!({"layered_runtime": {"layers": [{"name": "global_config", "static_layer": runtime}]}});
    match change["type"].as_str() {
        None if change.is_null() => {}
        Some("Merge") => merge_messages(&mut bootstrap, &parse_yaml(text(&change["value"]))),
        _ => unknown("bootstrap", change),
    }
    bootstrap
}

/// [Drain] [Kill]
fn shutdown(settings: &Value) -> Shutdown {
    let limit = seconds(&settings["drainTimeout"]).unwrap_or(Duration::from_secs(60));
    Shutdown {
        request: "/healthcheck/fail",
        drain_time: limit,
        limit,
        uncounted: &["admin", "worker"],
    }
}
