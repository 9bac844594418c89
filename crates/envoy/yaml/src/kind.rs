//! Tells what kind of file a user gave, for a message about a file that isn't the one needed.

use std::fmt;

use crate::documents::is_bootstrap;
use crate::node::Node;
use crate::placed::NodeAtPath;
use crate::plugin::{PLUGIN_FIELDS, Plugin};
use crate::syntax::Error;
use crate::{dump, template};

/// The API groups of Istio, Envoy Gateway and the Gateway API.
const MESH_GROUPS: [&str; 3] = ["istio.io/", "envoyproxy.io/", "gateway.networking."];

/// What a file is. For a file with several documents, the first variant that fits one of them.
#[derive(Debug, Default, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum FileKind {
    Bootstrap,
    /// With the name of the entry that holds a bootstrap.
    ConfigMap(String),
    /// A ConfigMap whose bootstrap can't be parsed because of placeholders.
    TemplateInConfigMap,
    ConfigDump,
    /// A file of LDS, or a listener alone.
    Listeners,
    /// A file of RDS, or a route table alone.
    Routes,
    /// A file of CDS.
    Clusters,
    /// With the resource's kind.
    MeshResource(String),
    Secret,
    /// With the resource's kind.
    Resource(String),
    /// A bare plugin configuration.
    Rules,
    /// A text that begins as JSON does, and is none.
    BrokenJson,
    #[default]
    Other,
}

impl FileKind {
    /// `resources` are the Kubernetes resources among the documents, and in their lists.
    pub(crate) fn from_documents<'d>(
        documents: impl Iterator<Item = &'d Node>,
        resources: &[NodeAtPath],
    ) -> Self {
        documents
            .map(Self::from_envoy_document)
            .chain(resources.iter().map(Self::from_resource))
            .min()
            .unwrap_or_default()
    }

    pub(crate) fn from_plugin(plugin: &Plugin) -> Self {
        match serde_json::from_slice::<serde_json::Value>(&plugin.json) {
            Ok(json) if PLUGIN_FIELDS.iter().any(|name| json.get(name).is_some()) => Self::Rules,
            Ok(_) => Self::Other,
            Err(_) => Self::BrokenJson,
        }
    }

    fn from_envoy_document(document: &Node) -> Self {
        if is_bootstrap(document) {
            return Self::Bootstrap;
        }
        if dump::is_dump(document) {
            return Self::ConfigDump;
        }

        let resource = document.list("resources").first().unwrap_or(document);
        if resource.has_type(".Listener") || resource.get("filter_chains").is_some() {
            Self::Listeners
        } else if resource.has_type(".RouteConfiguration")
            || resource.get("virtual_hosts").is_some()
        {
            Self::Routes
        } else if resource.has_type(".Cluster") {
            Self::Clusters
        } else {
            Self::Other
        }
    }

    fn from_resource(resource: &NodeAtPath) -> Self {
        let kind = resource.kind();
        let api = resource.node.text_field("apiVersion").unwrap_or_default();

        if MESH_GROUPS.iter().any(|group| api.contains(group)) {
            return Self::MeshResource(kind.to_owned());
        }
        if kind == "Secret" {
            return Self::Secret;
        }
        if kind == "ConfigMap"
            && let Some(with_bootstrap) = Self::from_config_map(&resource.node)
        {
            return with_bootstrap;
        }
        Self::Resource(kind.to_owned())
    }

    /// Returns `None` if no entry holds a bootstrap.
    fn from_config_map(config_map: &Node) -> Option<Self> {
        for (name, entry) in config_map.get("data")?.members() {
            let text = entry.text().unwrap_or_default();

            match entry.parse_embedded() {
                Ok(documents) if documents.iter().any(is_bootstrap) => {
                    return Some(Self::ConfigMap(name.clone()));
                }
                Err(Error::Syntax(line, _) | Error::Parser { line, .. })
                    if text.contains("static_resources")
                        && template::placeholder_line(text, line).is_some() =>
                {
                    return Some(Self::TemplateInConfigMap);
                }
                Ok(_) | Err(_) => {}
            }
        }

        None
    }

    /// What to do if a file of this kind was to have the filter, and none is found in it. `None` if
    /// the kind doesn't say.
    pub const fn advice_without_filter(&self) -> Option<&'static str> {
        match self {
            Self::Bootstrap | Self::ConfigMap(_) => Some(
                "`idempotency envoy-snippet RULES --into BOOTSTRAP` adds the filter, with the file of the rules first",
            ),
            Self::TemplateInConfigMap => Some(template::ADVICE),
            Self::Secret => Some("a Secret is not read: decode its entry, and give that as a file"),
            Self::ConfigDump
            | Self::Listeners
            | Self::Routes
            | Self::Clusters
            | Self::MeshResource(_)
            | Self::Resource(_)
            | Self::Rules
            | Self::BrokenJson
            | Self::Other => None,
        }
    }
}

/// Completes "it is …".
impl fmt::Display for FileKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bootstrap => f.write_str("a bootstrap of Envoy"),
            Self::ConfigMap(entry) => {
                write!(f, "a ConfigMap with a bootstrap in its entry {entry}")
            }
            Self::TemplateInConfigMap => {
                f.write_str("a ConfigMap with placeholders in its bootstrap")
            }
            Self::ConfigDump => f.write_str("a /config_dump of a running Envoy"),
            Self::Listeners => f.write_str("a file of listeners (LDS)"),
            Self::Routes => f.write_str("a file of routes (RDS)"),
            Self::Clusters => f.write_str("a file of clusters (CDS)"),
            Self::MeshResource(kind) => write!(f, "a resource of a mesh or gateway ({kind})"),
            Self::Secret => f.write_str("a Kubernetes Secret"),
            Self::Resource(kind) => write!(f, "a Kubernetes resource ({kind})"),
            Self::Rules => f.write_str("a file of the filter's rules"),
            Self::BrokenJson => f.write_str("not valid JSON"),
            Self::Other => f.write_str("a file without static_resources"),
        }
    }
}
