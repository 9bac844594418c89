//! Walks through a configuration of Envoy, and collects its listeners, clusters, routes and
//! filters.

use std::rc::Rc;

use super::{Chain, Discovery, Manifest};
use crate::filter::{Filter, Host, is_named_idempotency};
use crate::keys::Keys;
use crate::node::{Node, Value};
use crate::placed::{NodeAtPath, join};
use crate::plugin::{Plugin, looks_like_our_config};
use crate::span::Span;

impl Manifest {
    /// Records what matters to the filter in `node` and in everything below it.
    pub(super) fn walk<'n>(&mut self, node: &'n Node, path: &str, ancestors: &Ancestors<'n>) {
        let mut ancestors = ancestors.clone();

        match &node.value {
            Value::Map(members) => {
                self.collect_resources(node, path, &mut ancestors);
                self.collect_bootstrap(node, path);
                self.collect_chain(node, path, &mut ancestors);
                self.collect_extension(node, path, &mut ancestors);

                for (name, member) in members.iter().filter(|(_, member)| is_container(member)) {
                    let path = join(path, name);
                    match Keys::Fields.below(node, name, member) {
                        Keys::Fields => self.walk(member, &path, &ancestors),
                        Keys::Names => self.walk_named(member, &path, &ancestors),
                        Keys::Data => {}
                    }
                }
            }
            Value::List(items) => {
                let in_chain = path.ends_with("http_filters") || path.ends_with("httpFilters");
                for (index, item) in items.iter().enumerate() {
                    if in_chain {
                        ancestors.position_in_chain = Some(index);
                    }
                    self.walk(item, &format!("{path}[{index}]"), &ancestors);
                }
            }
            Value::Null | Value::Bool(_) | Value::Integer(_) | Value::Float(_) | Value::Text(_) => {
            }
        }
    }

    /// Walks the messages of a map, whose keys are no fields.
    fn walk_named<'n>(&mut self, map: &'n Node, path: &str, ancestors: &Ancestors<'n>) {
        for (name, message) in map.members() {
            self.walk(message, &join(path, name), ancestors);
        }
    }

    /// Records the node if it is a listener, a cluster, a route table or a resource of ECDS, and
    /// notes a listener in `ancestors`. Clears `is_closed` if the node names an xDS server.
    fn collect_resources(&mut self, node: &Node, path: &str, ancestors: &mut Ancestors<'_>) {
        let placed = || NodeAtPath {
            path: path.to_owned(),
            node: node.clone(),
        };

        if is_listener(node) {
            self.listeners.push(placed());
            ancestors.listener = Some(Rc::new(placed()));
        } else if is_cluster(node) {
            let name = node.text_field("name").unwrap_or_default().to_owned();
            self.cluster_names
                .entry(name)
                .or_insert(self.clusters.len());
            self.clusters.push(placed());
        } else if node.has_type(".TypedExtensionConfig")
            && let Some(name) = node.text_field("name")
        {
            self.extension_configs
                .entry(name.to_owned())
                .or_insert_with(|| node.clone());
        }

        if node.get("virtual_hosts").is_some()
            || node.text_field("applyTo").is_some_and(is_route_patch)
        {
            self.routes.push(placed());
        }

        // An xDS server can supply resources that the file lacks.
        if node.get("config_source").is_some_and(is_xds_server) || is_xds_server(node) {
            self.is_closed = false;
        }
    }

    /// Records the settings of a bootstrap in the node.
    fn collect_bootstrap(&mut self, node: &Node, path: &str) {
        // A /config_dump has the bootstrap as a field, and an EnvoyFilter as a patch.
        if let Some(bootstrap) = node.get("bootstrap") {
            self.record_header_prefix(bootstrap, &join(path, "bootstrap"));
        }
        if node.text_field("applyTo") == Some("BOOTSTRAP")
            && let Some(patch) = node.at(&["patch", "value"])
        {
            self.record_header_prefix(patch, &join(&join(path, "patch"), "value"));
        }

        if let Some(extensions) = node.get("bootstrap_extensions") {
            self.extensions = Some(NodeAtPath {
                path: join(path, "bootstrap_extensions"),
                node: extensions.clone(),
            });
        }
    }

    /// Records the node if it is a chain of HTTP filters, or an entry that loads a filter by ECDS.
    /// Notes a chain, and the operation of a patch, in `ancestors` for the filters below.
    fn collect_chain<'n>(&mut self, node: &'n Node, path: &str, ancestors: &mut Ancestors<'n>) {
        if let Some(operation) = node.at(&["patch", "operation"]) {
            ancestors.insertion = Some((operation.text().unwrap_or_default(), operation.span()));
        }

        if node.get("http_filters").is_some() {
            ancestors.chain = Some(self.chains.len());
            self.chains.push(Chain {
                path: path.to_owned(),
                manager: node.clone(),
                listener: ancestors.listener.clone(),
            });
        }

        if let Some(name) = node.text_field("name")
            && node.get("config_discovery").is_some()
        {
            let discovery = Discovery {
                chain: ancestors.chain.zip(ancestors.position_in_chain),
                insertion: ancestors.insertion(),
            };
            self.discoveries.entry(name.to_owned()).or_insert(discovery);
        }
    }

    /// Records a filter if the node's `typed_config` loads the module. Also notes the extension for
    /// internal listeners, and in `ancestors` a matcher around the filters below.
    fn collect_extension<'n>(&mut self, node: &'n Node, path: &str, ancestors: &mut Ancestors<'n>) {
        let Some((kind, typed)) = node.get("typed_config").and_then(Node::typed) else {
            return;
        };

        match kind {
            "Wasm" => self
                .filters
                .extend(parse_filter(node, typed.get("config"), path, ancestors)),
            "DynamicModuleFilter" => {
                self.filters
                    .extend(parse_filter(node, Some(typed), path, ancestors))
            }
            "InternalListener" => self.has_internal_listener_extension = true,
            "ExtensionWithMatcher" => ancestors.matcher = Some(typed),
            _ => {}
        }
    }
}

/// The context that the walk has collected from a node's ancestors. Each node copies it, so it owns
/// no tree.
#[derive(Debug, Clone, Default)]
pub(super) struct Ancestors<'n> {
    listener: Option<Rc<NodeAtPath>>,
    chain: Option<usize>,
    position_in_chain: Option<usize>,
    insertion: Option<(&'n str, Span)>,
    matcher: Option<&'n Node>,
}

impl Ancestors<'_> {
    fn insertion(&self) -> Option<(String, Span)> {
        self.insertion
            .map(|(operation, span)| (operation.to_owned(), span))
    }
}

fn is_container(node: &Node) -> bool {
    matches!(node.value, Value::Map(_) | Value::List(_))
}

/// Whether a `ConfigSource` of Envoy names a server, and not a file.
fn is_xds_server(source: &Node) -> bool {
    source.get("ads").is_some() || source.get("api_config_source").is_some()
}

fn is_listener(node: &Node) -> bool {
    let has = |name| node.get(name).is_some();
    has("filter_chains") || has("default_filter_chain") || (has("internal_listener") && has("name"))
}

fn is_cluster(node: &Node) -> bool {
    let has = |name| node.get(name).is_some();
    let cluster_fields = [
        "load_assignment",
        "cluster_type",
        "eds_cluster_config",
        "connect_timeout",
        "lb_policy",
    ];
    has("name") && cluster_fields.into_iter().any(has)
}

fn is_route_patch(apply_to: &str) -> bool {
    matches!(
        apply_to,
        "HTTP_ROUTE" | "VIRTUAL_HOST" | "ROUTE_CONFIGURATION"
    )
}

/// Parses an Envoy filter entry, if its configuration or a name in its `settings` suggests this
/// module. A configuration that is neither a `StringValue` nor a `Struct` counts as empty.
fn parse_filter(
    filter: &Node,
    settings: Option<&Node>,
    path: &str,
    ancestors: &Ancestors<'_>,
) -> Option<Filter> {
    let settings = settings?;
    let configuration = settings
        .get("filter_config")
        .or_else(|| settings.get("configuration"));
    let plugin = configuration
        .and_then(plugin_in)
        .unwrap_or_else(|| Plugin::from_tree(None, settings.span()));
    if !looks_like_our_config(&plugin.json) && !is_named_idempotency(settings) {
        return None;
    }

    Some(Filter {
        name: filter
            .text_field("name")
            .or(settings.text_field("name"))
            .unwrap_or("wasm")
            .to_owned(),
        host: Host::Envoy,
        is_native: settings.get("dynamic_module_config").is_some(),
        path: path.to_owned(),
        settings: settings.clone(),
        plugin,
        chain: ancestors.chain.zip(ancestors.position_in_chain),
        is_copy: false,
        insertion: ancestors.insertion(),
        matcher: ancestors.matcher.cloned(),
    })
}

/// Extracts the configuration from a `google.protobuf.Any`.
fn plugin_in(configuration: &Node) -> Option<Plugin> {
    let (kind, typed) = configuration.typed()?;
    match kind {
        "StringValue" => typed.get("value").map(Plugin::from_string_node),
        "Struct" => {
            let value = typed.get("value").unwrap_or(typed);
            Some(Plugin::from_tree(Some(value), value.span()))
        }
        _ => None,
    }
}
