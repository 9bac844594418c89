//! Turns the differences between a tree and its source into changes of that text.
//!
//! A splice replaces a byte range of the source text; an empty range makes it an insertion. An
//! entry is an item of a list, or a name with its value.

use std::collections::BTreeMap;
use std::ops::Range;

use super::part::{Form, Name, Part, SourceOffsets};
use super::render::{Style, indent, is_inline};

pub struct Splicer<'d> {
    text: &'d str,
    /// The style of new text between brackets.
    flow: Style,
    /// Each range with its replacement, in the order of the text.
    splices: Vec<(Range<usize>, String)>,
    /// The value that each anchor has in the result.
    anchors: BTreeMap<usize, &'d Part>,
    /// The lines of the aliases that had to be replaced with their values.
    written_out: Vec<usize>,
}

impl<'d> Splicer<'d> {
    /// Applies the changes in `root` to its source text. Returns the new text, and the lines of the
    /// aliases that had to be replaced with their values.
    pub fn apply(text: &'d str, root: &'d Part, is_json: bool) -> (String, Vec<usize>) {
        let flow = if is_json { Style::Json } else { Style::Flow };
        let mut splicer = Self {
            text,
            flow,
            splices: Vec::new(),
            anchors: BTreeMap::new(),
            written_out: Vec::new(),
        };
        if let Some(offsets) = root.source_offsets() {
            splicer.visit(root, offsets, false);
        }

        // The splices are in the order of the text. Should two overlap, both replacements are
        // written, and nothing of the source between them.
        let mut result = String::new();
        let mut copied_to = 0;
        for (range, replacement) in splicer.splices {
            result.push_str(text.get(copied_to..range.start).unwrap_or_default());
            result.push_str(&replacement);
            copied_to = copied_to.max(range.end);
        }
        result.push_str(text.get(copied_to..).unwrap_or_default());

        (result, splicer.written_out)
    }

    /// Collects the splices for a part of the source, and for everything below it.
    fn visit(&mut self, part: &'d Part, offsets: &SourceOffsets, is_in_brackets: bool) {
        self.anchors.insert(offsets.anchor, part);
        match offsets.form {
            _ if offsets.is_replaced => self.replace(part, offsets, is_in_brackets),
            // The alias no longer has the value of its anchor, so it is written out.
            Form::Alias(anchor) if self.anchors.get(&anchor) != Some(&part) => {
                // Records the line of the alias, if it has one.
                self.written_out.extend(part.line);
                self.replace(part, offsets, is_in_brackets);
            }
            Form::Alias(_) | Form::Scalar => {}
            Form::Block => self.visit_block(part, offsets),
            Form::Flow(after_bracket) => self.visit_flow(part, after_bracket),
        }
    }

    /// Inserts the new entries of a list or a map in block style, and visits its other entries.
    fn visit_block(&mut self, part: &'d Part, offsets: &SourceOffsets) {
        let children = part.children();
        let Some(first) = children
            .iter()
            .find_map(|(_, child)| child.source_offsets())
        else {
            return;
        };
        let column = self.column(first.entry);
        let margin = " ".repeat(column);

        let mut new = Vec::new();
        for (name, child) in children {
            let Some(next) = child.source_offsets() else {
                new.push(indent(&Style::Block.entry(name, child), column));
                continue;
            };

            let at = self.above_comments(next.entry);
            for entry in new.drain(..) {
                self.insert(at, format!("{entry}\n{margin}"));
            }
            self.visit(child, next, false);
        }

        // The remaining new entries go behind the block's last line.
        let end = offsets.value.end;
        let at = self
            .rest(end)
            .find('\n')
            .map_or(self.text.len(), |length| end + length);
        for entry in new {
            self.insert(at, format!("\n{margin}{entry}"));
        }
    }

    /// Inserts the new entries of a list or a map in brackets, and visits its other entries.
    fn visit_flow(&mut self, part: &'d Part, after_bracket: usize) {
        let mut new = Vec::new();
        let mut last = None;
        for (name, child) in part.children() {
            let Some(next) = child.source_offsets() else {
                new.push((name, child));
                continue;
            };

            for (name, child) in new.drain(..) {
                let (entry, space) = self.render_beside(Some(next), name, child);
                self.insert(next.entry, format!("{entry},{space}"));
            }
            self.visit(child, next, true);
            last = Some(next);
        }

        // The remaining new entries go behind the last one of the source, or else behind the
        // opening bracket.
        let at = last.map_or(after_bracket, |last| last.value.end);
        for (index, (name, child)) in new.into_iter().enumerate() {
            let (entry, space) = self.render_beside(last, name, child);
            if last.is_none() && index == 0 {
                self.insert(at, entry);
            } else {
                self.insert(at, format!(",{space}{entry}"));
            }
        }
    }

    /// Renders a new entry between brackets. Returns it with the whitespace that separates it from
    /// its neighbour. It gets its own line if the neighbour has one.
    fn render_beside(
        &self,
        neighbour: Option<&SourceOffsets>,
        name: Option<&Name>,
        part: &Part,
    ) -> (String, String) {
        let margin = neighbour.map(|offsets| self.line_before(offsets.entry));
        match margin {
            Some(margin) if margin.trim().is_empty() => {
                let line_break = format!("\n{margin}");
                let entry = self.flow.entry(name, part).replace('\n', &line_break);
                (entry, line_break)
            }
            Some(_) | None => (self.flow.entry_in_one_line(name, part), " ".to_owned()),
        }
    }

    /// Replaces the source text at `offsets` with a rendering of `part`, and keeps its anchor.
    fn replace(&mut self, part: &Part, offsets: &SourceOffsets, is_in_brackets: bool) {
        let column = self.column(offsets.entry) + 2;
        let anchor = self.anchor_at(offsets);

        let text = if is_in_brackets {
            self.flow.one_line(part)
        } else {
            Style::Block.value(part)
        };
        let is_on_this_line = is_in_brackets
            || is_inline(&text, part)
            || (anchor.is_none() && self.rest(offsets.entry).starts_with('-'));

        let (start, space) = match self.end_of_indicator(offsets) {
            Some(end) => (end, " "),
            None => (offsets.value.start, ""),
        };
        let replacement = match anchor {
            Some(anchor) if is_on_this_line => format!("{space}{anchor} {text}"),
            Some(anchor) => format!("{space}{anchor}\n{text}"),
            None if is_on_this_line => format!("{space}{text}"),
            None => format!("\n{text}"),
        };
        self.splices
            .push((start..offsets.value.end, indent(&replacement, column)));
    }

    /// Returns the anchor of the value at `offsets`, with its `&`.
    fn anchor_at(&self, offsets: &SourceOffsets) -> Option<&str> {
        if offsets.anchor == 0 {
            return None;
        }
        self.rest(offsets.value.start)
            .split_whitespace()
            .find(|word| word.starts_with('&'))
    }

    /// Returns the offset behind the colon or the dash before a value, unless a comment is in
    /// between.
    fn end_of_indicator(&self, offsets: &SourceOffsets) -> Option<usize> {
        let start = offsets.value.start;
        let before = self.text.get(..start).unwrap_or_default().trim_end();
        let follows_indicator = offsets.entry < start
            && before.ends_with([':', '-'])
            && !self.line_before(before.len()).contains('#');
        follows_indicator.then_some(before.len())
    }

    /// Queues an insertion. Calls must come in the order of the text, because `apply` does not sort
    /// them.
    fn insert(&mut self, at: usize, text: String) {
        self.splices.push((at..at, text));
    }

    /// Returns the offset of the comment lines directly above an entry and in its column, or the
    /// entry's own offset if there are none.
    fn above_comments(&self, mut entry: usize) -> usize {
        loop {
            let margin = self.line_before(entry);
            if !margin.trim().is_empty() {
                return entry;
            }
            let Some(end) = entry.checked_sub(margin.len() + 1) else {
                return entry;
            };

            match self.line_before(end).strip_prefix(margin) {
                Some(comment) if comment.starts_with('#') => entry = end - comment.len(),
                Some(_) | None => return entry,
            }
        }
    }

    fn column(&self, offset: usize) -> usize {
        self.line_before(offset).chars().count()
    }

    /// Returns the text from the start of the offset's line up to the offset.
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
