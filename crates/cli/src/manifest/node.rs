//! A YAML or JSON tree that knows the line of each node.

use idempotency::config::camel_case;
use saphyr::{LoadableYamlNode as _, MarkedYaml, Scalar, YamlData};
use serde_json::json;

/// Deeper nesting is refused, as Envoy's own reader does.
const DEEPEST: usize = 100;

#[derive(Debug, Clone, PartialEq)]
pub struct Node {
    /// Counts from 1. For a member, this is the line of its name.
    pub line: usize,
    /// The line where its value begins.
    pub value_line: usize,
    pub value: Value,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Value {
    Null,
    Bool(bool),
    Integer(i64),
    Float(f64),
    Text(String),
    List(Vec<Node>),
    Map(Vec<(String, Node)>),
}

impl Node {
    /// Parses all documents of a YAML stream, or one JSON document.
    pub fn parse_all(text: &str) -> Result<Vec<Self>, String> {
        // JSON may be indented with tabs, and YAML may not.
        let documents =
            MarkedYaml::load_from_str(&text.replace('\t', " ")).map_err(|error| error.to_string())?;
        documents.iter().map(|document| Self::yaml_as_json(document, 0)).collect()
    }

    fn yaml_as_json(yaml: &MarkedYaml<'_>, depth: usize) -> Result<Self, String> {
        let line = yaml.span.start.line();
        if depth > DEEPEST {
            return Err(format!("line {line}: nested deeper than {DEEPEST} levels"));
        }
        let value = match &yaml.data {
            YamlData::Value(scalar) => from_scalar(scalar),
            YamlData::Representation(text, ..) => Value::Text(text.to_string()),
            YamlData::Sequence(items) => Value::List(
                items.iter().map(|item| Self::yaml_as_json(item, depth + 1)).collect::<Result<_, _>>()?,
            ),
            YamlData::Mapping(members) => {
                let mut map = Vec::with_capacity(members.len());
                for (name, value) in members {
                    let value = Self::yaml_as_json(value, depth + 1)?;
                    map.push((name_of(name), Self { line: name.span.start.line(), ..value }));
                }
                Value::Map(map)
            }
            YamlData::Tagged(_, node) => return Self::yaml_as_json(node, depth + 1),
            YamlData::Alias(_) => return Err(format!("line {line}: an alias of an unknown anchor")),
            YamlData::BadValue => return Err(format!("line {line}: not a YAML value")),
        };
        Ok(Self { line, value_line: line, value })
    }

    /// Parses the documents embedded in this string. Line numbers refer to the outer file.
    pub fn parse_embedded(&self) -> Result<Vec<Self>, String> {
        let Some(text) = self.text() else { return Ok(Vec::new()) };
        let mut documents = Self::parse_all(text)?;
        let before = self.lines_before_text();
        documents.iter_mut().for_each(|document| document.shift(before));
        Ok(documents)
    }

    /// The number of lines before this string in the file. The parser reports its first non-blank line.
    pub fn lines_before_text(&self) -> usize {
        let blank = self.text().map_or(0, |text| text.bytes().take_while(|byte| *byte == b'\n').count());
        self.value_line.saturating_sub(blank + 1)
    }

    fn shift(&mut self, lines: usize) {
        self.line += lines;
        self.value_line += lines;
        match &mut self.value {
            Value::List(items) => items.iter_mut().for_each(|item| item.shift(lines)),
            Value::Map(members) => members.iter_mut().for_each(|(_, member)| member.shift(lines)),
            Value::Null | Value::Bool(_) | Value::Integer(_) | Value::Float(_) | Value::Text(_) => {}
        }
    }

    /// A member, by its proto name or the JSON spelling of it.
    pub fn get(&self, name: &str) -> Option<&Self> {
        let Value::Map(members) = &self.value else { return None };
        let camel = camel_case(name);
        members.iter().find(|(spelled, _)| spelled == name || *spelled == camel).map(|(_, node)| node)
    }

    /// The nested member at a path.
    pub fn at(&self, names: &[&str]) -> Option<&Self> {
        names.iter().try_fold(self, |node, name| node.get(name))
    }

    /// The line of a nested member, or of its closest ancestor that exists.
    pub fn line_at(&self, names: &[&str]) -> usize {
        let mut node = self;
        for name in names {
            let Some(member) = node.get(name) else { break };
            node = member;
        }
        node.line
    }

    /// The node at a path such as `rules[0].match.path`, or its closest ancestor that exists.
    pub fn find(&self, path: &str) -> Result<&Self, &Self> {
        let mut node = self;
        for part in path.split(['.', '[']) {
            let next = match part.strip_suffix(']').map(str::parse::<usize>) {
                Some(Ok(index)) => node.items().get(index),
                Some(Err(_)) | None => node.get(part),
            };
            let Some(next) = next else { return Err(node) };
            node = next;
        }
        Ok(node)
    }

    /// Adds a member, or replaces it.
    pub fn set(&mut self, name: &str, node: Self) {
        let Value::Map(members) = &mut self.value else { return };
        members.retain(|(known, _)| known != name);
        members.push((name.to_owned(), node));
    }

    pub fn members(&self) -> &[(String, Self)] {
        if let Value::Map(members) = &self.value { members } else { &[] }
    }

    pub fn items(&self) -> &[Self] {
        if let Value::List(items) = &self.value { items } else { &[] }
    }

    /// The items of a member that is a list.
    pub fn list(&self, name: &str) -> &[Self] {
        self.get(name).map_or(&[], Self::items)
    }

    /// The items of a nested list.
    pub fn list_at(&self, names: &[&str]) -> &[Self] {
        self.at(names).map_or(&[], Self::items)
    }

    pub fn text(&self) -> Option<&str> {
        if let Value::Text(text) = &self.value { Some(text) } else { None }
    }

    pub fn text_of(&self, name: &str) -> Option<&str> {
        self.get(name).and_then(Self::text)
    }

    pub fn is_true(&self) -> bool {
        self.value == Value::Bool(true)
    }

    pub fn flag(&self, name: &str) -> bool {
        self.get(name).is_some_and(Self::is_true)
    }

    pub fn integer(&self) -> Option<u64> {
        match &self.value {
            Value::Integer(number) => u64::try_from(*number).ok(),
            Value::Text(text) => text.parse().ok(),
            #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
            Value::Float(number) if number.fract() == 0.0 && *number >= 0.0 => Some(*number as u64),
            Value::Float(_) | Value::Null | Value::Bool(_) | Value::List(_) | Value::Map(_) => None,
        }
    }

    /// A `google.protobuf.Duration` in seconds.
    pub fn seconds(&self) -> Option<f64> {
        self.text()?.strip_suffix('s')?.parse().ok()
    }

    /// Returns the last segment of an extension's `@type` and its fields, unwrapping a `TypedStruct`.
    pub fn typed(&self) -> Option<(&str, &Self)> {
        fn short(url: &str) -> &str {
            url.rsplit('.').next().unwrap_or(url)
        }
        let kind = short(self.text_of("@type")?);
        if kind == "TypedStruct" {
            return Some((short(self.text_of("type_url")?), self.get("value")?));
        }
        Some((kind, self))
    }

    pub fn to_json(&self) -> serde_json::Value {
        match &self.value {
            Value::Null => serde_json::Value::Null,
            Value::Bool(value) => json!(value),
            Value::Integer(number) => json!(number),
            Value::Float(number) => json!(number),
            Value::Text(text) => json!(text),
            Value::List(items) => items.iter().map(Self::to_json).collect(),
            Value::Map(members) => {
                members.iter().map(|(name, node)| (name.clone(), node.to_json())).collect()
            }
        }
    }
}

fn from_scalar(scalar: &Scalar<'_>) -> Value {
    match scalar {
        Scalar::Null => Value::Null,
        Scalar::Boolean(value) => Value::Bool(*value),
        Scalar::Integer(number) => Value::Integer(*number),
        Scalar::FloatingPoint(number) => Value::Float(number.into_inner()),
        Scalar::String(text) => Value::Text(text.to_string()),
    }
}

fn name_of(name: &MarkedYaml<'_>) -> String {
    match &name.data {
        YamlData::Value(Scalar::String(text)) => text.to_string(),
        YamlData::Value(Scalar::Integer(number)) => number.to_string(),
        YamlData::Value(Scalar::Boolean(value)) => value.to_string(),
        YamlData::Representation(text, ..) => text.to_string(),
        YamlData::Value(Scalar::Null | Scalar::FloatingPoint(_))
        | YamlData::Sequence(_)
        | YamlData::Mapping(_)
        | YamlData::Tagged(..)
        | YamlData::Alias(_)
        | YamlData::BadValue => String::new(),
    }
}
