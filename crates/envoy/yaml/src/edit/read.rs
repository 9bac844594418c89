//! Builds the parts of a text from the parser's events, and finds where each begins and ends.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;

use saphyr_parser::{Event, Parser, ScalarStyle, Tag};

use super::EditError;
use super::part::{Content, Form, Name, Part, SourceOffsets, Spelling, TextSource};
use crate::node::Node;
use crate::syntax::{self, Error};
use crate::written::{self, Scalar};
use crate::{template, yaml};

/// Parses a text that must have exactly one document.
pub fn parse_root(text: &str, is_json: bool) -> Result<Part, EditError> {
    let documents = match parse_documents(text, is_json) {
        // A space is as long as a tab, so the offsets stay valid.
        Err(Error::Parser { .. }) if text.contains('\t') => {
            parse_documents(&syntax::with_spaces_for_tabs(text), is_json)
        }
        documents => documents,
    };
    let mut documents = documents.map_err(|error| EditError::Syntax(error.to_string()))?;

    match documents.pop() {
        Some(root) if documents.is_empty() => Ok(root),
        Some(_) | None => Err(EditError::Documents),
    }
}

fn parse_documents(text: &str, is_json: bool) -> Result<Vec<Part>, Error> {
    let mut reader = Reader {
        text,
        is_json,
        cursor: 0,
        open: Vec::new(),
        anchors: BTreeMap::new(),
        documents: Vec::new(),
    };

    if is_json {
        written::json_events(text, |event, line, range| {
            reader.on_event(event, line, range)
        })?;
        return Ok(reader.documents);
    }

    // The parser's positions count characters, so they are converted to byte offsets.
    let offsets: Vec<usize> = text.char_indices().map(|(offset, _)| offset).collect();
    let offset = |index: usize| offsets.get(index).copied().unwrap_or(text.len());
    for event in Parser::new_from_iter(text.chars()) {
        let (event, span) = event?;
        let line = written::first_line(&event, span);
        reader.on_event(
            event,
            line,
            offset(span.start.index())..offset(span.end.index()),
        )?;
    }

    Ok(reader.documents)
}

struct Reader<'t> {
    text: &'t str,
    is_json: bool,
    /// The end of the last scalar, bracket or dash.
    cursor: usize,
    open: Vec<Open>,
    anchors: BTreeMap<usize, Part>,
    documents: Vec<Part>,
}

/// A list or a map that has not ended yet.
struct Open {
    content: Content,
    offsets: SourceOffsets,
    line: usize,
    name: Option<PendingName>,
}

/// A name that waits for its value.
struct PendingName {
    name: Name,
    offset: usize,
    line: usize,
}

impl Reader<'_> {
    /// Adds one event of the parser to the tree. `span` is in bytes.
    fn on_event(&mut self, event: Event<'_>, line: usize, span: Range<usize>) -> Result<(), Error> {
        let is_name = self.expects_name();

        match event {
            Event::Alias(_) | Event::SequenceStart(..) | Event::MappingStart(..) if is_name => {
                return Err(Error::Refused(
                    line,
                    "this name is no plain text: write it out".to_owned(),
                ));
            }
            Event::Scalar(text, style, anchor, tag) => {
                let offsets = self.begin_value(span.start, Form::Scalar, anchor);
                self.add_scalar(&text, style, tag.map(Cow::into_owned), offsets, line, span);
            }
            Event::Alias(anchor) => {
                let offsets = self.begin_value(span.start, Form::Alias(anchor), 0);
                self.cursor = span.end;
                if let Some(content) = self.anchors.get(&anchor).map(|part| part.content.clone()) {
                    self.add(content, offsets, line);
                }
            }
            Event::SequenceStart(anchor, _) => {
                self.open_collection(Content::List(Vec::new()), anchor, line, span);
            }
            Event::MappingStart(anchor, _) => {
                self.open_collection(Content::Map(Vec::new()), anchor, line, span);
            }
            Event::SequenceEnd | Event::MappingEnd => self.close_collection(),
            Event::Nothing
            | Event::StreamStart
            | Event::StreamEnd
            | Event::DocumentStart(_)
            | Event::DocumentEnd => {}
        }

        Ok(())
    }

    fn expects_name(&self) -> bool {
        self.open
            .last()
            .is_some_and(|open| matches!(open.content, Content::Map(_)) && open.name.is_none())
    }

    /// Starts a list or a map, and notes whether it is written in brackets.
    fn open_collection(
        &mut self,
        content: Content,
        anchor: usize,
        line: usize,
        span: Range<usize>,
    ) {
        let mut offsets = self.begin_value(span.start, Form::Block, anchor);

        let bracket = next_token(self.text, span.start);
        if bracket < span.end && self.rest(bracket).starts_with(['[', '{']) {
            self.cursor = bracket + 1;
            offsets.form = Form::Flow(self.cursor);
        }

        self.open.push(Open {
            content,
            offsets,
            line,
            name: None,
        });
    }

    /// Ends the innermost list or map, and adds it to its parent.
    fn close_collection(&mut self) {
        let Some(open) = self.open.pop() else {
            return;
        };

        if open.offsets.form != Form::Block {
            self.cursor = find_token(self.text, self.cursor, |c| matches!(c, ']' | '}')) + 1;
        }
        self.add(open.content, open.offsets, open.line);
    }

    /// Finds where a value and its entry begin, given the parser's offset `start`. Moves the cursor
    /// past the dash of a list item. `add` sets the end later.
    fn begin_value(&mut self, start: usize, form: Form, anchor: usize) -> SourceOffsets {
        let mut entry = start;
        // Whether a colon or a dash stands before the value.
        let mut follows_indicator = false;
        if let Some(open) = self.open.last() {
            match (&open.name, &open.content) {
                (Some(name), _) => {
                    entry = name.offset;
                    follows_indicator = true;
                }
                (None, Content::List(_)) if open.offsets.form == Form::Block => {
                    entry = find_token(self.text, self.cursor, |c| c == '-');
                    self.cursor = entry + 1;
                    follows_indicator = true;
                }
                (None, Content::Map(_)) => {
                    // An explicit key (`? name`) begins at its question mark.
                    let token = find_token(self.text, self.cursor, |c| c != ',');
                    if self.rest(token).starts_with('?') {
                        entry = token.min(start);
                    }
                }
                (None, Content::List(_) | Content::Scalar(_)) => {}
            }
        }

        // For a list that isn't indented, the parser reports a start after the first dash.
        let start = if follows_indicator {
            start.min(next_token(self.text, self.cursor))
        } else {
            start
        };
        SourceOffsets {
            entry,
            value: start..start,
            form,
            anchor,
            is_replaced: false,
        }
    }

    /// Moves the cursor past a scalar, and adds it as a name or as a value.
    fn add_scalar(
        &mut self,
        text: &str,
        style: ScalarStyle,
        tag: Option<Tag>,
        mut offsets: SourceOffsets,
        line: usize,
        span: Range<usize>,
    ) {
        let is_plain = style == ScalarStyle::Plain;
        let is_absent = is_plain && text.is_empty() && offsets.anchor == 0 && tag.is_none();
        if is_absent {
            // The parser reports an absent value at the next token, which may be lines later.
            offsets.value.start = self.cursor;
        } else {
            let up_to_end = self.text.get(..span.end).unwrap_or_default();
            self.cursor = up_to_end.trim_end().len();
        }

        let is_word = is_plain && tag.is_none() && is_word(text);
        if self.expects_name() {
            let name = Name {
                text: text.to_owned(),
                is_plain: is_word,
                is_ignored: tag.is_some_and(|tag| tag.handle == "!" && tag.suffix == "ignore"),
            };
            self.add_name(PendingName {
                name,
                offset: offsets.entry,
                line,
            });
            return;
        }

        let variable = spell_variable(text, is_plain, tag.as_ref());
        let json = self.scalar_as_json(text, is_plain, tag);
        let plain = is_word.then(|| text.to_owned());
        let spelling = Spelling {
            json,
            plain,
            variable,
        };
        self.add(Content::Scalar(spelling), offsets, line);
    }

    /// Spells a scalar in JSON, with the type that Envoy gives it.
    fn scalar_as_json(&self, text: &str, is_plain: bool, tag: Option<Tag>) -> String {
        if self.is_json && is_plain {
            return text.to_owned();
        }

        let value = yaml::for_envoy(&Scalar {
            text: text.into(),
            is_plain,
            tag: tag.map(Box::new),
        });
        let node = Node {
            value,
            ..Node::NULL
        };
        node.to_json().to_string()
    }

    /// Keeps the name for the next value, and moves the cursor behind its colon.
    fn add_name(&mut self, name: PendingName) {
        if let Some(open) = self.open.last_mut() {
            open.name = Some(name);
        }

        let colon = next_token(self.text, self.cursor);
        if self.rest(colon).starts_with(':') {
            self.cursor = colon + 1;
        }
    }

    /// Ends a value at the cursor, and adds it to the open list or map, or else as a document.
    fn add(&mut self, content: Content, mut offsets: SourceOffsets, line: usize) {
        offsets.value.end = self.cursor.max(offsets.value.start);
        let anchor = offsets.anchor;
        let mut part = Part {
            content,
            text_source: TextSource::Source(offsets),
            line: Some(line),
        };
        if anchor > 0 {
            self.anchors.insert(anchor, part.copy());
        }

        let Some(open) = self.open.last_mut() else {
            self.documents.push(part);
            return;
        };
        match &mut open.content {
            Content::Map(members) => {
                if let Some(pending) = open.name.take() {
                    part.line = Some(pending.line);
                    members.push((pending.name, part));
                }
            }
            Content::List(items) => items.push(part),
            Content::Scalar(_) => self.documents.push(part),
        }
    }

    fn rest(&self, offset: usize) -> &str {
        self.text.get(offset..).unwrap_or_default()
    }
}

/// Returns the offset of the next character that passes `test`, skipping whitespace, comments,
/// anchors and tags.
fn find_token(text: &str, mut offset: usize, test: impl Fn(char) -> bool) -> usize {
    while let Some(rest) = text.get(offset..)
        && let Some(first) = rest.chars().next()
    {
        offset += match first {
            '#' => rest.find('\n').unwrap_or(rest.len()),
            '&' | '!' => rest.find(char::is_whitespace).unwrap_or(rest.len()),
            _ if !first.is_whitespace() && test(first) => break,
            _ => first.len_utf8(),
        };
    }
    offset
}

/// Returns the offset of the next character that is not whitespace, a comment, an anchor or a tag.
fn next_token(text: &str, offset: usize) -> usize {
    find_token(text, offset, |_| true)
}

/// Spells a scalar that another program replaces, such as `${NAME}` or `!ENV NAME`.
fn spell_variable(text: &str, is_plain: bool, tag: Option<&Tag>) -> Option<String> {
    let is_bare = is_plain && !text.contains('\n');
    let Some(tag) = tag else {
        return (is_bare && template::begins_with_variable(text)).then(|| text.to_owned());
    };
    if tag.handle != "!" || tag.suffix.is_empty() {
        return None;
    }

    Some(if is_bare {
        format!("!{} {text}", tag.suffix)
    } else {
        format!("!{} {}", tag.suffix, serde_json::json!(text))
    })
}

/// Whether the text needs no quotes anywhere in YAML.
fn is_word(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphanumeric() || "/$_".contains(c))
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "_-./$".contains(c))
}
