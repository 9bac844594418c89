//! Checks that mesh resources agree on names and namespaces.

use idempotency::config::RedisConfig;

use super::Report;
use crate::manifest::{Manifest, Node, Placed, backend_cluster, filter_name};

pub fn check(manifest: &Manifest, report: &mut Report) {
    for patch in manifest.of_kind("EnvoyPatchPolicy") {
        check_patches(manifest, patch, report);
    }
    for policy in manifest.of_kind("EnvoyExtensionPolicy").chain(manifest.of_kind("EnvoyPatchPolicy")) {
        let targets = policy.node.list_at(&["spec", "targetRefs"]).iter();
        for target in targets.chain(policy.node.at(&["spec", "targetRef"])) {
            check_target(manifest, policy, target, report);
        }
    }
    for filter in manifest.of_kind("EnvoyFilter") {
        check_envoy_filter(manifest, filter, report);
    }
}

/// Checks a store that uses `backends` of Envoy Gateway 1.10. Returns `false` if it names no backend in this file.
pub fn check_backend(
    manifest: &Manifest,
    redis: &RedisConfig,
    at: (&str, usize),
    report: &mut Report,
) -> bool {
    let (aliases, clusters): (Vec<&str>, Vec<String>) = backends(manifest).into_iter().unzip();
    let named = redis.cluster.as_str();
    if aliases.is_empty() || !(aliases.contains(&named) || named.starts_with("envoyextensionpolicy/")) {
        return false;
    }
    if redis.gateway.is_none() {
        report.error(
            "redis-cluster",
            at,
            "a cluster of spec.backends carries HTTP, and the link to Redis needs TCP",
            "set store.redis.gateway as in envoy/envoy-gateway/backends.yaml, or add the link as in redis.yaml",
        );
    } else if !clusters.contains(&redis.cluster) {
        report.error(
            "redis-cluster",
            at,
            format!("Envoy Gateway makes no cluster {named} of spec.backends, only {}", clusters.join(", ")),
            "give the whole name: an alias can't be resolved between requests",
        );
    }
    true
}

/// The alias and the cluster of each backend, for each Gateway that the file patches.
fn backends(manifest: &Manifest) -> Vec<(&str, String)> {
    let mut found = Vec::new();
    for policy in manifest.of_kind("EnvoyExtensionPolicy") {
        let backends = policy.node.list_at(&["spec", "backends"]);
        for alias in backends.iter().filter_map(|backend| backend.text_of("name")) {
            let clusters = manifest
                .of_kind("EnvoyPatchPolicy")
                .filter_map(|patch| backend_cluster(policy, alias, patch));
            found.extend(clusters.map(|cluster| (alias, cluster)));
        }
    }
    found
}

/// Patches must use Envoy Gateway's generated filter and listener names.
fn check_patches(manifest: &Manifest, patch: &Placed, report: &mut Report) {
    const GENERATED: &str = "envoy.filters.http.wasm/envoyextensionpolicy/";
    let mut names = Vec::new();
    for policy in manifest.of_kind("EnvoyExtensionPolicy") {
        let count = policy.node.list_at(&["spec", "wasm"]).len();
        names.extend((0..count).map(|index| filter_name(policy, index)));
    }
    let (_, namespace) = patch.identity();
    let gateway = patch.node.at(&["spec", "targetRef", "name"]).and_then(Node::text).unwrap_or_default();
    for entry in patch.node.list_at(&["spec", "jsonPatches"]) {
        let json_path = entry.at(&["operation", "jsonPath"]);
        let named = json_path.and_then(Node::text).and_then(|path| path.get(path.find(GENERATED)?..));
        let named = named.and_then(|rest| rest.split(['\'', '"']).next());
        if let (Some(node), Some(named)) = (json_path, named)
            && !names.is_empty()
            && !names.iter().any(|name| name == named)
        {
            report.error(
                "patch-target",
                (&patch.path, node.line),
                format!("the patch changes nothing: there is no filter {named}, only {}", names.join(", ")),
                "the name has the namespace and the name of the EnvoyExtensionPolicy",
            );
        }
        let listener = entry.get("name");
        if let Some((node, name)) = listener.and_then(|node| Some((node, node.text()?)))
            && let [in_namespace, of_gateway, _] = name.split('/').collect::<Vec<_>>().as_slice()
            && (*of_gateway != gateway || (!namespace.is_empty() && *in_namespace != namespace))
        {
            report.error(
                "patch-target",
                (&patch.path, node.line),
                format!(
                    "the patch changes nothing: {name} is not a listener of the Gateway {gateway} in {namespace}"
                ),
                "a listener is called NAMESPACE/GATEWAY/LISTENER",
            );
        }
    }
}

/// A policy must be in its target's namespace.
fn check_target(manifest: &Manifest, policy: &Placed, target: &Node, report: &mut Report) {
    let (kind, name) =
        (target.text_of("kind").unwrap_or_default(), target.text_of("name").unwrap_or_default());
    let (_, own) = policy.identity();
    let target =
        manifest.resources.iter().find(|resource| resource.kind() == kind && resource.identity().0 == name);
    let namespace = target.map(|target| target.identity().1).unwrap_or(own);
    if !own.is_empty() && !namespace.is_empty() && own != namespace {
        report.error(
            "namespace",
            (&policy.path, policy.node.line_at(&["metadata", "namespace"])),
            format!(
                "the {} is in {own}, and the {kind} {name} in {namespace}: it is attached to nothing",
                policy.kind()
            ),
            format!("set namespace: {namespace}"),
        );
    }
}

/// An `EnvoyFilter` applies to its own namespace, or to all if it is in Istio's root namespace.
fn check_envoy_filter(manifest: &Manifest, filter: &Placed, report: &mut Report) {
    const ROOT: &str = "istio-system";
    let (_, own) = filter.identity();
    let services = manifest.of_kind("VirtualService");
    let gateways = services.flat_map(|service| service.node.list_at(&["spec", "gateways"]));
    for namespace in gateways.filter_map(|gateway| Some(gateway.text()?.split_once('/')?.0)) {
        if !own.is_empty() && own != ROOT && own != namespace {
            report.error(
                "namespace",
                (&filter.path, filter.node.line_at(&["metadata", "namespace"])),
                format!("the EnvoyFilter is in {own}, and the gateway in {namespace}: it does not reach the gateway's pods"),
                format!("set namespace: {namespace}"),
            );
        }
    }
}
