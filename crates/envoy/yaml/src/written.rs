//! The documents of a text as they are written, before a reader gives them types and merges their
//! keys.

use std::borrow::Cow;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;

use saphyr_parser::{Event, Parser, ScalarStyle, Span, Tag};

use crate::limits::{self, Extent, Limit};
use crate::syntax::Error;

/// A value as it is written: scalars have no type yet, and maps keep repeated names and merge keys.
/// An alias shares the content of its anchor.
#[derive(Debug, Clone)]
pub struct Written {
    pub line: usize,
    pub last_line: usize,
    pub content: Rc<Content>,
}

#[derive(Debug)]
pub enum Content {
    Scalar(Scalar),
    List(Vec<Written>),
    /// Names and values take turns.
    Map(Vec<Written>),
}

#[derive(Debug)]
pub struct Scalar {
    pub text: Box<str>,
    pub is_plain: bool,
    pub tag: Option<Box<Tag>>,
}

impl Written {
    pub fn scalar(&self) -> Option<&Scalar> {
        if let Content::Scalar(scalar) = &*self.content {
            Some(scalar)
        } else {
            None
        }
    }

    pub fn items(&self) -> &[Self] {
        if let Content::List(items) = &*self.content {
            items
        } else {
            &[]
        }
    }

    /// Each name with its value, repeated names included.
    pub fn members(&self) -> &[[Self; 2]] {
        if let Content::Map(parts) = &*self.content {
            parts.as_chunks().0
        } else {
            &[]
        }
    }
}

/// Parses a YAML stream within the limits. For a stream that is embedded in a file, `depth` is its
/// nesting there, and `used` is what the file has taken of the limits.
pub fn parse_yaml(text: &str, depth: usize, used: &mut Extent) -> Result<Vec<Written>, Error> {
    // The parser buffers every token of a bracket until it is closed, so the limit on values comes
    // too late. The input is therefore cut off after too many separators without an event.
    let separators_ahead = Cell::new(0);
    let characters = text.chars().take_while(|c| {
        let separates = matches!(
            c,
            ',' | ':' | '[' | '{' | '&' | '*' | '!' | '?' | '\n' | '\r'
        );
        separators_ahead.set(separators_ahead.get() + usize::from(separates));
        limits::check_separators(separators_ahead.get()).is_ok()
    });

    let mut tree = Tree::new(depth, used);
    let mut line = 1;
    for event in Parser::new_from_iter(characters) {
        limits::check_separators(separators_ahead.replace(0))
            .map_err(|limit| Error::over_limit(limit, line))?;
        let (event, span) = event?;
        line = first_line(&event, span);
        tree.on_event(event, line, span.end.line().max(line))?;
    }

    Ok(tree.documents)
}

/// The line where an event's value begins. A block scalar's text begins below its `|` or `>`.
pub fn first_line(event: &Event<'_>, span: Span) -> usize {
    let lines_below = if let Event::Scalar(text, ScalarStyle::Literal | ScalarStyle::Folded, ..) =
        event
        && let Some(blank_lines) = text.find(|c| c != '\n')
    {
        blank_lines + 1
    } else {
        0
    };
    span.start.line() + lines_below
}

/// Indents the closing brackets that stand in the column of their name, which Envoy and kubectl
/// accept and the parser doesn't. Returns `None` if there are none, or if that doesn't help.
pub fn indent_brackets(text: &str) -> Option<String> {
    const MAX_BRACKETS: usize = 64;

    let mut lines: Vec<String> = text.split_inclusive('\n').map(str::to_owned).collect();
    for indented in 0..MAX_BRACKETS {
        let text = lines.concat();
        let Err(Error::Parser { line, .. }) = parse_yaml(&text, 0, &mut Extent::default()) else {
            return (indented > 0).then_some(text);
        };

        let line = lines.get_mut(line.checked_sub(1)?)?;
        if !line.trim_start().starts_with([']', '}']) {
            return None;
        }
        line.insert(0, ' ');
    }

    None
}

/// Like [`parse_yaml`], for a text that is known to be JSON. YAML's parser refuses some JSON, and
/// `serde_json` has no lines.
pub fn parse_json(text: &str, depth: usize, used: &mut Extent) -> Result<Vec<Written>, Error> {
    let mut tree = Tree::new(depth, used);
    json_events(text, |event, line, _| tree.on_event(event, line, line))?;
    Ok(tree.documents)
}

/// Tokenizes valid JSON into the YAML parser's events. Calls `on_event` with each event, its line
/// and its byte range.
pub fn json_events(
    text: &str,
    mut on_event: impl FnMut(Event<'_>, usize, Range<usize>) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut rest = text;
    let mut line = 1;

    while let Some(first) = rest.bytes().next() {
        let (event, length) = match first {
            b'{' => (Event::MappingStart(0, None), 1),
            b'}' => (Event::MappingEnd, 1),
            b'[' => (Event::SequenceStart(0, None), 1),
            b']' => (Event::SequenceEnd, 1),
            b'"' => {
                let mut strings = serde_json::Deserializer::from_str(rest).into_iter::<String>();
                let string = strings.next().and_then(Result::ok);
                let string =
                    string.ok_or_else(|| Error::syntax(line, "half of a surrogate pair"))?;
                (
                    Event::Scalar(string.into(), ScalarStyle::DoubleQuoted, 0, None),
                    strings.byte_offset(),
                )
            }
            b',' | b':' | b' ' | b'\t' | b'\r' | b'\n' => {
                line += usize::from(first == b'\n');
                rest = rest.get(1..).unwrap_or_default();
                continue;
            }
            _ => {
                let word = rest
                    .split([',', ']', '}', ' ', '\t', '\r', '\n'])
                    .next()
                    .unwrap_or(rest);
                (
                    Event::Scalar(word.into(), ScalarStyle::Plain, 0, None),
                    word.len(),
                )
            }
        };

        let start = text.len() - rest.len();
        on_event(event, line, start..start + length)?;
        rest = rest.get(length..).unwrap_or_default();
    }

    Ok(())
}

/// Builds documents from events, without recursion and within the limits.
struct Tree<'a> {
    depth: usize,
    used: &'a mut Extent,
    open: Vec<Open>,
    anchors: BTreeMap<usize, Measured>,
    documents: Vec<Written>,
}

/// A list or a map that has not ended yet.
struct Open {
    line: usize,
    anchor: usize,
    is_map: bool,
    parts: Vec<Written>,
    height: usize,
    used_before: Extent,
}

/// A value with its size, which each alias of it counts against the limits again.
#[derive(Clone)]
struct Measured {
    written: Written,
    /// The levels of lists and maps in the value.
    height: usize,
    extent: Extent,
}

impl<'a> Tree<'a> {
    fn new(depth: usize, used: &'a mut Extent) -> Self {
        Self {
            depth,
            used,
            open: Vec::new(),
            anchors: BTreeMap::new(),
            documents: Vec::new(),
        }
    }

    /// Adds one event of the parser to the tree.
    fn on_event(&mut self, event: Event<'_>, line: usize, last_line: usize) -> Result<(), Error> {
        match event {
            Event::Scalar(text, style, anchor, tag) => {
                let scalar = Scalar {
                    text: Box::from(&*text),
                    is_plain: style == ScalarStyle::Plain,
                    tag: tag.map(Cow::into_owned).map(Box::new),
                };
                self.add_scalar(scalar, anchor, line, last_line)?;
            }
            Event::Alias(anchor) => self.add_alias(anchor, line, last_line)?,
            Event::SequenceStart(anchor, _) => self.open_collection(false, anchor, line)?,
            Event::MappingStart(anchor, _) => self.open_collection(true, anchor, line)?,
            Event::SequenceEnd | Event::MappingEnd => self.close_collection(line),
            Event::DocumentEnd => self.anchors.clear(),
            Event::Nothing | Event::StreamStart | Event::StreamEnd | Event::DocumentStart(_) => {}
        }
        Ok(())
    }

    fn add_scalar(
        &mut self,
        scalar: Scalar,
        anchor: usize,
        line: usize,
        last_line: usize,
    ) -> Result<(), Error> {
        let is_name = self
            .open
            .last()
            .is_some_and(|open| open.is_map && open.parts.len() % 2 == 0);
        let bytes = scalar.text.len();
        let values = usize::from(!is_name);
        self.count_against_limits(Extent { values, bytes }, 0, line)?;

        let content = Rc::new(Content::Scalar(scalar));
        let measured = Measured {
            written: Written {
                line,
                last_line,
                content,
            },
            height: 0,
            extent: Extent { values: 1, bytes },
        };
        self.add(measured, anchor);
        Ok(())
    }

    fn add_alias(&mut self, anchor: usize, line: usize, last_line: usize) -> Result<(), Error> {
        let Some(mut alias) = self.anchors.get(&anchor).cloned() else {
            return Err(Error::syntax(line, "an alias of an unknown anchor"));
        };
        self.count_against_limits(alias.extent, alias.height, line)?;

        alias.written.line = line;
        alias.written.last_line = last_line;
        self.add(alias, 0);
        Ok(())
    }

    /// Opens a list or a map.
    fn open_collection(&mut self, is_map: bool, anchor: usize, line: usize) -> Result<(), Error> {
        let used_before = *self.used;
        let extent = Extent {
            values: 1,
            bytes: 0,
        };
        self.count_against_limits(extent, 1, line)?;

        self.open.push(Open {
            line,
            anchor,
            is_map,
            parts: Vec::new(),
            height: 1,
            used_before,
        });
        Ok(())
    }

    /// Adds a value to `used`, and fails if it exceeds a limit of size or depth. `height` is the
    /// levels of lists and maps in it.
    fn count_against_limits(
        &mut self,
        extent: Extent,
        height: usize,
        line: usize,
    ) -> Result<(), Error> {
        let exceeded = |limit: Limit| Error::over_limit(limit, line);
        limits::check_depth(self.depth + self.open.len() + height).map_err(exceeded)?;
        self.used.grow(extent).map_err(exceeded)
    }

    /// Ends the innermost list or map, and adds it to its parent.
    fn close_collection(&mut self, last_line: usize) {
        let Some(Open {
            line,
            anchor,
            is_map,
            mut parts,
            height,
            used_before,
        }) = self.open.pop()
        else {
            return;
        };

        parts.shrink_to_fit();
        let content = Rc::new(if is_map {
            Content::Map(parts)
        } else {
            Content::List(parts)
        });
        let extent = Extent {
            values: self.used.values - used_before.values,
            bytes: self.used.bytes - used_before.bytes,
        };
        let written = Written {
            line,
            last_line: last_line.max(line),
            content,
        };

        self.add(
            Measured {
                written,
                height,
                extent,
            },
            anchor,
        );
    }

    /// Adds a finished value to the open list or map, or else as a document. An `anchor` of 0 means
    /// none.
    fn add(&mut self, value: Measured, anchor: usize) {
        if anchor > 0 {
            self.anchors.insert(anchor, value.clone());
        }

        match self.open.last_mut() {
            Some(open) => {
                open.height = open.height.max(value.height + 1);
                open.parts.push(value.written);
            }
            None => self.documents.push(value.written),
        }
    }
}
