//! The documents of a file, with those of the xDS files that it refers to.

use std::collections::{HashSet, VecDeque};
use std::path::PathBuf;

use crate::error::InputError;
use crate::node::Node;
use crate::placed::Placed;

#[derive(Debug, Default)]
pub struct Documents {
    /// The beginning of each path, which names the file if it has neighbours.
    pub prefix: String,
    pub own: Vec<Node>,
    pub referred: Vec<XdsFile>,
    /// The names of files that can't be read.
    pub unread: Vec<Placed>,
}

#[derive(Debug)]
pub struct XdsFile {
    /// As the configuration names it.
    pub name: String,
    pub path: PathBuf,
    pub documents: Vec<Node>,
}

impl Documents {
    /// Reads the files that `own` refers to, and those that they refer to.
    pub fn following(
        own: Vec<Node>,
        read: impl Fn(&str) -> Result<Option<(PathBuf, Vec<Node>)>, InputError>,
    ) -> Result<Self, InputError> {
        let (mut referred, mut unread, mut known) = (Vec::new(), Vec::new(), HashSet::new());
        let mut named = VecDeque::new();
        own.iter()
            .for_each(|document| xds_files(document, None, &mut named));
        while let Some(node) = named.pop_front() {
            let Some(name) = node.text().filter(|name| known.insert((*name).to_owned())) else {
                continue;
            };
            let name = name.to_owned();
            match read(&name)? {
                Some((path, documents)) => {
                    documents
                        .iter()
                        .for_each(|document| xds_files(document, Some(node.line), &mut named));
                    referred.push(XdsFile {
                        name,
                        path,
                        documents,
                    });
                }
                None => unread.push(Placed { path: name, node }),
            }
        }
        Ok(Self {
            prefix: String::new(),
            own,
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

/// The paths of the files from which Envoy reads a part of its configuration. `line` is that of the first file that leads here.
fn xds_files(node: &Node, line: Option<usize>, found: &mut VecDeque<Node>) {
    let path = node.at(&["path_config_source", "path"]);
    found.extend(path.map(|path| Node {
        line: line.unwrap_or(path.line),
        ..path.clone()
    }));
    node.members()
        .iter()
        .for_each(|(_, member)| xds_files(member, line, found));
    node.items()
        .iter()
        .for_each(|item| xds_files(item, line, found));
}
