//! The resources with which Istio and Envoy Gateway load a module, and their patches.

use crate::filter::{Filter, Host, NATIVE, is_named_idempotency};
use crate::node::Node;
use crate::placed::NodeAtPath;
use crate::plugin::{Plugin, looks_like_our_config};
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
    for module in modules(document, spec, path) {
        let start = module.config.map_or(module.settings.span(), Node::span);
        let plugin = Plugin::from_tree(module.config, start);
        if looks_like_our_config(&plugin.json) || is_named_idempotency(&module.settings) {
            found.push(Filter::new(
                name,
                module.host,
                module.path,
                module.settings,
                plugin,
            ));
        }
    }

    found
}

/// A module that a resource loads, which may be another filter.
struct Module<'n> {
    settings: Node,
    config: Option<&'n Node>,
    host: Host,
    path: String,
}

/// Lists the modules that a `WasmPlugin`, a `TrafficExtension` or an `EnvoyExtensionPolicy` loads.
fn modules<'n>(document: &Node, spec: &'n Node, path: &str) -> Vec<Module<'n>> {
    match document.text_field("kind") {
        Some("WasmPlugin") => vec![Module {
            settings: spec.clone(),
            config: spec.get("pluginConfig"),
            host: Host::Istio,
            path: format!("{path}spec"),
        }],
        Some("TrafficExtension") => {
            let Some(wasm) = spec.get("wasm") else {
                return Vec::new();
            };

            let mut settings = wasm.clone();
            if let Some(phase) = spec.get("phase") {
                settings.set("phase", phase.clone());
            }
            vec![Module {
                settings,
                config: wasm.get("pluginConfig"),
                host: Host::Istio,
                path: format!("{path}spec.wasm"),
            }]
        }
        _ => {
            let mut modules = Vec::new();
            for list in ["wasm", NATIVE] {
                for (index, module) in spec.list(list).iter().enumerate() {
                    modules.push(Module {
                        settings: module.clone(),
                        config: module.get("config"),
                        host: Host::EnvoyGateway,
                        path: format!("{path}spec.{list}[{index}]"),
                    });
                }
            }
            modules
        }
    }
}

/// Returns Envoy Gateway's name for a policy's filter.
pub fn filter_name(policy: &NodeAtPath, index: usize) -> String {
    format!(
        "envoy.filters.http.wasm/{}/wasm/{index}",
        policy_name(policy)
    )
}

/// Returns how Envoy Gateway's cluster names for a policy's backend begin. `NAMESPACE/GATEWAY/0`
/// follows.
pub fn backend_prefix(policy: &NodeAtPath, alias: &str) -> String {
    format!("{}/backend/{alias}/gateway/", policy_name(policy))
}

fn policy_name(policy: &NodeAtPath) -> String {
    format!(
        "envoyextensionpolicy/{}/{}",
        namespace(policy),
        policy.identity().0
    )
}

/// Returns the namespace of a resource, or `default` if it names none.
pub fn namespace(resource: &NodeAtPath) -> &str {
    let (_, namespace) = resource.identity();
    if namespace.is_empty() {
        "default"
    } else {
        namespace
    }
}

/// Changes the `settings` of Envoy Gateway's Wasm filters as `patch_settings` does. Native modules,
/// and each filter's `plugin`, stay as they are.
pub fn apply_patches(resources: &[NodeAtPath], filters: &mut [Filter]) {
    let policies = resources
        .iter()
        .filter(|resource| resource.kind() == "EnvoyExtensionPolicy");

    for policy in policies {
        for filter in filters.iter_mut() {
            if filter.path.starts_with(&policy.path)
                && filter.host == Host::EnvoyGateway
                && !filter.is_native
                && let Some(index) = filter.index_in_policy()
            {
                patch_settings(&mut filter.settings, &filter_name(policy, index), resources);
            }
        }
    }
}

/// Applies each operation whose `jsonPath` contains `filter_name`. The policy's target is ignored,
/// and `path` is taken as one name: `/a/b` is the member `a/b`.
fn patch_settings(settings: &mut Node, filter_name: &str, resources: &[NodeAtPath]) {
    let patches = resources
        .iter()
        .filter(|resource| resource.kind() == "EnvoyPatchPolicy");

    for operation in patches.flat_map(operations) {
        if let Some(json_path) = operation.text_field("jsonPath")
            && json_path.contains(filter_name)
            && let Some(path) = operation.text_field("path")
            && let Some(field) = path.strip_prefix('/')
        {
            apply_operation(settings, field, operation);
        }
    }
}

fn apply_operation(settings: &mut Node, field: &str, operation: &Node) {
    match (operation.text_field("op"), operation.get("value")) {
        (Some("test"), _) => {}
        (Some("add" | "replace") | None, Some(value)) => {
            let Span { file, line } = operation.span_at(&["path"]);
            settings.set(
                field,
                Node {
                    file,
                    line,
                    ..value.clone()
                },
            );
        }
        // The result of `copy` and `move` can't be seen here, so the earlier value counts no more.
        _ => settings.remove(field),
    }
}

/// The operations of an `EnvoyPatchPolicy`.
pub fn operations(policy: &NodeAtPath) -> impl Iterator<Item = &Node> {
    let patches = policy.node.list_at(&["spec", "jsonPatches"]);
    patches.iter().filter_map(|patch| patch.get("operation"))
}
