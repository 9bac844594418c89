//! A plugin configuration, and the line of its file on which each setting stands.

use std::collections::HashMap;
use std::sync::OnceLock;

use idempotency::config::{ConfigError, camel_case};
use idempotency_transport::text::decode_lossy;

use crate::node::{Node, Value};
use crate::span::Span;
use crate::{syntax, template, yaml};

/// A plugin configuration as the filter gets it.
#[derive(Debug)]
pub struct Plugin {
    pub json: Vec<u8>,
    /// Whether the configuration is the whole file, and no part of a file of Envoy or Kubernetes.
    pub is_bare: bool,
    /// The parsed configuration with line numbers; `None` if it can't be parsed.
    tree: Option<Node>,
    file: Option<usize>,
    /// The number of lines before the configuration in the file.
    lines_before: usize,
    /// The line of the file where the configuration ends.
    last_line: usize,
    /// For each large map in `tree`, by the address of its members, the index of each name. Every
    /// name can have an error, so a linear search per error would be quadratic.
    wide_maps: OnceLock<HashMap<usize, HashMap<String, usize>>>,
}

impl Clone for Plugin {
    fn clone(&self) -> Self {
        Self {
            json: self.json.clone(),
            tree: self.tree.clone(),
            // Its keys are addresses in the original's tree.
            wide_maps: OnceLock::new(),
            ..*self
        }
    }
}

/// The fields by which a plugin configuration is recognised.
pub const PLUGIN_FIELDS: [&str; 4] = ["store", "rules", "defaults", "role"];

const RUN: &str = "run";
const ENVOY: &str = "envoy";
/// The settings that `envoy-snippet --into` writes for each listener. No record depends on them.
const PER_LISTENER: [&str; 2] = ["execute_cluster", "execute_if"];
/// What users write for a database, which only the command reaches.
const SQL_STORES: [&str; 4] = [
    "store.postgres",
    "store.postgresql",
    "store.sql",
    "store.sqlite",
];
/// The path of an error about the configuration as a whole.
const ROOT_PATH: &str = "configuration";
/// A map with more members is searched through `wide_maps`.
const MAX_LINEAR_SEARCH_FIELDS: usize = 64;

impl Plugin {
    /// The settings in the order of their file.
    pub fn as_written(&self) -> &Node {
        self.tree.as_ref().unwrap_or(&Node::NULL)
    }

    /// Wraps a file that is meant as JSON, though it may have errors.
    pub fn from_json(bytes: &[u8], tree: Option<Node>) -> Self {
        Self::new(bytes.to_vec(), tree, None, 0, usize::MAX)
    }

    fn new(
        json: Vec<u8>,
        tree: Option<Node>,
        file: Option<usize>,
        lines_before: usize,
        last_line: usize,
    ) -> Self {
        Self {
            json,
            is_bare: false,
            tree,
            file,
            lines_before,
            last_line,
            wide_maps: OnceLock::new(),
        }
    }

    /// Converts a YAML document to the JSON that the filter gets.
    pub fn from_yaml(mut document: Node) -> Self {
        yaml::retype_as_settings(&mut document);
        Self::from_tree(Some(&document), document.span())
    }

    /// Whether the two differ at most in their way to an execution listener.
    pub(super) fn is_copy_of(&self, other: &Self) -> bool {
        let shared_settings = |plugin: &Self| {
            let mut members: serde_json::Map<String, serde_json::Value> =
                serde_json::from_slice(&plugin.json).ok()?;
            for name in PER_LISTENER {
                members.remove(name);
                members.remove(&camel_case(name));
            }
            Some(members)
        };

        shared_settings(self).is_some_and(|own| Some(own) == shared_settings(other))
    }

    /// Marks the configuration as a whole file, and removes the fields `run` and `envoy` from its
    /// JSON, because those are for the CLI.
    pub(super) fn into_bare(mut self) -> Self {
        self.is_bare = true;
        if (self.run().is_some() || self.envoy().is_some())
            && let Ok(serde_json::Value::Object(mut members)) = serde_json::from_slice(&self.json)
        {
            members.remove(RUN);
            members.remove(ENVOY);
            self.json = serde_json::Value::Object(members).to_string().into_bytes();
        }
        self
    }

    /// The member `run` of a bare configuration: the settings of `idempotency run`, as they are
    /// written.
    pub fn run(&self) -> Option<&Node> {
        self.section(RUN)
    }

    /// The member `envoy` of a bare configuration: the settings of `idempotency protect`, as they
    /// are written.
    pub fn envoy(&self) -> Option<&Node> {
        self.section(ENVOY)
    }

    fn section(&self, name: &str) -> Option<&Node> {
        if !self.is_bare {
            return None;
        }
        self.tree.as_ref()?.get(name)
    }

    /// Converts a configuration that is a string of YAML, which the filter would not accept, to
    /// JSON. Returns `None` for any other configuration.
    pub fn yaml_as_json(&self) -> Option<Vec<u8>> {
        if syntax::begins_as_json(&String::from_utf8_lossy(&self.json), false) {
            return None;
        }

        let tree = self
            .tree
            .as_ref()
            .filter(|tree| !tree.members().is_empty())?;
        Some(Self::from_yaml(tree.clone()).json)
    }

    /// Finds numbers such as `1.000`, whose point may be meant to separate thousands. The filter
    /// reads it as a decimal point.
    pub fn grouped_numbers(&self) -> Vec<&Node> {
        let is_grouped = |node: &&Node| {
            matches!(node.value, Value::Float(_))
                && node.unquoted.as_deref().is_some_and(yaml::looks_grouped)
        };
        self.nodes().into_iter().filter(is_grouped).collect()
    }

    /// All nodes of the tree, at any depth.
    fn nodes(&self) -> Vec<&Node> {
        // It starts with the root, or empty if the configuration could not be parsed.
        let mut pending = Vec::from_iter(&self.tree);
        let mut found = Vec::new();
        while let Some(node) = pending.pop() {
            pending.extend(node.children());
            found.push(node);
        }
        found
    }

    /// Suggests a fix for a configuration that the loader can't parse. Returns an empty string if
    /// there is nothing to add to the loader's message.
    pub fn advice(&self, error: &ConfigError) -> &'static str {
        if error.path == "store" && self.lacks_store() {
            return "if the records are in Redis, leave `store` out, and add --redis HOST:PORT to this command";
        }
        if SQL_STORES.contains(&error.path.as_str()) {
            return "the filter has no such store: remove it, and give the database's address as envoy.store or run.store \
                    (docs/deploy/sql.md)";
        }
        if error.path != ROOT_PATH {
            return "";
        }

        let Some((json, line)) = self.json_error() else {
            return "";
        };
        if template::placeholder_line(json, line).is_some() {
            return template::ADVICE;
        }
        if !syntax::begins_as_json(json, true) && self.yaml_as_json().is_some() {
            return "this is YAML: write it as JSON. Only a .yaml file, a google.protobuf.Struct and the pluginConfig of a mesh may be YAML";
        }

        ""
    }

    /// Whether this is a file of rules that leaves its store to the command line.
    pub fn lacks_store(&self) -> bool {
        let Some(tree) = self.tree.as_ref().filter(|_| self.is_bare) else {
            return false;
        };
        tree.get("rules").is_some() && tree.get("store").is_none()
    }

    /// The text that the loader parses, and the line at which it stops being JSON.
    fn json_error(&self) -> Option<(&str, usize)> {
        let text = str::from_utf8(&self.json).ok()?;
        let error = serde_json::from_str::<serde_json::Value>(text).err()?;
        (!text.trim_ascii().is_empty()).then(|| (text, error.line()))
    }

    /// Reads a configuration that is embedded in a string. Line numbers refer to the outer file.
    pub(super) fn from_string_node(node: &Node) -> Self {
        // The filter ignores a byte order mark too.
        let text = &*decode_lossy(node.text().unwrap_or_default().as_bytes());
        let mut tree = Node::parse_as_written(text)
            .ok()
            .and_then(|documents| documents.into_iter().next());
        if let Some(tree) = &mut tree {
            node.rebase_lines(tree);
        }

        Self::new(
            text.into(),
            tree,
            node.file,
            node.lines_before_text(),
            node.last_line,
        )
    }

    /// Reads an entry of a `ConfigMap`, if it looks like a configuration of the filter or of its
    /// body reader.
    pub(super) fn from_config_map_entry(entry: &Node) -> Option<Self> {
        let text = entry.text()?;
        let plugin = Self::from_string_node(entry);
        let is_meant_as_json = syntax::begins_as_json(text, false);
        let Some(tree) = &plugin.tree else {
            return (is_meant_as_json && looks_like_our_config(&plugin.json)).then_some(plugin);
        };

        let is_filter = tree.get("store").is_some() && tree.get("rules").is_some();
        let is_body_reader = tree.text_field("role") == Some("body_reader");
        if !is_filter && !is_body_reader {
            return None;
        }

        if is_meant_as_json {
            Some(plugin)
        } else {
            Some(Self::from_yaml(tree.clone()))
        }
    }

    /// Converts a configuration that is nested in a mesh resource or a `google.protobuf.Struct`.
    /// Errors point to `start` if there is no node.
    pub fn from_tree(node: Option<&Node>, start: Span) -> Self {
        let json = node
            .map(|node| node.to_json().to_string().into_bytes())
            .unwrap_or_default();
        Self::new(
            json,
            node.cloned(),
            start.file,
            start.line.saturating_sub(1),
            usize::MAX,
        )
    }

    /// Returns the span that an error of the loader refers to.
    pub fn error_span(&self, error: &ConfigError) -> Span {
        if error.path != ROOT_PATH {
            return self.span_at(&error.path);
        }
        let Some((_, line)) = self.json_error() else {
            return self.span_at(&error.path);
        };

        Span {
            file: self.file,
            line: self.lines_before.saturating_add(line).min(self.last_line),
        }
    }

    /// The line of the setting at `path`, or of its closest ancestor. Without a tree, it is the
    /// configuration's first line.
    fn line_at(&self, path: &str) -> usize {
        let Some(tree) = &self.tree else {
            return self.lines_before.saturating_add(1);
        };
        let (Ok(node) | Err(node)) = tree.find_by(path, |map, name| self.member(map, name));
        node.line
    }

    /// Like `Node::get`, but looks a large map up in `wide_maps`.
    fn member<'a>(&self, map: &'a Node, name: &str) -> Option<&'a Node> {
        let members = map.members();
        if members.len() <= MAX_LINEAR_SEARCH_FIELDS {
            return map.get(name);
        }

        let wide_maps = self.wide_maps.get_or_init(|| self.index_wide_maps());
        let indices = wide_maps.get(&members.as_ptr().addr())?;
        let index = indices
            .get(name)
            .or_else(|| indices.get(&camel_case(name)))?;
        members.get(*index).map(|(_, member)| member)
    }

    /// Computes `wide_maps`.
    fn index_wide_maps(&self) -> HashMap<usize, HashMap<String, usize>> {
        let mut wide_maps = HashMap::new();
        for node in self.nodes() {
            let members = node.members();
            if members.len() > MAX_LINEAR_SEARCH_FIELDS {
                let names = members.iter().map(|(name, _)| name.clone());
                wide_maps.insert(members.as_ptr().addr(), names.zip(0..).collect());
            }
        }
        wide_maps
    }

    fn has(&self, path: &str) -> bool {
        self.tree
            .as_ref()
            .is_some_and(|tree| tree.find(path).is_ok())
    }

    /// Returns the span of a setting in the rule or in `defaults`, falling back to that of the
    /// rule.
    pub fn setting_span(&self, rule: usize, setting: &str) -> Span {
        let in_rule = format!("rules[{rule}].{setting}");
        let in_defaults = format!("defaults.{setting}");

        if !self.has(&in_rule) && self.has(&in_defaults) {
            self.span_at(&in_defaults)
        } else {
            self.span_at(&in_rule)
        }
    }

    /// The span of a member, or of its closest ancestor that exists.
    pub fn span_at(&self, path: &str) -> Span {
        Span {
            file: self.file,
            line: self.line_at(path),
        }
    }
}

/// Guesses from its words whether a configuration belongs to this filter or to its body reader. The
/// text need not be valid JSON.
pub fn looks_like_our_config(configuration: &[u8]) -> bool {
    let text = String::from_utf8_lossy(configuration);
    (text.contains("role") && text.contains("body_reader"))
        || (text.contains("\"rules\"")
            && (text.contains("\"store\"") || text.contains("\"scope\"")))
}
