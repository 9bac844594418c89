//! An instance of the module, and the kind of resource that loads it.

use idempotency::config::is_body_reader;

use crate::node::Node;
use crate::plugin::Plugin;
use crate::span::Span;

/// The `EnvoyExtensionPolicy` field for native modules.
pub const NATIVE: &str = "dynamicModule";

/// The kind of resource that loads the module, which determines the available Envoy settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Host {
    /// The configuration is not part of a manifest.
    None,
    /// Envoy's own `envoy.filters.http.wasm` or `envoy.filters.http.dynamic_modules`.
    Envoy,
    /// Istio's `WasmPlugin` or `TrafficExtension`.
    Istio,
    /// Envoy Gateway's `EnvoyExtensionPolicy`, with what an `EnvoyPatchPolicy` adds.
    EnvoyGateway,
}

/// One instance of the module.
#[derive(Debug, Clone)]
pub struct Filter {
    pub name: String,
    pub host: Host,
    /// The module is an Envoy dynamic module, not Wasm.
    pub is_native: bool,
    pub path: String,
    /// Envoy's `PluginConfig`, or its equivalent in a mesh resource.
    pub settings: Node,
    pub plugin: Plugin,
    /// The index of the chain in the manifest, and the position in that chain.
    pub chain: Option<(usize, usize)>,
    /// Whether this is a further chain's instance of a filter that several load by ECDS. It has the
    /// `path` of the first.
    pub is_copy: bool,
    /// The EnvoyFilter patch operation that inserts the filter, and its line.
    pub insertion: Option<(String, Span)>,
    /// The `ExtensionWithMatcher` around the filter.
    pub matcher: Option<Node>,
}

impl Filter {
    /// Wraps a plugin configuration that no module in this file is loaded with.
    pub(super) fn alone(name: &str, path: String, plugin: Plugin) -> Self {
        Self::new(name, Host::None, path, Node::NULL, plugin)
    }

    /// Creates a filter whose position in a chain is not known yet.
    pub fn new(name: &str, host: Host, path: String, settings: Node, plugin: Plugin) -> Self {
        let is_native = path.contains(&format!("spec.{NATIVE}["));
        Self {
            name: name.to_owned(),
            host,
            is_native,
            path,
            settings,
            plugin,
            chain: None,
            is_copy: false,
            insertion: None,
            matcher: None,
        }
    }

    /// Whether the instance is a body reader, which stands in front of the filter and copies
    /// request bodies for it. The native module has no such role, so it counts as a filter, and its
    /// loader refuses the setting.
    pub(super) fn is_reader(&self) -> bool {
        !self.is_native && is_body_reader(&self.plugin.json)
    }

    /// The filter's index in the list of an `EnvoyExtensionPolicy`, read from the end of its path,
    /// as in `spec.wasm[1]`.
    pub fn index_in_policy(&self) -> Option<usize> {
        self.path.rsplit(['[', ']']).nth(1)?.parse().ok()
    }
}

/// Whether a module's name, ID, file or URL contains `idempotency`.
pub fn is_named_idempotency(settings: &Node) -> bool {
    const IDENTIFIERS: [&[&str]; 10] = [
        &["name"],
        &["root_id"],
        &["rootID"],
        &["pluginName"],
        &["filter_name"],
        &["url"],
        &["vm_config", "code", "local", "filename"],
        &["vm_config", "code", "remote", "http_uri", "uri"],
        &["code", "image", "url"],
        &["code", "http", "url"],
    ];

    IDENTIFIERS
        .iter()
        .filter_map(|path| settings.at(path)?.text())
        .any(|identifier| identifier.contains("idempotency"))
}
