//! Which resources of Envoy Gateway apply to a Gateway and to its routes.

use serde_json::Value;

use crate::mesh::fields::{known, list, name, namespace, text, unknown};
use crate::mesh::kubernetes::Cluster;

/// [Selector] The `spec` of the Gateway's `EnvoyProxy`, or null. The class is taken to have none,
/// so `mergeType` changes nothing.
pub fn envoy_proxy<'a>(cluster: &'a Cluster, gateway: &'a Value) -> &'a Value {
    let infrastructure = &known(
        &gateway["spec"],
        "gatewayClassName listeners infrastructure",
    )["infrastructure"];
    let Some(reference) = known(infrastructure, "parametersRef").get("parametersRef") else {
        return &Value::Null;
    };
    let proxy = cluster.get("EnvoyProxy", namespace(gateway), text(&reference["name"]));
    known(
        &proxy.expect("the Gateway's EnvoyProxy")["spec"],
        "mergeType filterOrder bootstrap provider dynamicModules shutdown",
    )
}

pub fn routes<'a>(cluster: &'a Cluster, gateway: &'a Value) -> impl Iterator<Item = &'a Value> {
    cluster.all("HTTPRoute GRPCRoute").filter(|route| {
        let names_it = |parent| known(parent, "name")["name"] == name(gateway);
        namespace(route) == namespace(gateway)
            && list(&route["spec"]["parentRefs"]).iter().any(names_it)
    })
}

/// [Several policies] The oldest is the only one that applies.
pub fn policy<'a>(cluster: &'a Cluster, kind: &'static str, target: &Value) -> Option<&'a Value> {
    cluster.all(kind).find(|policy| targets(policy, target))
}

/// [Namespace] [Target]
pub fn targets(policy: &Value, target: &Value) -> bool {
    let mut references = list(&policy["spec"]["targetRefs"])
        .iter()
        .chain(policy["spec"].get("targetRef"));
    namespace(policy) == namespace(target)
        && references.any(|reference| {
            if known(reference, "group kind name")["group"] != "gateway.networking.k8s.io" {
                unknown("target", reference);
            }
            reference["kind"] == target["kind"] && reference["name"] == name(target)
        })
}
