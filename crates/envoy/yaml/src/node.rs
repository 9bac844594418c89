//! A YAML or JSON tree that knows the line of each node.

use serde_json::json;

use crate::span::Span;

#[derive(Debug, Clone, PartialEq)]
pub struct Node {
    /// As in [`Span`].
    pub file: Option<usize>,
    /// Counts from 1. For a member, this is the line of its name.
    pub line: usize,
    /// The line where its value begins.
    pub value_line: usize,
    /// The line where its value ends.
    pub last_line: usize,
    pub value: Value,
    /// A value without quotes or a tag, as it is written. Its type depends on who reads it.
    pub unquoted: Option<String>,
    /// Whether a value has the tag of another program, such as `!ENV`, which nothing here carries
    /// out.
    pub has_foreign_tag: bool,
    /// What [`Self::to_json_for_ids`] returns for a value that was respelled for the checks only.
    pub(crate) json_for_ids: Option<Box<serde_json::Value>>,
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
    /// The tree of an absent value.
    pub const NULL: Self = Self {
        file: None,
        line: 1,
        value_line: 1,
        last_line: 1,
        value: Value::Null,
        unquoted: None,
        has_foreign_tag: false,
        json_for_ids: None,
    };

    pub const fn span(&self) -> Span {
        Span {
            file: self.file,
            line: self.line,
        }
    }

    /// Sets the file of this node and of all below it.
    pub(crate) fn set_file(&mut self, file: Option<usize>) {
        self.file = file;
        for child in self.children_mut() {
            child.set_file(file);
        }
    }

    /// Makes the line numbers of a document that was parsed from this string refer to the outer
    /// file.
    pub fn rebase_lines(&self, document: &mut Self) {
        document.set_file(self.file);
        document.shift_lines(self.lines_before_text(), self.last_line);
    }

    /// Counts the lines before this string in the file. `value_line` is the string's first
    /// non-blank line, so its leading blank lines are subtracted.
    pub fn lines_before_text(&self) -> usize {
        let blank = self.text().map_or(0, |text| {
            text.bytes().take_while(|byte| *byte == b'\n').count()
        });
        self.value_line.saturating_sub(blank + 1)
    }

    /// Adds `lines` to all line numbers in this tree, up to the line `last`. The cap is needed
    /// because a string with escaped line feeds has more lines than it takes in the file.
    fn shift_lines(&mut self, lines: usize, last: usize) {
        for line in [&mut self.line, &mut self.value_line, &mut self.last_line] {
            *line = (*line + lines).min(last);
        }
        for child in self.children_mut() {
            child.shift_lines(lines, last);
        }
    }

    /// The items of a list, or the values of a map.
    pub fn children(&self) -> impl Iterator<Item = &Self> {
        let values = self.members().iter().map(|(_, value)| value);
        self.items().iter().chain(values)
    }

    /// Like `children`, but mutable.
    pub fn children_mut(&mut self) -> impl Iterator<Item = &mut Self> {
        let (items, members): (&mut [Self], &mut [(String, Self)]) = match &mut self.value {
            Value::List(items) => (items, &mut []),
            Value::Map(members) => (&mut [], members),
            Value::Null | Value::Bool(_) | Value::Integer(_) | Value::Float(_) | Value::Text(_) => {
                (&mut [], &mut [])
            }
        };
        items
            .iter_mut()
            .chain(members.iter_mut().map(|(_, member)| member))
    }

    /// A member, by its proto name or the JSON spelling of it.
    pub fn get(&self, name: &str) -> Option<&Self> {
        self.members()
            .iter()
            .find(|(spelled, _)| spells_field(spelled, name))
            .map(|(_, node)| node)
    }

    /// The nested member at a path.
    pub fn at(&self, names: &[&str]) -> Option<&Self> {
        names.iter().try_fold(self, |node, name| node.get(name))
    }

    /// The span of a nested member, or of its closest ancestor that exists.
    pub fn span_at(&self, names: &[&str]) -> Span {
        let mut node = self;
        for name in names {
            let Some(member) = node.get(name) else { break };
            node = member;
        }
        node.span()
    }

    /// Returns the node at a path such as `rules[0].match.path`. If there is none, the error is its
    /// closest ancestor that exists.
    pub fn find(&self, path: &str) -> Result<&Self, &Self> {
        self.find_by(path, Self::get)
    }

    /// Like [`Self::find`], with another way to get a member.
    pub(super) fn find_by<'a>(
        &'a self,
        path: &str,
        get: impl Fn(&'a Self, &str) -> Option<&'a Self>,
    ) -> Result<&'a Self, &'a Self> {
        let mut node = self;
        for part in path.split(['.', '[']) {
            let next = match part.strip_suffix(']').map(str::parse::<usize>) {
                Some(Ok(index)) => node.items().get(index),
                Some(Err(_)) | None => get(node, part),
            };
            let Some(next) = next else { return Err(node) };
            node = next;
        }
        Ok(node)
    }

    /// Puts a member at the end of a map, in place of any that `get` finds by this name. Does
    /// nothing to other values.
    pub fn set(&mut self, name: &str, node: Self) {
        self.remove(name);
        if let Value::Map(members) = &mut self.value {
            members.push((name.to_owned(), node));
        }
    }

    /// Removes a member, by its proto name or the JSON spelling of it.
    pub fn remove(&mut self, name: &str) {
        if let Value::Map(members) = &mut self.value {
            members.retain(|(spelled, _)| !spells_field(spelled, name));
        }
    }

    pub fn members(&self) -> &[(String, Self)] {
        if let Value::Map(members) = &self.value {
            members
        } else {
            &[]
        }
    }

    pub fn items(&self) -> &[Self] {
        if let Value::List(items) = &self.value {
            items
        } else {
            &[]
        }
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
        if let Value::Text(text) = &self.value {
            Some(text)
        } else {
            None
        }
    }

    pub fn text_field(&self, name: &str) -> Option<&str> {
        self.get(name).and_then(Self::text)
    }

    pub fn is_null(&self) -> bool {
        self.value == Value::Null
    }

    pub const fn is_map(&self) -> bool {
        matches!(self.value, Value::Map(_))
    }

    pub fn is_empty_list(&self) -> bool {
        matches!(&self.value, Value::List(items) if items.is_empty())
    }

    pub fn is_true(&self) -> bool {
        self.value == Value::Bool(true)
    }

    /// Whether the member of this name is `true`.
    pub fn flag(&self, name: &str) -> bool {
        self.get(name).is_some_and(Self::is_true)
    }

    /// The value of a wrapper such as `google.protobuf.UInt32Value` that is written as a message,
    /// or else this node.
    pub(super) fn unwrapped(&self) -> &Self {
        match self.members() {
            [(name, value)] if name == "value" => value,
            _ => self,
        }
    }

    /// Reads a non-negative integer in any form that protobuf's JSON allows: a number, a string or
    /// a wrapper message.
    pub fn integer(&self) -> Option<u64> {
        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
        let whole = |number: f64| (number.fract() == 0.0 && number >= 0.0).then_some(number as u64);

        match &self.unwrapped().value {
            Value::Integer(number) => u64::try_from(*number).ok(),
            Value::Text(text) => text.parse().ok().or_else(|| whole(text.parse().ok()?)),
            Value::Float(number) => whole(*number),
            Value::Null | Value::Bool(_) | Value::List(_) | Value::Map(_) => None,
        }
    }

    /// A `google.protobuf.Duration` in seconds.
    pub fn seconds(&self) -> Option<f64> {
        self.text()?.strip_suffix('s')?.parse().ok()
    }

    /// Returns the last segment of an extension's `@type` and its fields, unwrapping a
    /// `TypedStruct`.
    pub fn typed(&self) -> Option<(&str, &Self)> {
        fn short(url: &str) -> &str {
            url.rsplit('.').next().unwrap_or(url)
        }

        let kind = short(self.text_field("@type")?);
        if kind == "TypedStruct" {
            return Some((short(self.text_field("type_url")?), self.get("value")?));
        }
        Some((kind, self))
    }

    /// Whether this is an extension whose type, or that of its `TypedStruct`, ends with `suffix`.
    pub fn has_type(&self, suffix: &str) -> bool {
        ["@type", "type_url"]
            .iter()
            .filter_map(|name| self.text_field(name))
            .any(|url| url.ends_with(suffix))
    }

    pub fn to_json(&self) -> serde_json::Value {
        self.to_json_by(Self::to_json)
    }

    /// The spelling that the IDs of routes hash. It stays the same when the table of fields grows.
    pub fn to_json_for_ids(&self) -> serde_json::Value {
        match &self.json_for_ids {
            Some(json) => json.as_ref().clone(),
            None => self.to_json_by(Self::to_json_for_ids),
        }
    }

    fn to_json_by(&self, child_to_json: fn(&Self) -> serde_json::Value) -> serde_json::Value {
        match &self.value {
            Value::Null => serde_json::Value::Null,
            Value::Bool(value) => json!(value),
            Value::Integer(number) => json!(number),
            Value::Float(number) => json!(number),
            Value::Text(text) => json!(text),
            Value::List(items) => items.iter().map(child_to_json).collect(),
            Value::Map(members) => members
                .iter()
                .map(|(name, node)| (name.clone(), child_to_json(node)))
                .collect(),
        }
    }
}

/// Whether `spelled` is the proto name `name`, or its JSON spelling in camel case.
pub fn spells_field(spelled: &str, name: &str) -> bool {
    // Most calls end here, and there are several for each member of a file.
    if spelled.len() > name.len() || spelled.as_bytes().first() != name.as_bytes().first() {
        return false;
    }
    if spelled == name {
        return true;
    }

    // Compares with the name in camel case, without building that string.
    let mut spelled = spelled.bytes();
    let mut follows_underscore = false;
    for byte in name.bytes() {
        if byte != b'_' {
            let expected = if follows_underscore {
                byte.to_ascii_uppercase()
            } else {
                byte
            };
            if spelled.next() != Some(expected) {
                return false;
            }
        }
        follows_underscore = byte == b'_';
    }
    spelled.next().is_none()
}
