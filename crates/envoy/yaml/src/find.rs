//! Searches documents for the filter, its filter chain, and the resources that it depends on.

mod walk;

use std::collections::HashMap;
use std::rc::Rc;

use self::walk::Ancestors;
use crate::documents::{Documents, is_bootstrap};
use crate::filter::Filter;
use crate::kind::FileKind;
use crate::mesh;
use crate::node::{Node, Value};
use crate::placed::{NodeAtPath, join};
use crate::plugin::Plugin;
use crate::span::Span;
use crate::unreadable::{self, Unreadable};

/// The parts of a file that affect the filter.
#[derive(Debug, Default)]
pub struct Manifest {
    pub kind: FileKind,
    pub filters: Vec<Filter>,
    /// The instances of the module that copy bodies for a filter.
    pub readers: Vec<Filter>,
    pub chains: Vec<Chain>,
    pub listeners: Vec<NodeAtPath>,
    pub clusters: Vec<NodeAtPath>,
    /// Standalone route tables, and the mesh resources that configure retries and mirroring.
    pub routes: Vec<NodeAtPath>,
    /// Kubernetes resources.
    pub resources: Vec<NodeAtPath>,
    /// The names of files that the documents refer to and that can't be read.
    pub unread: Vec<NodeAtPath>,
    /// A template's variables, and values of an unexpected shape, where they may matter.
    pub unreadable: Vec<Unreadable>,
    pub has_internal_listener_extension: bool,
    /// The bootstrap's extensions, where the file has any.
    pub extensions: Option<NodeAtPath>,
    /// The bootstrap's replacement for `x-envoy` in the names of headers.
    pub header_prefix: Option<NodeAtPath>,
    /// The address of the first bootstrap's admin interface.
    pub admin_address: Option<Node>,
    /// The `stats_matcher` of each bootstrap that has one.
    pub stats_matchers: Vec<NodeAtPath>,
    /// The `overload_manager` of each bootstrap that has one.
    pub overload_managers: Vec<NodeAtPath>,
    /// The layers of the bootstraps' `layered_runtime`.
    pub runtime_layers: Vec<Node>,
    /// The files are bootstraps that refer to no xDS server and no unreadable file, so a resource
    /// that they lack does not exist.
    pub is_closed: bool,
    /// By a filter's name, the first place at which a chain loads it by ECDS, Envoy's discovery of
    /// extension configurations.
    discoveries: HashMap<String, Discovery>,
    /// The first resource of ECDS of each name.
    extension_configs: HashMap<String, Node>,
    /// The index of the first cluster of each name.
    cluster_names: HashMap<String, usize>,
}

/// An HTTP filter chain: a connection manager.
#[derive(Debug)]
pub struct Chain {
    pub path: String,
    pub manager: Node,
    pub listener: Option<Rc<NodeAtPath>>,
}

impl Chain {
    /// Whether the chain has the settings of a connection manager, and is not a bare list of
    /// filters.
    pub fn is_manager(&self) -> bool {
        self.manager.get("stat_prefix").is_some() || self.manager.get("@type").is_some()
    }
}

/// Where a chain loads a filter by ECDS. The fields are those of `Filter`.
#[derive(Debug)]
struct Discovery {
    chain: Option<(usize, usize)>,
    insertion: Option<(String, Span)>,
}

impl Manifest {
    /// Searches the documents of files that are used together.
    pub(super) fn from_documents<'d>(files: impl IntoIterator<Item = &'d Documents>) -> Self {
        let mut manifest = Self {
            is_closed: true,
            ..Self::default()
        };
        let mut top_level = Vec::new();
        for documents in files {
            manifest.add_file(documents);
            top_level.extend(&documents.top_level);
        }

        manifest.kind = FileKind::from_documents(top_level.into_iter(), &manifest.resources);
        manifest.resolve_filters();
        manifest
    }

    /// Wraps a standalone plugin configuration.
    pub fn from_plugin(plugin: Plugin) -> Self {
        let kind = FileKind::from_plugin(&plugin);
        let filter = Filter::alone("", String::new(), plugin);
        let mut manifest = Self {
            kind,
            filters: vec![filter],
            ..Self::default()
        };
        manifest.resolve_filters();
        manifest
    }

    /// All instances of the module, whatever their role.
    pub fn instances(&self) -> impl Iterator<Item = &Filter> {
        self.filters.iter().chain(&self.readers)
    }

    pub fn resources_by_kind(&self, kind: &str) -> impl Iterator<Item = &NodeAtPath> {
        self.resources
            .iter()
            .filter(move |resource| resource.kind() == kind)
    }

    pub fn cluster(&self, name: &str) -> Option<&NodeAtPath> {
        self.clusters.get(*self.cluster_names.get(name)?)
    }

    /// The resource that ECDS delivers for the filter of this name, if the files have it.
    pub fn extension_config(&self, name: &str) -> Option<&Node> {
        self.extension_configs.get(name)
    }

    pub fn listener(&self, name: &str) -> Option<&NodeAtPath> {
        self.listeners
            .iter()
            .find(|listener| listener.name() == name)
    }

    /// Returns the listener's first chain of HTTP filters, though it may have several.
    pub fn listener_chain(&self, listener: &NodeAtPath) -> Option<&Chain> {
        self.chains.iter().find(|chain| {
            chain
                .listener
                .as_ref()
                .is_some_and(|owner| owner.path == listener.path)
        })
    }

    /// Returns the chain's route table, inline or referenced by name.
    pub fn route_table(&self, chain: &Chain) -> Option<NodeAtPath> {
        if let Some(table) = chain.manager.get("route_config") {
            return Some(NodeAtPath {
                path: format!("{}.route_config", chain.path),
                node: table.clone(),
            });
        }

        let name = chain
            .manager
            .at(&["rds", "route_config_name"])
            .and_then(Node::text)?;
        self.routes
            .iter()
            .find(|table| table.name() == name && table.node.get("virtual_hosts").is_some())
            .cloned()
    }

    /// Searches the documents of one file, and those of the xDS files that it refers to.
    fn add_file(&mut self, documents: &Documents) {
        let Documents {
            prefix,
            top_level,
            referred,
            unread,
        } = documents;
        self.is_closed &=
            unread.is_empty() && !top_level.is_empty() && top_level.iter().all(is_bootstrap);
        self.unread.extend_from_slice(unread);

        for (index, document) in top_level.iter().enumerate() {
            let number = if top_level.len() > 1 {
                format!("document {}: ", index + 1)
            } else {
                String::new()
            };
            self.add_document(document, &format!("{prefix}{number}"));
        }

        for file in referred {
            let path = format!("{prefix}{}: ", file.name);
            for document in &file.documents {
                self.add_document(document, &path);
            }
        }
    }

    /// Records a document by its Kubernetes kind, and searches it for filters and parts of Envoy's
    /// configuration.
    fn add_document(&mut self, document: &Node, path: &str) {
        let placed = || NodeAtPath {
            path: path.to_owned(),
            node: document.clone(),
        };

        let kind = document.text_field("kind");
        if let Some(item_kind) = kind.and_then(|kind| kind.strip_suffix("List"))
            && let Some(items) = document.get("items")
        {
            return self.add_list(items, item_kind, path);
        }

        self.unreadable.extend(unreadable::find(document, path));
        self.record_header_prefix(document, path);
        if self.admin_address.is_none() {
            self.admin_address = document.at(&["admin", "address"]).cloned();
        }
        if let Some(matcher) = document.at(&["stats_config", "stats_matcher"]) {
            self.stats_matchers.push(NodeAtPath {
                path: join(path, "stats_config.stats_matcher"),
                node: matcher.clone(),
            });
        }
        if let Some(manager) = document.get("overload_manager") {
            self.overload_managers.push(NodeAtPath {
                path: join(path, "overload_manager"),
                node: manager.clone(),
            });
        }
        self.runtime_layers
            .extend_from_slice(document.list_at(&["layered_runtime", "layers"]));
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
                self.add_config_map(document, path);
                return;
            }
            Some("EnvoyProxy") => {
                if let Some(bootstrap) = document.at(&["spec", "bootstrap", "value"]) {
                    self.add_embedded(bootstrap, &format!("{path}spec.bootstrap.value: "));
                }
            }
            // Istio's bootstrap includes this extension.
            Some("EnvoyFilter") => self.has_internal_listener_extension = true,
            Some(_) | None => {}
        }

        self.walk(document, path, &Ancestors::default());
    }

    /// Adds each item of a Kubernetes list, which `kubectl get` prints for several resources. The
    /// API server may leave out the items' kind, so `kind` has it from the list's own.
    fn add_list(&mut self, items: &Node, kind: &str, path: &str) {
        for (index, item) in items.items().iter().enumerate() {
            let path = format!("{path}items[{index}]: ");
            if kind.is_empty() || item.get("kind").is_some() {
                self.add_document(item, &path);
            } else {
                let mut named = item.clone();
                named.set(
                    "kind",
                    Node {
                        file: item.file,
                        line: item.line,
                        value: Value::Text(kind.to_owned()),
                        ..Node::NULL
                    },
                );
                self.add_document(&named, &path);
            }
        }
    }

    /// Records a bootstrap's `header_prefix`, unless it is the default.
    fn record_header_prefix(&mut self, bootstrap: &Node, path: &str) {
        if let Some(prefix) = bootstrap.get("header_prefix")
            && let Some(text) = prefix.text()
            && !matches!(text, "" | "x-envoy")
        {
            self.header_prefix = Some(NodeAtPath {
                path: join(path, "header_prefix"),
                node: prefix.clone(),
            });
        }
    }

    /// Searches the entries of a ConfigMap, each of which may be a plugin configuration or a whole
    /// file.
    fn add_config_map(&mut self, config_map: &Node, path: &str) {
        let Some(data) = config_map.get("data") else {
            return;
        };

        for (name, text) in data.members() {
            let path = format!("{path}data[\"{name}\"]");
            match Plugin::from_config_map_entry(text) {
                Some(plugin) => self.filters.push(Filter::alone(name, path, plugin)),
                None => self.add_embedded(text, &format!("{path}: ")),
            }
        }
    }

    /// Searches a string that contains a whole file. One that can't be parsed is silently skipped.
    fn add_embedded(&mut self, text: &Node, path: &str) {
        for document in text.parse_embedded().unwrap_or_default() {
            self.add_document(&document, path);
        }
    }

    /// Completes the filters once all documents are read: places ECDS filters in the chains that
    /// refer to them, applies patches, and moves body readers to their own list.
    fn resolve_filters(&mut self) {
        for filter in &mut self.filters {
            if filter.chain.is_none()
                && let Some(discovery) = self.discoveries.get(&filter.name)
            {
                filter.chain = discovery.chain;
                filter.insertion.clone_from(&discovery.insertion);
            }
        }

        self.copy_shared_filters();
        mesh::apply_patches(&self.resources, &mut self.filters);

        self.readers = self
            .filters
            .extract_if(.., |filter| filter.is_reader())
            .collect();
    }
}
