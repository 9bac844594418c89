//! Reads files and finds the filter and its surrounding Envoy configuration in them.
//!
//! All subcommands use this module, so all accept standalone plugin configurations, Envoy configurations and mesh
//! resources.

mod find;
mod mesh;
mod node;

use std::io::Read as _;
use std::path::{Path, PathBuf};

use idempotency::config::{self, Config};

pub use find::{Chain, Filter, Host, Manifest, Placed, Plugin, place_in};
pub use mesh::{backend_cluster, filter_name, operations};
pub use node::Node;

use crate::exit::Failure;

/// An input file.
#[derive(Debug)]
pub struct File {
    pub name: String,
    pub bytes: Vec<u8>,
}

impl File {
    /// Reads a file; `-` is standard input.
    pub fn read(path: &Path) -> Result<Self, Failure> {
        let name = path.display().to_string();
        let mut bytes = Vec::new();
        let read = if name == "-" {
            std::io::stdin().read_to_end(&mut bytes).map(|_| bytes)
        } else {
            std::fs::read(path)
        };
        match read {
            Ok(bytes) => Ok(Self { name, bytes }),
            Err(error) => Err(Failure::usage(format!("{name}: {error}"))),
        }
    }

    /// Parses this file and the files that it refers to.
    pub fn manifest(&self) -> Result<Manifest, Failure> {
        let documents =
            std::str::from_utf8(&self.bytes).map_err(|error| error.to_string()).and_then(Node::parse_all);
        let is_json = self.bytes.trim_ascii_start().starts_with(b"{") || self.bytes.trim_ascii().is_empty();
        match documents {
            Ok(documents) if is_plugin(&documents, is_json) => {
                Ok(Manifest::of_plugin(Plugin::alone(&self.bytes, documents.into_iter().next())))
            }
            Ok(documents) => {
                let (referred, unread) = self.follow(&documents);
                Ok(Manifest::new(documents, referred, unread))
            }
            // The loader reports the syntax error.
            Err(_) if is_json => Ok(Manifest::of_plugin(Plugin::alone(&self.bytes, None))),
            Err(error) => Err(Failure::usage(format!("{}: neither JSON nor YAML: {error}", self.name))),
        }
    }

    /// Reads the referenced xDS files. Returns their documents and the names of unreadable files.
    fn follow(&self, documents: &[Node]) -> (Vec<(String, Node)>, Vec<Placed>) {
        let (mut read, mut unread) = (Vec::new(), Vec::new());
        let mut named = Vec::new();
        documents.iter().for_each(|document| xds_files(document, &mut named));
        let mut known: Vec<&str> = Vec::new();
        for node in named {
            let Some(path) = node.text().filter(|path| !known.contains(path)) else { continue };
            known.push(path);
            let text = self.beside(path).and_then(|path| std::fs::read_to_string(path).ok());
            match text.and_then(|text| Node::parse_all(&text).ok()) {
                Some(documents) => {
                    read.extend(documents.into_iter().map(|document| (format!("{path}: "), document)));
                }
                None => unread.push(Placed { path: path.to_owned(), node: node.clone() }),
            }
        }
        (read, unread)
    }

    /// Envoy resolves paths from its working directory, which may be any folder above the file.
    fn beside(&self, path: &str) -> Option<PathBuf> {
        let own = Path::new(&self.name).ancestors().skip(1).map(|folder| folder.join(path));
        std::iter::once(PathBuf::from(path)).chain(own).find(|path| path.is_file())
    }
}

/// A plugin configuration that the filter accepts.
pub struct Loaded {
    pub json: String,
    pub config: Config,
}

/// Loads a valid plugin configuration from a file. `filter` selects one if there are several.
pub fn load(path: &Path, filter: Option<&str>) -> Result<Loaded, Failure> {
    let file = File::read(path)?;
    let mut filters = file.manifest()?.filters;
    filters.retain(|found| filter.is_none_or(|name| name == found.name));
    let plugin = match filters.as_slice() {
        [one] => &one.plugin,
        [] => return Err(Failure::usage(format!("{}: there is no such filter in it", file.name))),
        all => {
            let names: Vec<&str> = all.iter().map(|filter| filter.name.as_str()).collect();
            let message =
                format!("{}: several filters, choose one with --filter: {}", file.name, names.join(", "));
            return Err(Failure::usage(message));
        }
    };
    let json = plugin.yaml_as_json().unwrap_or_else(|| plugin.json.clone());
    match config::load(&json) {
        Ok(config) => Ok(Loaded { json: String::from_utf8_lossy(&json).into_owned(), config }),
        Err(errors) => {
            let line = |error: &config::ConfigError| {
                format!("{}: line {}: {error}", file.name, plugin.line_of(&error.path, &error.message))
            };
            Err(Failure::usage(errors.0.iter().map(line).collect::<Vec<_>>().join("\n")))
        }
    }
}

/// Whether a file is a standalone plugin configuration rather than an Envoy or Kubernetes manifest.
fn is_plugin(documents: &[Node], is_json: bool) -> bool {
    const OWN: [&str; 3] = ["store", "rules", "defaults"];
    const MARKS: [&str; 10] = [
        "static_resources",
        "dynamic_resources",
        "bootstrap_extensions",
        "admin",
        "resources",
        "kind",
        "apiVersion",
        "filter_chains",
        "http_filters",
        "typed_config",
    ];
    let [document] = documents else { return documents.is_empty() };
    let has = |names: &[&str]| names.iter().any(|name| document.get(name).is_some());
    let is_container =
        !document.members().is_empty() || document.items().iter().any(|item| !item.members().is_empty());
    !is_container || has(&OWN) || (is_json && !has(&MARKS))
}

/// The paths of the files from which Envoy reads a part of its configuration.
fn xds_files<'a>(node: &'a Node, found: &mut Vec<&'a Node>) {
    found.extend(node.at(&["path_config_source", "path"]));
    node.members().iter().for_each(|(_, member)| xds_files(member, found));
    node.items().iter().for_each(|item| xds_files(item, found));
}
