//! Searches documents for the filter, its filter chain, and the resources that it depends on.

use super::node::{Node, Value};
use super::{mesh, syntax, yaml};

/// The parts of a file that affect the filter.
#[derive(Debug, Default)]
pub struct Manifest {
    pub filters: Vec<Filter>,
    /// The instances of the module in a link of version 0.1.0.
    pub link_filters: Vec<Filter>,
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

/// A node and its path.
#[derive(Debug, Clone)]
pub struct Placed {
    pub path: String,
    pub node: Node,
}

impl Placed {
    pub fn name(&self) -> &str {
        self.node.text_of("name").unwrap_or_default()
    }

    pub fn kind(&self) -> &str {
        self.node.text_of("kind").unwrap_or_default()
    }

    /// Name and namespace of a resource; the namespace is empty where the file leaves it to `kubectl`.
    pub fn identity(&self) -> (&str, &str) {
        let part = |name| self.node.at(&["metadata", name]).and_then(Node::text).unwrap_or_default();
        (part("name"), part("namespace"))
    }
}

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
    pub insertion: Option<(String, usize)>,
    /// The `ExtensionWithMatcher` around it.
    pub matcher: Option<Node>,
}

impl Filter {
    /// A plugin configuration that no module is loaded with in this file.
    fn alone(name: &str, path: String, plugin: Plugin) -> Self {
        Self::new(name, Host::None, path, Node::NULL, plugin)
    }

    /// A filter whose place in a chain is not known.
    pub fn new(name: &str, host: Host, path: String, settings: Node, plugin: Plugin) -> Self {
        let (name, is_native) = (name.to_owned(), path.contains(mesh::NATIVE));
        Self { name, host, is_native, path, settings, plugin, chain: None, insertion: None, matcher: None }
    }
}

/// A plugin configuration as the filter gets it.
#[derive(Debug)]
pub struct Plugin {
    pub json: Vec<u8>,
    /// The parsed configuration with line numbers; `None` if it can't be parsed.
    tree: Option<Node>,
    /// The number of lines before it in the file.
    lines_before: usize,
    /// The line of the file where it ends.
    last_line: usize,
}

impl Plugin {
    /// A file that is meant as JSON, though it may have mistakes.
    pub fn of_json(bytes: &[u8], tree: Option<Node>) -> Self {
        Self { json: bytes.to_vec(), tree, lines_before: 0, last_line: usize::MAX }
    }

    /// A YAML document, which the command converts for the filter.
    pub fn of_yaml(mut document: Node) -> Self {
        yaml::as_settings(&mut document);
        Self::tree(Some(&document), document.line)
    }

    /// The JSON for a string that has YAML, which the filter would not accept.
    pub fn yaml_as_json(&self) -> Option<Vec<u8>> {
        if syntax::begins_as_json(&String::from_utf8_lossy(&self.json), false) {
            return None;
        }
        let tree = self.tree.as_ref().filter(|tree| !tree.members().is_empty())?;
        Some(Self::of_yaml(tree.clone()).json)
    }

    /// The numbers such as `1.000`, whose point the filter takes for a decimal one.
    pub fn grouped_numbers(&self) -> Vec<&Node> {
        let (mut open, mut found) = (Vec::from_iter(&self.tree), Vec::new());
        while let Some(node) = open.pop() {
            open.extend(node.items().iter().chain(node.members().iter().map(|(_, member)| member)));
            if matches!(node.value, Value::Float(_))
                && node.unquoted.as_deref().is_some_and(yaml::looks_grouped)
            {
                found.push(node);
            }
        }
        found
    }

    /// What to change after a message of the loader; empty if the message says it all.
    pub fn advice(&self, message: &str) -> &'static str {
        if message.starts_with("not UTF-8") {
            return "save the file as UTF-8";
        }
        if !message.starts_with("not valid JSON") {
            return "";
        }
        let text = String::from_utf8_lossy(&self.json);
        if !syntax::begins_as_json(&text, true) && self.yaml_as_json().is_some() {
            return "this is YAML: write it as JSON. Only a .yaml file, a google.protobuf.Struct and the pluginConfig of a mesh may be YAML";
        }
        syntax::json_cause(text.trim_start_matches('\u{feff}'), message).unwrap_or_default()
    }

    fn text(node: &Node) -> Self {
        let text = node.text().unwrap_or_default();
        let mut tree = Node::parse_as_written(text).ok().and_then(|documents| documents.into_iter().next());
        tree.iter_mut().for_each(|tree| node.place(tree));
        Self { json: text.into(), tree, lines_before: node.lines_before_text(), last_line: node.last_line }
    }

    /// The configuration in an entry of a ConfigMap, if it is one.
    fn of_entry(entry: &Node) -> Option<Self> {
        let (plugin, text) = (Self::text(entry), entry.text()?);
        let is_meant_as_json = syntax::begins_as_json(text, false);
        let Some(tree) = &plugin.tree else {
            return (is_meant_as_json && is_ours(&plugin.json)).then_some(plugin);
        };
        tree.get("store").and(tree.get("rules"))?;
        Some(if is_meant_as_json { plugin } else { Self::of_yaml(tree.clone()) })
    }

    /// A configuration that is nested in a mesh resource or a `google.protobuf.Struct`.
    pub fn tree(node: Option<&Node>, line: usize) -> Self {
        let json = node.map(|node| node.to_json().to_string().into_bytes()).unwrap_or_default();
        Self { json, tree: node.cloned(), lines_before: line.saturating_sub(1), last_line: usize::MAX }
    }

    /// Returns the line that a loader message refers to.
    pub fn line_of(&self, path: &str, message: &str) -> usize {
        if let Some((line, column)) = place_in(message) {
            // The parser reports a trailing comma at the next token, often lines later.
            let text = String::from_utf8_lossy(&self.json);
            let mut read: Vec<&str> = text.lines().take(line).collect();
            if let Some(last) = read.last_mut() {
                *last = last.get(..column.saturating_sub(1)).unwrap_or(last);
            }
            let has_comma = |line: &&str| line.trim_end().ends_with(',');
            let comma = read.iter().rposition(has_comma).filter(|_| message.contains("trailing comma"));
            return self
                .lines_before
                .saturating_add(comma.map_or(line, |index| index + 1))
                .min(self.last_line);
        }
        if let Some(line) = syntax::line_of_invalid_utf8(&self.json) {
            return line;
        }
        self.tree.as_ref().map_or(self.lines_before.saturating_add(1), |tree| {
            let (Ok(node) | Err(node)) = tree.find(path);
            node.line
        })
    }

    /// Whether it gives the module its role in a link of version 0.1.0, and nothing else.
    fn is_of_link(&self) -> bool {
        let json = serde_json::from_slice::<serde_json::Value>(&self.json);
        json.is_ok_and(|json| json == serde_json::json!({ "role": "request_end_hold" }))
    }

    fn has(&self, path: &str) -> bool {
        self.tree.as_ref().is_some_and(|tree| tree.find(path).is_ok())
    }

    /// Returns the line of a setting in the rule or in `defaults`, falling back to the rule's line.
    pub fn setting_line(&self, rule: usize, setting: &str) -> usize {
        let (own, shared) = (format!("rules[{rule}].{setting}"), format!("defaults.{setting}"));
        self.line_at(if !self.has(&own) && self.has(&shared) { &shared } else { &own })
    }

    /// The line of a member, or of its closest ancestor that exists.
    pub fn line_at(&self, path: &str) -> usize {
        self.line_of(path, "")
    }
}

/// The line and the column at the end of a message about JSON.
pub fn place_in(message: &str) -> Option<(usize, usize)> {
    let (line, column) = message.rsplit_once(" at line ")?.1.split_once(" column ")?;
    Some((line.parse().ok()?, column.parse().ok()?))
}

/// An HTTP filter chain: a connection manager.
#[derive(Debug)]
pub struct Chain {
    pub path: String,
    pub manager: Node,
    pub listener: Option<Placed>,
}

impl Chain {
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

/// Whether a configuration belongs to this filter, or to the Redis link of version 0.1.
pub fn is_ours(configuration: &[u8]) -> bool {
    let text = String::from_utf8_lossy(configuration);
    text.contains("request_end_hold")
        || (text.contains("\"rules\"") && (text.contains("\"store\"") || text.contains("\"scope\"")))
}

/// Whether any identifier of the module contains this filter's name.
pub fn names_us(settings: &Node) -> bool {
    let names = ["name", "root_id", "rootID", "pluginName", "filter_name", "url"];
    let sources = [
        settings.at(&["vm_config", "code", "local", "filename"]).and_then(Node::text),
        settings.at(&["vm_config", "code", "remote", "http_uri", "uri"]).and_then(Node::text),
        settings.at(&["code", "image", "url"]).and_then(Node::text),
        settings.at(&["code", "http", "url"]).and_then(Node::text),
    ];
    let names = names.map(|name| settings.text_of(name));
    names.iter().chain(&sources).flatten().any(|name| name.contains("idempotency"))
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
