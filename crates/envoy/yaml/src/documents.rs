//! The documents of a file, with those of the xDS files that it refers to.

use std::collections::{HashSet, VecDeque};
use std::path::PathBuf;

use crate::error::InputError;
use crate::node::Node;
use crate::placed::NodeAtPath;

#[derive(Debug, Default)]
pub struct Documents {
    /// The start of each path in messages. It is the file's name if the file is checked together
    /// with others, and empty otherwise.
    pub prefix: String,
    /// The documents of the file itself.
    pub top_level: Vec<Node>,
    pub referred: Vec<XdsFile>,
    /// The names of files that can't be read.
    pub unread: Vec<NodeAtPath>,
}

/// A file from which Envoy reads a part of its configuration.
#[derive(Debug, Clone)]
pub struct XdsFile {
    /// As the configuration names it.
    pub name: String,
    pub path: PathBuf,
    pub documents: Vec<Node>,
    pub bytes: Vec<u8>,
}

impl Documents {
    /// Reads the xDS files that `top_level` refers to, and those that they refer to in turn. `read`
    /// gets a file's name, and returns `None` if it can't be read.
    pub fn with_xds_files(
        top_level: Vec<Node>,
        read: impl Fn(&str) -> Result<Option<XdsFile>, InputError>,
    ) -> Result<Self, InputError> {
        let mut pending = VecDeque::new();
        for document in &top_level {
            collect_xds_paths(document, None, &mut pending);
        }

        let mut referred = Vec::new();
        let mut unread = Vec::new();
        let mut seen = HashSet::new();
        while let Some(node) = pending.pop_front() {
            let Some(name) = node.text().map(str::to_owned) else {
                continue;
            };
            if !seen.insert(name.clone()) {
                continue;
            }

            let Some(file) = read(&name)? else {
                unread.push(NodeAtPath { path: name, node });
                continue;
            };
            for document in &file.documents {
                collect_xds_paths(document, Some(node.line), &mut pending);
            }
            referred.push(file);
        }

        Ok(Self {
            prefix: String::new(),
            top_level,
            referred,
            unread,
        })
    }
}

pub fn is_bootstrap(document: &Node) -> bool {
    ["static_resources", "dynamic_resources"]
        .iter()
        .any(|part| document.get(part).is_some())
}

/// Whether a document is a Kubernetes resource, or a list of them.
pub fn is_resource(document: &Node) -> bool {
    document.text_field("kind").is_some()
        && ["apiVersion", "metadata", "spec", "items"]
            .iter()
            .any(|name| document.get(name).is_some())
}

/// Collects the paths of the files from which Envoy reads a part of its configuration. Inside an
/// xDS file, `line` is the line of the top-level file that leads to it, and replaces each path's
/// own.
fn collect_xds_paths(node: &Node, line: Option<usize>, found: &mut VecDeque<Node>) {
    if let Some(path) = node.at(&["path_config_source", "path"]) {
        found.push_back(Node {
            line: line.unwrap_or(path.line),
            ..path.clone()
        });
    }

    for child in node.children() {
        collect_xds_paths(child, line, found);
    }
}
