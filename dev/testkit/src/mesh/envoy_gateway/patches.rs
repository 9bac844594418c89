//! The patches of `EnvoyPatchPolicy` resources, which are taken to be enabled.

use serde_json::Value;
use serde_json_path::JsonPath;

use super::attachment::targets;
use crate::mesh::configuration::Configuration;
use crate::mesh::fields::{known, list, text, unknown};
use crate::mesh::kubernetes::Cluster;

/// [Patches] One that finds nothing is left out.
pub fn apply(configuration: &mut Configuration, cluster: &Cluster, gateway: &Value) {
    let policies = cluster
        .all("EnvoyPatchPolicy")
        .filter(|policy| targets(policy, gateway));
    for patch in policies.flat_map(|policy| {
        list(&known(&policy["spec"], "targetRef type jsonPatches")["jsonPatches"])
    }) {
        let operation = known(
            &known(patch, "type name operation")["operation"],
            "op path jsonPath value",
        );
        let resources = match (text(&patch["type"]), text(&operation["op"])) {
            ("type.googleapis.com/envoy.config.listener.v3.Listener", "add") => {
                &mut configuration.listeners
            }
            ("type.googleapis.com/envoy.config.cluster.v3.Cluster", "add") => {
                &mut configuration.clusters
            }
            _ => unknown("patch", patch),
        };

        if text(&operation["path"]).is_empty() && operation["jsonPath"].is_null() {
            resources.push(operation["value"].clone());
        } else if let Some(resource) = resources
            .iter_mut()
            .find(|resource| resource["name"] == patch["name"])
        {
            add(resource, operation);
        }
    }
}

fn add(resource: &mut Value, operation: &Value) {
    let places =
        JsonPath::parse(operation["jsonPath"].as_str().unwrap_or("$")).expect("a JSONPath");
    let places: Vec<String> = places
        .query_located(resource)
        .locations()
        .map(|place| place.to_json_pointer())
        .collect();

    for place in places {
        let path = place + text(&operation["path"]);
        create_parents(resource, &path);
        let patch = serde_json::json!([{"op": "add", "path": path, "value": operation["value"]}]);
        let patch: json_patch::Patch = serde_json::from_value(patch).expect("a JSON Patch");
        json_patch::patch(resource, &patch).unwrap_or_else(|error| panic!("{operation}: {error}"));
    }
}

/// [Patches] Unlike JSON Patch, Envoy Gateway creates the objects on the way to `path`.
fn create_parents(resource: &mut Value, path: &str) {
    let Some((parent, _)) = path.rsplit_once('/') else {
        return;
    };
    if resource.pointer(parent).is_some() {
        return;
    }

    create_parents(resource, parent);
    let (grandparent, field) = parent.rsplit_once('/').expect("a JSON pointer");
    resource.pointer_mut(grandparent).expect("the parent")[field] = serde_json::json!({});
}
