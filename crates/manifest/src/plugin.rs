//! A plugin configuration, and the line of its file on which each setting stands.

use std::collections::HashMap;
use std::sync::OnceLock;

use idempotency::config::{ConfigError, camel_case};

use crate::node::{Node, Value};
use crate::span::Span;
use crate::{syntax, yaml};

/// A plugin configuration as the filter gets it.
#[derive(Debug)]
pub struct Plugin {
    pub json: Vec<u8>,
    /// Whether it is the whole file, and no part of a file of Envoy or Kubernetes.
    pub is_bare: bool,
    /// The parsed configuration with line numbers; `None` if it can't be parsed.
    tree: Option<Node>,
    file: Option<usize>,
    /// The number of lines before it in the file.
    lines_before: usize,
    /// The line of the file where it ends.
    last_line: usize,
    /// The place of each name in the wide maps of `tree`, by the address of their members. Each can have a mistake.
    wide_maps: OnceLock<HashMap<usize, HashMap<String, usize>>>,
}

const RUN: &str = "run";
/// The path of an error about the configuration as a whole.
const WHOLE: &str = "configuration";
/// A map with more members is not searched from its beginning.
const WIDE: usize = 64;

impl Plugin {
    /// A file that is meant as JSON, though it may have mistakes.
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

    /// A YAML document, which the command converts for the filter.
    pub fn from_yaml(mut document: Node) -> Self {
        yaml::as_settings(&mut document);
        Self::tree(Some(&document), document.span())
    }

    /// Marks it as a whole file, whose member `run` is not for the filter.
    pub(super) fn into_bare(mut self) -> Self {
        self.is_bare = true;
        if self.run().is_some()
            && let Ok(serde_json::Value::Object(mut members)) = serde_json::from_slice(&self.json)
        {
            members.remove(RUN);
            self.json = serde_json::Value::Object(members).to_string().into_bytes();
        }
        self
    }

    /// The settings of `idempotency run`, as they are written.
    pub fn run(&self) -> Option<&Node> {
        self.tree.as_ref().filter(|_| self.is_bare)?.get(RUN)
    }

    /// The JSON for a string that has YAML, which the filter would not accept.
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

    /// The numbers such as `1.000`, whose point the filter takes for a decimal one.
    pub fn grouped_numbers(&self) -> Vec<&Node> {
        let is_grouped = |node: &&Node| {
            matches!(node.value, Value::Float(_))
                && node.unquoted.as_deref().is_some_and(yaml::looks_grouped)
        };
        self.nodes().into_iter().filter(is_grouped).collect()
    }

    fn nodes(&self) -> Vec<&Node> {
        let (mut open, mut found) = (Vec::from_iter(&self.tree), Vec::new());
        while let Some(node) = open.pop() {
            open.extend(
                node.items()
                    .iter()
                    .chain(node.members().iter().map(|(_, member)| member)),
            );
            found.push(node);
        }
        found
    }

    /// What to change if the loader can't parse the configuration; empty if its message says it all.
    pub fn advice(&self, error: &ConfigError) -> &'static str {
        if error.path != WHOLE {
            return "";
        }
        let Ok(text) = str::from_utf8(&self.json) else {
            // The loader names UTF-16 itself.
            return if matches!(*self.json, [0xff, 0xfe, ..] | [0xfe, 0xff, ..]) {
                ""
            } else {
                "save the file as UTF-8"
            };
        };
        let Some((json, place)) = self.json_error() else {
            return "";
        };
        if !syntax::begins_as_json(text, true) && self.yaml_as_json().is_some() {
            return "this is YAML: write it as JSON. Only a .yaml file, a google.protobuf.Struct and the pluginConfig of a mesh may be YAML";
        }
        syntax::json_cause(json, place).unwrap_or_default()
    }

    /// The text that the loader parses, and the place at which it stops being JSON.
    fn json_error(&self) -> Option<(&str, (usize, usize))> {
        let text = str::from_utf8(&self.json).ok()?;
        let text = text.strip_prefix('\u{feff}').unwrap_or(text);
        Some((text, syntax::json_error(text)?))
    }

    pub(super) fn text(node: &Node) -> Self {
        let text = node.text().unwrap_or_default();
        let mut tree = Node::parse_as_written(text)
            .ok()
            .and_then(|documents| documents.into_iter().next());
        tree.iter_mut().for_each(|tree| node.place(tree));
        Self::new(
            text.into(),
            tree,
            node.file,
            node.lines_before_text(),
            node.last_line,
        )
    }

    /// The configuration in an entry of a ConfigMap, if it is one.
    pub(super) fn from_config_map_entry(entry: &Node) -> Option<Self> {
        let (plugin, text) = (Self::text(entry), entry.text()?);
        let is_meant_as_json = syntax::begins_as_json(text, false);
        let Some(tree) = &plugin.tree else {
            return (is_meant_as_json && is_ours(&plugin.json)).then_some(plugin);
        };
        let role = tree
            .get("role")
            .filter(|role| role.text() == Some("body_reader"));
        tree.get("store").and(tree.get("rules")).or(role)?;
        Some(if is_meant_as_json {
            plugin
        } else {
            Self::from_yaml(tree.clone())
        })
    }

    /// A configuration that is nested in a mesh resource or a `google.protobuf.Struct`.
    pub fn tree(node: Option<&Node>, start: Span) -> Self {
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
        match self.json_error().filter(|_| error.path == WHOLE) {
            Some((text, place)) => {
                let line = syntax::trailing_comma(text, place).unwrap_or(place.0);
                Span {
                    file: self.file,
                    line: self.lines_before.saturating_add(line).min(self.last_line),
                }
            }
            None => self.span_at(&error.path),
        }
    }

    fn line_at(&self, path: &str) -> usize {
        let Some(tree) = &self.tree else {
            return syntax::invalid_utf8_line(&self.json)
                .unwrap_or(self.lines_before.saturating_add(1));
        };
        let (Ok(node) | Err(node)) = tree.find_by(path, |map, name| self.member(map, name));
        node.line
    }

    fn member<'a>(&self, map: &'a Node, name: &str) -> Option<&'a Node> {
        let members = map.members();
        if members.len() <= WIDE {
            return map.get(name);
        }
        let wide_maps = self.wide_maps.get_or_init(|| {
            let wide = self
                .nodes()
                .into_iter()
                .map(Node::members)
                .filter(|members| members.len() > WIDE);
            let places = |members: &[(String, Node)]| {
                members
                    .iter()
                    .map(|(name, _)| name.clone())
                    .zip(0..)
                    .collect()
            };
            wide.map(|members| (members.as_ptr().addr(), places(members)))
                .collect()
        });
        let places = wide_maps.get(&members.as_ptr().addr())?;
        let place = places.get(name).or_else(|| places.get(&camel_case(name)))?;
        members.get(*place).map(|(_, member)| member)
    }

    /// Whether it gives the module its role in a link of version 0.1.0, and nothing else.
    pub(super) fn is_of_link(&self) -> bool {
        let json = serde_json::from_slice::<serde_json::Value>(&self.json);
        json.is_ok_and(|json| json == serde_json::json!({ "role": "request_end_hold" }))
    }

    fn has(&self, path: &str) -> bool {
        self.tree
            .as_ref()
            .is_some_and(|tree| tree.find(path).is_ok())
    }

    /// Returns the span of a setting in the rule or in `defaults`, falling back to that of the rule.
    pub fn setting_span(&self, rule: usize, setting: &str) -> Span {
        let (own, shared) = (
            format!("rules[{rule}].{setting}"),
            format!("defaults.{setting}"),
        );
        self.span_at(if !self.has(&own) && self.has(&shared) {
            &shared
        } else {
            &own
        })
    }

    /// The span of a member, or of its closest ancestor that exists.
    pub fn span_at(&self, path: &str) -> Span {
        Span {
            file: self.file,
            line: self.line_at(path),
        }
    }
}

/// Whether a configuration belongs to this filter, to its body reader, or to the Redis link of version 0.1.
pub fn is_ours(configuration: &[u8]) -> bool {
    let text = String::from_utf8_lossy(configuration);
    text.contains("request_end_hold")
        || (text.contains("role") && text.contains("body_reader"))
        || (text.contains("\"rules\"")
            && (text.contains("\"store\"") || text.contains("\"scope\"")))
}
