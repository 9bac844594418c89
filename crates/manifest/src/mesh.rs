//! The resources with which Istio and Envoy Gateway load a module, and their patches.

use crate::filter::{Filter, Host, NATIVE, names_us};
use crate::node::Node;
use crate::placed::Placed;
use crate::plugin::{Plugin, is_ours};
use crate::span::Span;

/// Finds the instances of this filter in a resource.
pub fn filters(document: &Node, path: &str) -> Vec<Filter> {
    let Some(spec) = document.get("spec") else {
        return Vec::new();
    };
    let name = document
        .at(&["metadata", "name"])
        .and_then(Node::text)
        .unwrap_or("wasm");
    let mut found = Vec::new();
    let mut take = |settings: Node, config: Option<&Node>, host: Host, path: String| {
        let plugin = Plugin::tree(config, config.map_or(settings.span(), Node::span));
        if is_ours(&plugin.json) || names_us(&settings) {
            found.push(Filter::new(name, host, path, settings, plugin));
        }
    };
    match document.text_field("kind") {
        Some("WasmPlugin") => {
            take(
                spec.clone(),
                spec.get("pluginConfig"),
                Host::Istio,
                format!("{path}spec"),
            );
        }
        Some("TrafficExtension") => {
            let Some(wasm) = spec.get("wasm") else {
                return found;
            };
            let mut settings = wasm.clone();
            if let Some(phase) = spec.get("phase") {
                settings.set("phase", phase.clone());
            }
            take(
                settings,
                wasm.get("pluginConfig"),
                Host::Istio,
                format!("{path}spec.wasm"),
            );
        }
        _ => {
            for list in ["wasm", NATIVE] {
                for (index, module) in spec.list(list).iter().enumerate() {
                    let path = format!("{path}spec.{list}[{index}]");
                    take(
                        module.clone(),
                        module.get("config"),
                        Host::EnvoyGateway,
                        path,
                    );
                }
            }
        }
    }
    found
}

/// Returns Envoy Gateway's name for a policy's filter.
pub fn filter_name(policy: &Placed, index: usize) -> String {
    format!(
        "envoy.filters.http.wasm/{}/wasm/{index}",
        policy_name(policy)
    )
}

/// Returns how Envoy Gateway's cluster names for a policy's backend begin. `NAMESPACE/GATEWAY/0` follows.
pub fn backend_prefix(policy: &Placed, alias: &str) -> String {
    format!("{}/backend/{alias}/gateway/", policy_name(policy))
}

fn policy_name(policy: &Placed) -> String {
    format!(
        "envoyextensionpolicy/{}/{}",
        namespace(policy),
        policy.identity().0
    )
}

/// The namespace of a resource, where `kubectl` is given none.
pub fn namespace(resource: &Placed) -> &str {
    let (_, namespace) = resource.identity();
    if namespace.is_empty() {
        "default"
    } else {
        namespace
    }
}

/// Applies the patches of an `EnvoyPatchPolicy` to each filter's settings.
pub fn apply_patches(resources: &[Placed], filters: &mut [Filter]) {
    let policies = resources
        .iter()
        .filter(|resource| resource.kind() == "EnvoyExtensionPolicy");
    for policy in policies {
        for filter in filters
            .iter_mut()
            .filter(|filter| filter.path.starts_with(&policy.path))
        {
            let Some(name) = filter
                .index_in_policy()
                .map(|index| filter_name(policy, index))
            else {
                continue;
            };
            if filter.host != Host::EnvoyGateway || filter.is_native {
                continue;
            }
            for operation in resources
                .iter()
                .filter(|patch| patch.kind() == "EnvoyPatchPolicy")
                .flat_map(operations)
            {
                let is_its = operation
                    .text_field("jsonPath")
                    .is_some_and(|path| path.contains(&name));
                let member = operation
                    .text_field("path")
                    .and_then(|path| path.strip_prefix('/'));
                if let (true, Some(member), Some(value)) = (is_its, member, operation.get("value"))
                {
                    let Span { file, line } = operation.span_at(&["path"]);
                    filter.settings.set(
                        member,
                        Node {
                            file,
                            line,
                            ..value.clone()
                        },
                    );
                }
            }
        }
    }
}

/// The operations of an `EnvoyPatchPolicy`.
pub fn operations(policy: &Placed) -> impl Iterator<Item = &Node> {
    let patches = policy.node.list_at(&["spec", "jsonPatches"]);
    patches.iter().filter_map(|patch| patch.get("operation"))
}
