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
#[derive(Debug)]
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
    /// The EnvoyFilter patch operation that inserts the filter, and its line.
    pub insertion: Option<(String, Span)>,
    /// The `ExtensionWithMatcher` around it.
    pub matcher: Option<Node>,
}

impl Filter {
    /// A plugin configuration that no module is loaded with in this file.
    pub(super) fn alone(name: &str, path: String, plugin: Plugin) -> Self {
        Self::new(name, Host::None, path, Node::NULL, plugin)
    }

    /// A filter whose place in a chain is not known.
    pub fn new(name: &str, host: Host, path: String, settings: Node, plugin: Plugin) -> Self {
        let (name, is_native) = (name.to_owned(), path.contains(&format!("spec.{NATIVE}[")));
        Self {
            name,
            host,
            is_native,
            path,
            settings,
            plugin,
            chain: None,
            insertion: None,
            matcher: None,
        }
    }

    /// The native module has no such role, so its loader gets to refuse it.
    pub(super) fn is_reader(&self) -> bool {
        !self.is_native && is_body_reader(&self.plugin.json)
    }

    /// Its index in the list of an `EnvoyExtensionPolicy`.
    pub fn index_in_policy(&self) -> Option<usize> {
        self.path.rsplit(['[', ']']).nth(1)?.parse().ok()
    }
}

/// Whether any identifier of the module contains this filter's name.
pub fn names_us(settings: &Node) -> bool {
    let names = [
        "name",
        "root_id",
        "rootID",
        "pluginName",
        "filter_name",
        "url",
    ];
    let sources = [
        settings
            .at(&["vm_config", "code", "local", "filename"])
            .and_then(Node::text),
        settings
            .at(&["vm_config", "code", "remote", "http_uri", "uri"])
            .and_then(Node::text),
        settings.at(&["code", "image", "url"]).and_then(Node::text),
        settings.at(&["code", "http", "url"]).and_then(Node::text),
    ];
    let names = names.map(|name| settings.text_field(name));
    names
        .iter()
        .chain(&sources)
        .flatten()
        .any(|name| name.contains("idempotency"))
}
