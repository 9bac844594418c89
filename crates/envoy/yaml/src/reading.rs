//! Makes nodes of a document as its reader does, with that reader's rules for repeated, merged and
//! ignored names.
//!
//! The reader is the program that will parse the file in production: Envoy, kubectl or this
//! command. They give the same YAML different types.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use crate::node::{Node, Value, spells_field};
use crate::syntax::{self, Error};
use crate::written::{Content, Scalar, Written};
use crate::yaml;

pub const MERGE: &str = "<<";

/// The program that reads a document.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reader {
    Envoy,
    /// kubectl shares its YAML library with the control planes.
    Kubectl,
    /// This command, which converts a plugin configuration to JSON.
    Command,
}

impl Reader {
    /// The reader of a document that is not a plugin configuration.
    pub fn for_document(document: &Written) -> Self {
        if !is_resource(document) && is_for_envoy(document) {
            Self::Envoy
        } else {
            Self::Kubectl
        }
    }
}

/// Whether the document has a `kind`, directly or through a merge key.
fn is_resource(document: &Written) -> bool {
    document.members().iter().any(
        |[name, value]| match name.scalar().map(|name| &*name.text) {
            Some("kind") => true,
            Some(MERGE) => is_resource(value) || value.items().iter().any(is_resource),
            Some(_) | None => false,
        },
    )
}

/// Whether the value has a field that is typical of Envoy, at any depth.
fn is_for_envoy(value: &Written) -> bool {
    const ENVOY_FIELDS: [&str; 5] = [
        "@type",
        "static_resources",
        "dynamic_resources",
        "http_filters",
        "virtual_hosts",
    ];

    let is_envoy_field = |name: &Scalar| {
        ENVOY_FIELDS
            .iter()
            .any(|field| spells_field(&name.text, field))
    };
    value.items().iter().any(is_for_envoy)
        || value
            .members()
            .iter()
            .any(|[name, value]| name.scalar().is_some_and(is_envoy_field) || is_for_envoy(value))
}

/// The rules by which a document gets its types: those of its reader, for YAML or for JSON.
#[derive(Debug, Clone, Copy)]
pub struct Reading {
    pub reader: Reader,
    pub is_json: bool,
}

impl Reading {
    /// Converts a value as it is written into a typed node.
    pub fn node(self, written: &Written) -> Result<Node, Error> {
        let Written {
            line, last_line, ..
        } = *written;

        let value = match &*written.content {
            Content::Scalar(scalar) => self.value(scalar, line)?,
            Content::List(items) => {
                let mut list = Vec::with_capacity(items.len());
                for item in items {
                    list.push(self.node(item)?);
                }
                Value::List(list)
            }
            Content::Map(_) => Value::Map(self.members(written)?),
        };

        let unquoted = written.scalar().and_then(unquoted).map(str::to_owned);
        let tag = written.scalar().and_then(|scalar| scalar.tag.as_deref());
        let has_foreign_tag =
            tag.is_some_and(|tag| !tag.is_yaml_core_schema() && !matches!(&*tag.suffix, "" | "!"));

        Ok(Node {
            file: None,
            line,
            value_line: line,
            last_line,
            value,
            unquoted,
            has_foreign_tag,
            json_for_ids: None,
        })
    }

    /// Gives a scalar the type that the reader gives it.
    fn value(self, scalar: &Scalar, line: usize) -> Result<Value, Error> {
        if unquoted(scalar).is_some_and(syntax::has_invisible_separator) {
            return Err(Error::syntax(line, syntax::INVISIBLE));
        }

        let value = match self.reader {
            Reader::Envoy if !self.is_json => Some(yaml::for_envoy(scalar)),
            Reader::Kubectl if !self.is_json => yaml::for_kubectl(scalar),
            Reader::Envoy | Reader::Kubectl | Reader::Command => yaml::by_core_schema(scalar),
        };
        value.ok_or_else(|| Error::syntax(line, "the value is not of the type of its tag"))
    }

    /// Converts the members of a map, and resolves merge keys and repeated names. Of two members
    /// with one name, Envoy and kubectl take the later one, also if a merge key brings it.
    fn members(self, map: &Written) -> Result<Vec<(String, Node)>, Error> {
        let mut members = Members {
            list: Vec::with_capacity(map.members().len()),
            indices: BTreeMap::new(),
        };
        let mut defaults = Vec::new();

        for [name, value] in map.members() {
            let line = name.line;
            let name = name
                .scalar()
                .ok_or_else(|| Error::syntax(line, "a list or a map as a name"))?;
            let is_ignored = name
                .tag
                .as_ref()
                .is_some_and(|tag| tag.handle == "!" && tag.suffix == "ignore");

            match (self.reader, unquoted(name)) {
                (Reader::Envoy, _) if is_ignored => {}
                (Reader::Kubectl, Some(MERGE)) => {
                    for (name, node) in self.merged(value)? {
                        members.insert_or_replace(name, node);
                    }
                }
                (Reader::Command, Some(MERGE)) => defaults.extend(self.merged(value)?),
                _ => {
                    let name = self.name(name, line)?;
                    let node = Node {
                        line,
                        ..self.node(value)?
                    };
                    let earlier = members.insert_or_replace(name, node);
                    if earlier.is_some() && self.reader == Reader::Command {
                        return Err(Error::syntax(line, "duplicated key in mapping"));
                    }
                }
            }
        }

        // By YAML's own rule, a map's members win wherever its merge key stands.
        for (name, node) in defaults.into_iter().rev() {
            if !members.indices.contains_key(&name) {
                members.insert_or_replace(name, node);
            }
        }

        Ok(members.list)
    }

    /// Returns the members that a merge key brings. Of two with one name, the one that wins comes
    /// last.
    fn merged(self, value: &Written) -> Result<Vec<(String, Node)>, Error> {
        let maps = if let Content::List(items) = &*value.content {
            items
        } else {
            std::slice::from_ref(value)
        };

        let mut members = Vec::new();
        for map in maps.iter().rev() {
            if !matches!(*map.content, Content::Map(_)) {
                return Err(Error::syntax(
                    map.line,
                    "a merge key (<<) takes a map or a list of maps",
                ));
            }
            members.extend(self.members(map)?);
        }

        Ok(members)
    }

    /// Converts a map's key to text. kubectl types a name like a value, and then writes it as text:
    /// `off` becomes `false`.
    fn name(self, name: &Scalar, line: usize) -> Result<String, Error> {
        Ok(match (self.value(name, line)?, self.reader) {
            (Value::Text(text), _) => text,
            (Value::Bool(value), Reader::Kubectl) => value.to_string(),
            (Value::Integer(number), Reader::Kubectl) => number.to_string(),
            (Value::Float(number), Reader::Kubectl) => number.to_string(),
            _ => name.text.to_string(),
        })
    }
}

/// Returns the scalar's text if it has neither quotes nor a tag.
fn unquoted(scalar: &Scalar) -> Option<&str> {
    (scalar.is_plain && scalar.tag.is_none()).then_some(&scalar.text)
}

/// The members of a map in their order, each name once.
struct Members {
    list: Vec<(String, Node)>,
    indices: BTreeMap<String, usize>,
}

impl Members {
    /// Adds a member, or replaces the value of one with the same name and returns that value.
    fn insert_or_replace(&mut self, name: String, node: Node) -> Option<Node> {
        match self.indices.entry(name) {
            Entry::Occupied(place) => {
                let (_, earlier) = self.list.get_mut(*place.get())?;
                Some(std::mem::replace(earlier, node))
            }
            Entry::Vacant(place) => {
                self.list.push((place.key().clone(), node));
                place.insert(self.list.len() - 1);
                None
            }
        }
    }
}
