//! Turns the differences between a tree and its source into changes of that text.

use std::collections::BTreeMap;
use std::ops::Range;

use super::part::{Form, Name, Part, Place};
use super::render::{Style, indent, is_inline};

pub struct Splicer<'d> {
    text: &'d str,
    /// The style of new text between brackets.
    flow: Style,
    /// Each range with its replacement, in the order of the text.
    splices: Vec<(Range<usize>, String)>,
    /// The value that each anchor has in the result.
    anchors: BTreeMap<usize, &'d Part>,
    written_out: Vec<usize>,
}

impl<'d> Splicer<'d> {
    /// Returns the new text, and the lines of the aliases that are written out.
    pub fn apply(text: &'d str, root: &'d Part, is_json: bool) -> (String, Vec<usize>) {
        let flow = if is_json { Style::Json } else { Style::Flow };
        let mut splicer = Self {
            text,
            flow,
            splices: Vec::new(),
            anchors: BTreeMap::new(),
            written_out: Vec::new(),
        };
        root.place()
            .into_iter()
            .for_each(|place| splicer.visit(root, place, false));
        let (mut result, mut done) = (String::new(), 0);
        for (range, replacement) in splicer.splices {
            result.push_str(text.get(done..range.start).unwrap_or_default());
            result.push_str(&replacement);
            done = done.max(range.end);
        }
        (
            result + text.get(done..).unwrap_or_default(),
            splicer.written_out,
        )
    }

    fn visit(&mut self, part: &'d Part, place: &Place, is_in_brackets: bool) {
        self.anchors.insert(place.anchor, part);
        match place.form {
            _ if place.is_replaced => self.replace(part, place, is_in_brackets),
            Form::Alias(anchor) if self.anchors.get(&anchor) != Some(&part) => {
                self.written_out.extend(part.line);
                self.replace(part, place, is_in_brackets);
            }
            Form::Alias(_) | Form::Scalar => {}
            Form::Block => self.block(part, place),
            Form::Flow(inside) => self.flow(part, inside),
        }
    }

    fn block(&mut self, part: &'d Part, place: &Place) {
        let children = part.children();
        let Some(first) = children.iter().find_map(|(_, child)| child.place()) else {
            return;
        };
        let column = self.column(first.entry);
        let margin = " ".repeat(column);
        let mut new = Vec::new();
        for (name, child) in children {
            let Some(next) = child.place() else {
                new.push(indent(&Style::Block.entry(name, child), column));
                continue;
            };
            let at = self.above_comments(next.entry);
            new.drain(..)
                .for_each(|entry| self.insert(at, format!("{entry}\n{margin}")));
            self.visit(child, next, false);
        }
        let end = place.value.end;
        let at = self
            .rest(end)
            .find('\n')
            .map_or(self.text.len(), |length| end + length);
        new.into_iter()
            .for_each(|entry| self.insert(at, format!("\n{margin}{entry}")));
    }

    fn flow(&mut self, part: &'d Part, inside: usize) {
        let (mut new, mut last) = (Vec::new(), None);
        for (name, child) in part.children() {
            let Some(next) = child.place() else {
                new.push((name, child));
                continue;
            };
            for entry in new.drain(..) {
                let (entry, space) = self.beside(Some(next), entry);
                self.insert(next.entry, format!("{entry},{space}"));
            }
            self.visit(child, next, true);
            last = Some(next);
        }
        for (index, entry) in new.into_iter().enumerate() {
            let (entry, space) = self.beside(last, entry);
            let separator = if last.is_none() && index == 0 {
                String::new()
            } else {
                format!(",{space}")
            };
            self.insert(
                last.map_or(inside, |last| last.value.end),
                separator + &entry,
            );
        }
    }

    /// An entry between brackets, and the space that parts it from its neighbour. It has its own lines if the neighbour has.
    fn beside(
        &self,
        neighbour: Option<&Place>,
        (name, part): (Option<&Name>, &Part),
    ) -> (String, String) {
        match neighbour
            .map(|it| self.line_before(it.entry))
            .filter(|margin| margin.trim().is_empty())
        {
            Some(margin) => (
                self.flow
                    .entry(name, part)
                    .replace('\n', &format!("\n{margin}")),
                format!("\n{margin}"),
            ),
            None => (self.flow.entry_in_one_line(name, part), " ".to_owned()),
        }
    }

    fn replace(&mut self, part: &Part, place: &Place, is_in_brackets: bool) {
        let (start, column) = (place.value.start, self.column(place.entry) + 2);
        let mut words = self.rest(start).split_whitespace();
        let anchor = words
            .find(|word| word.starts_with('&'))
            .filter(|_| place.anchor > 0);
        let text = if is_in_brackets {
            self.flow.one_line(part)
        } else {
            Style::Block.value(part)
        };
        let is_on_this_line = is_in_brackets
            || is_inline(&text, part)
            || (anchor.is_none() && self.rest(place.entry).starts_with('-'));
        // From the colon or the dash on, unless a comment is in between.
        let before = self.text.get(..start).unwrap_or_default().trim_end();
        let is_marked = place.entry < start
            && before.ends_with([':', '-'])
            && !self.line_before(before.len()).contains('#');
        let (start, space) = if is_marked {
            (before.len(), " ")
        } else {
            (start, "")
        };
        let replacement = match (anchor, is_on_this_line) {
            (Some(anchor), true) => format!("{space}{anchor} {text}"),
            (None, true) => format!("{space}{text}"),
            (Some(anchor), false) => format!("{space}{anchor}\n{text}"),
            (None, false) => format!("\n{text}"),
        };
        self.splices
            .push((start..place.value.end, indent(&replacement, column)));
    }

    fn insert(&mut self, at: usize, text: String) {
        self.splices.push((at..at, text));
    }

    /// Where the comments begin that stand right above an entry, in its column.
    fn above_comments(&self, mut entry: usize) -> usize {
        loop {
            let margin = self.line_before(entry);
            let Some(end) = entry
                .checked_sub(margin.len() + 1)
                .filter(|_| margin.trim().is_empty())
            else {
                return entry;
            };
            match self
                .line_before(end)
                .strip_prefix(margin)
                .filter(|line| line.starts_with('#'))
            {
                Some(comment) => entry = end - comment.len(),
                None => return entry,
            }
        }
    }

    fn column(&self, offset: usize) -> usize {
        self.line_before(offset).chars().count()
    }

    /// The line of an offset, up to there.
    fn line_before(&self, offset: usize) -> &'d str {
        self.text
            .get(..offset)
            .and_then(|before| before.rsplit('\n').next())
            .unwrap_or_default()
    }

    fn rest(&self, offset: usize) -> &'d str {
        self.text.get(offset..).unwrap_or_default()
    }
}
