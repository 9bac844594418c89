//! Searches documents for the filter, its filter chain, and the resources that it depends on.

use super::filter::{Filter, Host, names_us};
use super::mesh;
use super::node::{Node, Value};
use super::placed::Placed;
use super::plugin::{Plugin, is_ours};

/// The parts of a file that affect the filter.
#[derive(Debug, Default)]
pub struct Manifest {
    pub filters: Vec<Filter>,
    /// The instances of the module in a link of version 0.1.0.
    pub link_filters: Vec<Filter>,
    /// The instances of the module that copy bodies for a filter.
    pub readers: Vec<Filter>,
    pub chains: Vec<Chain>,
    pub listeners: Vec<Placed>,
    pub clusters: Vec<Placed>,
    /// Standalone route tables, and the mesh resources that configure retries and mirroring.
    pub routes: Vec<Placed>,
    /// Kubernetes resources.
    pub resources: Vec<Placed>,
    /// The names of files that the documents refer to and that can't be read.
    pub unread: Vec<Placed>,
    pub has_internal_listener_extension: bool,
    /// The bootstrap's extensions, where the file has any.
    pub extensions: Option<Placed>,
    /// The bootstrap's replacement for `x-envoy` in the names of headers.
    pub header_prefix: Option<Placed>,
    /// The file is self-contained, so a resource that it lacks does not exist.
    pub is_closed: bool,
    /// The positions at which chains load a filter by ECDS.
    discoveries: Vec<Discovery>,
}

/// An HTTP filter chain: a connection manager.
#[derive(Debug)]
pub struct Chain {
    pub path: String,
    pub manager: Node,
    pub listener: Option<Placed>,
}

impl Chain {
    /// A bare list of filters has no settings of a connection manager.
    pub fn is_manager(&self) -> bool {
        self.manager.get("stat_prefix").is_some() || self.manager.get("@type").is_some()
    }

    /// Returns each filter's configuration type (or its name as a fallback) and line, in order.
    pub fn kinds(&self) -> Vec<(String, usize)> {
        self.manager
            .list("http_filters")
            .iter()
            .map(|filter| {
                let typed = filter.get("typed_config").and_then(Node::typed).map(|(kind, _)| kind);
                let kind = typed.or_else(|| filter.text_of("name")).unwrap_or_default();
                (kind.to_owned(), filter.line)
            })
            .collect()
    }
}

#[derive(Debug)]
struct Discovery {
    name: String,
    chain: Option<(usize, usize)>,
    insertion: Option<(String, usize)>,
}

impl Manifest {
    /// `own` holds the file's documents and `referred` those of the files that it names, with their path prefixes.
    pub fn new(own: Vec<Node>, referred: Vec<(String, Node)>, unread: Vec<Placed>) -> Self {
        let several = own.len() > 1;
        let is_whole = |document: &Node| {
            ["static_resources", "dynamic_resources"].iter().any(|part| document.get(part).is_some())
        };
        let is_closed = unread.is_empty() && !own.is_empty() && own.iter().all(is_whole);
        let mut manifest = Self { is_closed, unread, ..Self::default() };
        for (index, document) in own.iter().enumerate() {
            let path = if several { format!("document {}: ", index + 1) } else { String::new() };
            manifest.document(document, &path);
        }
        for (path, document) in &referred {
            manifest.document(document, path);
        }
        manifest.settle();
        manifest
    }

    /// Wraps a standalone plugin configuration.
    pub fn of_plugin(plugin: Plugin) -> Self {
        let filter = Filter::alone("", String::new(), plugin);
        let mut manifest = Self { filters: vec![filter], ..Self::default() };
        manifest.settle();
        manifest
    }

    pub fn of_kind(&self, kind: &str) -> impl Iterator<Item = &Placed> {
        self.resources.iter().filter(move |resource| resource.kind() == kind)
    }

    pub fn cluster(&self, name: &str) -> Option<&Placed> {
        self.clusters.iter().find(|cluster| cluster.name() == name)
    }

    pub fn listener(&self, name: &str) -> Option<&Placed> {
        self.listeners.iter().find(|listener| listener.name() == name)
    }

    /// Returns the listener's filter chain.
    pub fn chain_of(&self, listener: &Placed) -> Option<&Chain> {
        let is_its = |chain: &&Chain| chain.listener.as_ref().is_some_and(|own| own.path == listener.path);
        self.chains.iter().find(is_its)
    }

    /// Returns the chain's route table, inline or referenced by name.
    pub fn routes_of(&self, chain: &Chain) -> Option<Placed> {
        if let Some(table) = chain.manager.get("route_config") {
            return Some(Placed { path: format!("{}.route_config", chain.path), node: table.clone() });
        }
        let name = chain.manager.at(&["rds", "route_config_name"]).and_then(Node::text)?;
        self.routes
            .iter()
            .find(|table| table.name() == name && table.node.get("virtual_hosts").is_some())
            .cloned()
    }

    fn document(&mut self, document: &Node, path: &str) {
        let placed = || Placed { path: path.to_owned(), node: document.clone() };
        let kind = document.text_of("kind");
        self.bootstrap(document, path);
        if kind.is_some() {
            self.resources.push(placed());
        }
        match kind {
            Some("WasmPlugin" | "TrafficExtension" | "EnvoyExtensionPolicy") => {
                self.filters.extend(mesh::filters(document, path));
                return;
            }
            Some("VirtualService" | "HTTPRoute" | "BackendTrafficPolicy") => {
                self.routes.push(placed());
                return;
            }
            Some("ConfigMap") => {
                for (name, text) in document.get("data").map_or(&[][..], Node::members) {
                    let path = format!("{path}data[\"{name}\"]");
                    match Plugin::of_entry(text) {
                        Some(plugin) => self.filters.push(Filter::alone(name, path, plugin)),
                        None => self.embedded(text, &format!("{path}: ")),
                    }
                }
                return;
            }
            // What `kubectl get` prints for several resources.
            Some("List") => {
                for (index, item) in document.list("items").iter().enumerate() {
                    self.document(item, &format!("{path}items[{index}]: "));
                }
                return;
            }
            Some("EnvoyProxy") => {
                if let Some(bootstrap) = document.at(&["spec", "bootstrap", "value"]) {
                    self.embedded(bootstrap, &format!("{path}spec.bootstrap.value: "));
                }
            }
            // Istio's bootstrap includes this extension.
            Some("EnvoyFilter") => self.has_internal_listener_extension = true,
            Some(_) | None => {}
        }
        self.walk(document, path, &Around::default());
    }

    /// Notes the settings of a bootstrap that apply to the whole process.
    fn bootstrap(&mut self, bootstrap: &Node, path: &str) {
        let is_changed = |prefix: &&Node| prefix.text().is_some_and(|text| !matches!(text, "" | "x-envoy"));
        if let Some(prefix) = bootstrap.get("header_prefix").filter(is_changed) {
            self.header_prefix = Some(Placed { path: join(path, "header_prefix"), node: prefix.clone() });
        }
    }

    /// Searches a string that contains a whole file.
    fn embedded(&mut self, text: &Node, path: &str) {
        for document in text.parse_embedded().unwrap_or_default() {
            self.document(&document, path);
        }
    }

    fn walk(&mut self, node: &Node, path: &str, around: &Around) {
        let mut around = around.clone();
        let placed = || Placed { path: path.to_owned(), node: node.clone() };
        match &node.value {
            Value::Map(members) => {
                if is_listener(node) {
                    self.listeners.push(placed());
                    around.listener = Some(placed());
                } else if is_cluster(node) {
                    self.clusters.push(placed());
                }
                if let Some(operation) = node.at(&["patch", "operation"]) {
                    around.insertion =
                        Some((operation.text().unwrap_or_default().to_owned(), operation.line));
                }
                if node.get("virtual_hosts").is_some() || node.text_of("applyTo").is_some_and(is_route_patch)
                {
                    self.routes.push(placed());
                }
                // A /config_dump has the bootstrap as a member, and an EnvoyFilter as a patch.
                if let Some(bootstrap) = node.get("bootstrap") {
                    self.bootstrap(bootstrap, &join(path, "bootstrap"));
                }
                if node.text_of("applyTo") == Some("BOOTSTRAP")
                    && let Some(patch) = node.at(&["patch", "value"])
                {
                    self.bootstrap(patch, &join(&join(path, "patch"), "value"));
                }
                if let Some(extensions) = node.get("bootstrap_extensions") {
                    self.extensions =
                        Some(Placed { path: join(path, "bootstrap_extensions"), node: extensions.clone() });
                }
                if node.get("http_filters").is_some() {
                    around.chain = Some(self.chains.len());
                    self.chains.push(Chain {
                        path: path.to_owned(),
                        manager: node.clone(),
                        listener: around.listener.clone(),
                    });
                }
                if let (Some(name), Some(_)) = (node.text_of("name"), node.get("config_discovery")) {
                    self.discoveries.push(Discovery {
                        name: name.to_owned(),
                        chain: around.chain.zip(around.place),
                        insertion: around.insertion.clone(),
                    });
                }
                if node.get("config_source").is_some_and(is_remote) || is_remote(node) {
                    self.is_closed = false;
                }
                if let Some((kind, typed)) = node.get("typed_config").and_then(Node::typed) {
                    match kind {
                        "Wasm" => self.filters.extend(filter(node, typed.get("config"), path, &around)),
                        "DynamicModuleFilter" => {
                            self.filters.extend(filter(node, Some(typed), path, &around))
                        }
                        "InternalListener" => self.has_internal_listener_extension = true,
                        "ExtensionWithMatcher" => around.matcher = Some(typed.clone()),
                        _ => {}
                    }
                }
                for (name, member) in members {
                    let path = join(path, name);
                    self.walk(member, &path, &around);
                }
            }
            Value::List(items) => {
                let in_chain = path.ends_with("http_filters") || path.ends_with("httpFilters");
                for (index, item) in items.iter().enumerate() {
                    around.place = if in_chain { Some(index) } else { around.place };
                    self.walk(item, &format!("{path}[{index}]"), &around);
                }
            }
            Value::Null | Value::Bool(_) | Value::Integer(_) | Value::Float(_) | Value::Text(_) => {}
        }
    }

    /// Places ECDS filters in the chains that refer to them, and applies patches.
    fn settle(&mut self) {
        for filter in self.filters.iter_mut().filter(|filter| filter.chain.is_none()) {
            if let Some(place) = self.discoveries.iter().find(|discovery| discovery.name == filter.name) {
                filter.chain = place.chain;
                filter.insertion.clone_from(&place.insertion);
            }
        }
        mesh::apply_patches(&self.resources, &mut self.filters);
        self.link_filters = self.filters.extract_if(.., |filter| filter.plugin.is_of_link()).collect();
        self.readers = self.filters.extract_if(.., |filter| filter.is_reader()).collect();
    }
}

/// The context that the walk has collected from a node's ancestors.
#[derive(Debug, Clone, Default)]
struct Around {
    listener: Option<Placed>,
    chain: Option<usize>,
    place: Option<usize>,
    insertion: Option<(String, usize)>,
    matcher: Option<Node>,
}

/// Whether the source is an xDS server.
fn is_remote(source: &Node) -> bool {
    source.get("ads").is_some() || source.get("api_config_source").is_some()
}

fn is_listener(node: &Node) -> bool {
    let has = |name| node.get(name).is_some();
    has("filter_chains") || has("default_filter_chain") || (has("internal_listener") && has("name"))
}

fn is_cluster(node: &Node) -> bool {
    let has = |name| node.get(name).is_some();
    let marks = ["load_assignment", "cluster_type", "eds_cluster_config", "connect_timeout"];
    has("name") && marks.into_iter().any(has)
}

fn is_route_patch(apply_to: &str) -> bool {
    matches!(apply_to, "HTTP_ROUTE" | "VIRTUAL_HOST" | "ROUTE_CONFIGURATION")
}

/// Parses an Envoy filter entry if it loads this module.
fn filter(filter: &Node, settings: Option<&Node>, path: &str, around: &Around) -> Option<Filter> {
    let settings = settings?;
    let native = settings.get("filter_config");
    let plugin = native.or_else(|| settings.get("configuration")).and_then(plugin_in);
    let plugin = plugin.unwrap_or_else(|| Plugin::tree(None, settings.line));
    if !is_ours(&plugin.json) && !names_us(settings) {
        return None;
    }
    Some(Filter {
        name: filter.text_of("name").or(settings.text_of("name")).unwrap_or("wasm").to_owned(),
        host: Host::Envoy,
        is_native: settings.get("dynamic_module_config").is_some(),
        path: path.to_owned(),
        settings: settings.clone(),
        plugin,
        chain: around.chain.zip(around.place),
        insertion: around.insertion.clone(),
        matcher: around.matcher.clone(),
    })
}

/// Extracts the configuration from a `google.protobuf.Any`.
fn plugin_in(configuration: &Node) -> Option<Plugin> {
    let (kind, typed) = configuration.typed()?;
    match kind {
        "StringValue" => typed.get("value").map(Plugin::text),
        "Struct" => {
            let value = typed.get("value").unwrap_or(typed);
            Some(Plugin::tree(Some(value), value.line))
        }
        _ => None,
    }
}

fn join(path: &str, name: &str) -> String {
    let name = if name.contains(['.', ' ', '/']) { format!("[\"{name}\"]") } else { name.to_owned() };
    match path {
        "" => name,
        whole if whole.ends_with(": ") => format!("{whole}{name}"),
        rest if name.starts_with('[') => format!("{rest}{name}"),
        rest => format!("{rest}.{name}"),
    }
}
