//! A node of an editable document (a scalar, a list or a map), and the changes that it allows.

use std::collections::BTreeMap;
use std::ops::Range;

use super::{Document, EditError};
use crate::node::spells_field;

/// The index behind any list's last item. It takes no counting to insert there.
const END: usize = usize::MAX;

#[derive(Debug, Clone)]
pub struct Part {
    pub(super) content: Content,
    pub(super) text_source: TextSource,
    /// As [`Node::line`](crate::Node::line); `None` for a new part.
    pub(super) line: Option<usize>,
}

#[derive(Debug, Clone)]
pub(super) enum Content {
    Scalar(Spelling),
    List(Vec<Part>),
    Map(Vec<(Name, Part)>),
}

/// A scalar, in the forms in which it can be written.
#[derive(Debug, Clone)]
pub(super) struct Spelling {
    /// With the type that Envoy gives it.
    pub json: String,
    /// As it is written, if it needs no quotes anywhere in YAML.
    pub plain: Option<String>,
    /// As it is written, if it is a template's variable with a tag or without quotes. In quotes, it
    /// could only become a string.
    pub variable: Option<String>,
}

#[derive(Debug, Clone)]
pub(super) struct Name {
    pub text: String,
    pub is_plain: bool,
    /// The name has the tag `!ignore`, under which a file defines anchors.
    pub is_ignored: bool,
}

/// How a part gets into the text.
#[derive(Debug, Clone)]
pub(super) enum TextSource {
    Source(SourceOffsets),
    /// The part is rendered, below these lines of comment.
    New(String),
    /// The part has a text of its own, for a place where YAML allows comments.
    Text(String),
}

/// Byte offsets in the text that the document was parsed from.
#[derive(Debug, Clone)]
pub(super) struct SourceOffsets {
    /// Where its name or its dash is, or else the value.
    pub entry: usize,
    /// The value, with its anchor.
    pub value: Range<usize>,
    pub form: Form,
    /// The parser's number for its anchor, or 0.
    pub anchor: usize,
    pub is_replaced: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    Scalar,
    Block,
    /// A list or a map in brackets, with the offset after its opening bracket.
    Flow(usize),
    /// With the number of its anchor.
    Alias(usize),
}

impl Spelling {
    /// Whether Envoy reads both spellings as the same value. Envoy reads a fraction or a large
    /// number in YAML as a string, and takes that for the number.
    fn is_read_as(&self, other: &Self) -> bool {
        self.json == other.json || self.is_quoted_form_of(other) || other.is_quoted_form_of(self)
    }

    /// Whether `number` is a number other than a 32-bit integer, and this is the same in quotes.
    fn is_quoted_form_of(&self, number: &Self) -> bool {
        number.json.parse::<f64>().is_ok()
            && number.json.parse::<i32>().is_err()
            && self.json == format!("\"{}\"", number.json)
    }
}

impl TextSource {
    pub(super) const NEW: Self = Self::New(String::new());
}

impl Part {
    /// Parses a new part from YAML that begins in column 0.
    pub fn parse(yaml: &str) -> Result<Self, EditError> {
        Document::parse(yaml)?.into_part()
    }

    /// Parses each item of a YAML list into a new part. The dashes must be in column 0. A comment
    /// in that column belongs to the next item.
    pub fn parse_items(yaml: &str) -> Result<Vec<Self>, EditError> {
        let mut items = Vec::<String>::new();
        let mut comment = String::new();
        for line in yaml.split_inclusive('\n') {
            if let Some(first) = line.strip_prefix("- ") {
                items.push(std::mem::take(&mut comment) + first);
            } else if let Some(item) = items.last_mut()
                && !line.starts_with('#')
            {
                item.push_str(line.strip_prefix("  ").unwrap_or(line));
            } else {
                comment.push_str(line);
            }
        }

        items.iter().map(|item| Self::parse(item)).collect()
    }

    /// Creates a string value.
    pub fn from_text(text: &str) -> Self {
        Self::new(Content::Scalar(Spelling {
            json: serde_json::json!(text).to_string(),
            plain: None,
            variable: None,
        }))
    }

    const fn new(content: Content) -> Self {
        Self {
            content,
            text_source: TextSource::NEW,
            line: None,
        }
    }

    /// Copies the value for another place. The copy has no anchors, and none of the source's
    /// comments. Members tagged `!ignore` are left out.
    #[must_use]
    pub fn copy(&self) -> Self {
        let content = match &self.content {
            Content::Scalar(spelling) => Content::Scalar(spelling.clone()),
            Content::List(items) => Content::List(items.iter().map(Self::copy).collect()),
            Content::Map(members) => {
                let kept = members.iter().filter(|(name, _)| !name.is_ignored);
                Content::Map(
                    kept.map(|(name, member)| (name.clone(), member.copy()))
                        .collect(),
                )
            }
        };

        let text_source = if let TextSource::New(_) = self.text_source {
            self.text_source.clone()
        } else {
            TextSource::NEW
        };

        Self {
            content,
            text_source,
            line: self.line,
        }
    }

    /// Puts a comment above a copy.
    #[must_use]
    pub fn with_comment(self, comment: &str) -> Self {
        Self {
            text_source: TextSource::New(
                comment.lines().map(|line| format!("# {line}\n")).collect(),
            ),
            ..self
        }
    }

    /// Returns a copy that is printed as `text` wherever YAML's block style is allowed.
    pub(super) fn with_text(self, text: &str) -> Self {
        Self {
            text_source: TextSource::Text(text.to_owned()),
            ..self.copy()
        }
    }

    /// Clears the line numbers of the parts that this document's own text provides. Inserted and
    /// replaced parts keep theirs.
    pub(super) fn forget_source_lines(&mut self) {
        if let TextSource::Source(offsets) = &self.text_source
            && !offsets.is_replaced
        {
            self.line = None;
            for child in self.children_mut() {
                child.forget_source_lines();
            }
        }
    }

    /// A member, by its proto name or the JSON spelling of it. As for Envoy, one without a value is
    /// absent.
    pub fn get(&self, name: &str) -> Option<&Self> {
        let Content::Map(members) = &self.content else {
            return None;
        };

        let (_, member) = members.get(self.position(name)?)?;
        (!member.is_null()).then_some(member)
    }

    pub fn get_mut(&mut self, name: &str) -> Option<&mut Self> {
        self.member_mut(name).filter(|member| !member.is_null())
    }

    /// The nested member at a path.
    pub fn at_mut(&mut self, names: &[&str]) -> Option<&mut Self> {
        names.iter().try_fold(self, |part, name| part.get_mut(name))
    }

    /// The part at a path of the manifest, such as `listeners[0].filter_chains[1]`.
    pub fn find_mut(&mut self, path: &str) -> Option<&mut Self> {
        let mut part = self;
        for step in path.split(['.', '[']) {
            part = match step.strip_suffix(']') {
                Some(index) => part.item_mut(index.parse().ok()?)?,
                None => part.get_mut(step)?,
            };
        }
        Some(part)
    }

    /// The part's value, if that is a string.
    pub fn text(&self) -> Option<String> {
        let Content::Scalar(spelling) = &self.content else {
            return None;
        };
        serde_json::from_str(&spelling.json).ok()
    }

    pub const fn is_map(&self) -> bool {
        matches!(self.content, Content::Map(_))
    }

    /// Visits this part, and each part below it.
    pub fn walk_mut(&mut self, visit: &mut impl FnMut(&mut Self)) {
        visit(self);
        for child in self.children_mut() {
            child.walk_mut(visit);
        }
    }

    pub const fn line(&self) -> Option<usize> {
        self.line
    }

    /// Like `get_mut`, but also returns a member whose value is null.
    fn member_mut(&mut self, name: &str) -> Option<&mut Self> {
        let position = self.position(name)?;
        let Content::Map(members) = &mut self.content else {
            return None;
        };
        Some(&mut members.get_mut(position)?.1)
    }

    /// Returns the index of a member. Of two members with one name, Envoy takes the later one.
    fn position(&self, wanted: &str) -> Option<usize> {
        let Content::Map(members) = &self.content else {
            return None;
        };
        members
            .iter()
            .rposition(|(name, _)| !name.is_ignored && spells_field(&name.text, wanted))
    }

    /// Returns the items of a member. As in Envoy, a single value counts as a list of one, and
    /// nested lists are flattened.
    pub fn list_mut(&mut self, name: &str) -> Vec<&mut Self> {
        self.get_mut(name).map(Self::items_mut).unwrap_or_default()
    }

    /// Returns this part as a flat list: a single value is one item, and null is none.
    fn items_mut(&mut self) -> Vec<&mut Self> {
        match self.content {
            Content::List(_) => self
                .children_mut()
                .into_iter()
                .flat_map(Self::items_mut)
                .collect(),
            Content::Scalar(_) if self.is_null() => Vec::new(),
            Content::Scalar(_) | Content::Map(_) => vec![self],
        }
    }

    /// Finds one of [`Self::items_mut`] without listing them all.
    fn item_mut(&mut self, mut index: usize) -> Option<&mut Self> {
        match self.content {
            Content::List(ref mut items) => {
                for item in items {
                    let count = item.item_count();
                    if index < count {
                        return item.item_mut(index);
                    }
                    index -= count;
                }
                None
            }
            Content::Scalar(_) | Content::Map(_) => (index < self.item_count()).then_some(self),
        }
    }

    /// The length of [`Self::items_mut`].
    fn item_count(&self) -> usize {
        match &self.content {
            Content::List(items) => items.iter().map(Self::item_count).sum(),
            Content::Scalar(_) if self.is_null() => 0,
            Content::Scalar(_) | Content::Map(_) => 1,
        }
    }

    /// Gives a member another value, or adds it at the end. Does nothing unless this part is a map.
    pub fn set(&mut self, name: &str, value: Self) {
        self.set_before("", name, value);
    }

    /// Like [`Self::set`], but a new member goes in front of `next` if there is one.
    pub fn set_before(&mut self, next: &str, name: &str, value: Self) {
        if let Some(member) = self.member_mut(name) {
            return member.replace(value);
        }

        let position = self.position(next);
        if let Content::Map(members) = &mut self.content {
            let name = Name {
                text: name.to_owned(),
                is_plain: true,
                is_ignored: false,
            };
            members.insert(position.unwrap_or(members.len()), (name, value));
        }
    }

    /// Replaces this part's value. A part of the source keeps its place and its anchor.
    pub fn replace(&mut self, value: Self) {
        let text_source = match &self.text_source {
            TextSource::Source(offsets) => TextSource::Source(SourceOffsets {
                is_replaced: true,
                ..offsets.clone()
            }),
            TextSource::New(_) | TextSource::Text(_) => value.text_source,
        };
        *self = Self {
            content: value.content,
            text_source,
            line: value.line,
        };
    }

    /// Removes a member. Use it only on a copy, because printing can't delete source text.
    pub fn remove(&mut self, wanted: &str) {
        if let Content::Map(members) = &mut self.content {
            members.retain(|(name, _)| !spells_field(&name.text, wanted));
        }
    }

    /// Adds an item to the list of this name, which need not exist.
    pub fn push(&mut self, name: &str, item: Self) {
        self.insert(name, END, item);
    }

    /// Like [`Self::push`], but inserts in front of the item with this index in [`Self::list_mut`].
    /// A member that is a single value becomes a list first.
    pub fn insert(&mut self, name: &str, index: usize, item: Self) {
        if self.get(name).is_none() {
            self.set(name, Self::new(Content::List(Vec::new())));
        }
        let Some(list) = self.get_mut(name) else {
            return;
        };

        if !matches!(list.content, Content::List(_)) {
            list.replace(Self::new(Content::List(vec![list.copy()])));
        }

        list.insert_item(index, item);
    }

    /// Inserts `item` at an index of the flattened list, or at the end if the list is shorter.
    fn insert_item(&mut self, mut index: usize, item: Self) {
        let Content::List(items) = &mut self.content else {
            return;
        };

        if index == END {
            return items.push(item);
        }

        let mut position = 0;
        for earlier in items.iter_mut() {
            if index == 0 {
                break;
            }

            // An item that is a list itself counts as its items.
            let count = earlier.item_count();
            if index < count {
                return earlier.insert_item(index, item);
            }
            index -= count;
            position += 1;
        }

        items.insert(position, item);
    }

    pub(super) fn children(&self) -> Vec<(Option<&Name>, &Self)> {
        match &self.content {
            Content::Scalar(_) => Vec::new(),
            Content::List(items) => items.iter().map(|item| (None, item)).collect(),
            Content::Map(members) => members
                .iter()
                .map(|(name, member)| (Some(name), member))
                .collect(),
        }
    }

    fn children_mut(&mut self) -> Vec<&mut Self> {
        match &mut self.content {
            Content::Scalar(_) => Vec::new(),
            Content::List(items) => items.iter_mut().collect(),
            Content::Map(members) => members.iter_mut().map(|(_, member)| member).collect(),
        }
    }

    fn is_null(&self) -> bool {
        matches!(&self.content, Content::Scalar(spelling) if spelling.json == "null")
    }

    /// Returns where this part is in the source text; `None` for a new part.
    pub(super) const fn source_offsets(&self) -> Option<&SourceOffsets> {
        if let TextSource::Source(offsets) = &self.text_source {
            Some(offsets)
        } else {
            None
        }
    }

    /// Checks that Envoy reads the same in both trees, and records in `lines` which line of `self`
    /// each line of `other` matches. Fails with the line of the first difference.
    pub(super) fn compare_and_map_lines(
        &self,
        other: &Self,
        lines: &mut BTreeMap<usize, usize>,
    ) -> Result<(), Option<usize>> {
        if let (Some(their_line), Some(our_line)) = (other.line, self.line) {
            lines.insert(their_line, our_line);
        }

        let is_alike = match (&self.content, &other.content) {
            (Content::Scalar(ours), Content::Scalar(theirs)) => ours.is_read_as(theirs),
            (Content::List(_), Content::List(_)) | (Content::Map(_), Content::Map(_)) => true,
            (Content::Scalar(_) | Content::List(_) | Content::Map(_), _) => false,
        };
        let our_children = self.children();
        let their_children = other.children();
        if !is_alike || our_children.len() != their_children.len() {
            return Err(self.line);
        }

        for ((our_name, ours), (their_name, theirs)) in our_children.into_iter().zip(their_children)
        {
            if our_name.map(|name| &name.text) != their_name.map(|name| &name.text) {
                return Err(self.line);
            }
            ours.compare_and_map_lines(theirs, lines)
                .map_err(|line| line.or(self.line))?;
        }

        Ok(())
    }
}

/// Parts are equal if Envoy reads the same in them.
impl PartialEq for Part {
    fn eq(&self, other: &Self) -> bool {
        self.compare_and_map_lines(other, &mut BTreeMap::new())
            .is_ok()
    }
}
