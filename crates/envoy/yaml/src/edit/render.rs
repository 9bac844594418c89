//! Writes new parts as text. Each text begins in column 0, and has no final line break.

use super::part::{Content, Name, Part, TextSource};

/// A list or a map that fits into so many characters takes one line.
const MAX_ONE_LINE_CHARS: usize = 72;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Style {
    Block,
    /// YAML inside brackets.
    Flow,
    Json,
}

impl Style {
    /// Renders a member of a map, or an item of a list if there is no name.
    pub fn entry(self, name: Option<&Name>, part: &Part) -> String {
        let text = self.value(part);
        if self != Self::Block {
            return self.name_prefix(name) + &text;
        }

        // A leading comment moves above the name or the dash. In a list it belongs to the first
        // item, and stays there.
        let is_list = matches!(part.content, Content::List(_));
        let comment_bytes = text
            .split_inclusive('\n')
            .take_while(|line| line.starts_with('#') && !is_list)
            .map(str::len)
            .sum();
        let (comment, text) = text.split_at_checked(comment_bytes).unwrap_or(("", &text));

        match name.map(|name| self.name(name)) {
            None => format!("{comment}- {}", indent(text, 2)),
            Some(name) if is_inline(text, part) => format!("{comment}{name}: {text}"),
            Some(name) if is_list => format!("{name}:\n{text}"),
            Some(name) => format!("{comment}{name}:\n  {}", indent(text, 2)),
        }
    }

    /// Renders a value: on one line if it is short and its children have no comments, and otherwise
    /// with one entry per line.
    pub fn value(self, part: &Part) -> String {
        let comment = match &part.text_source {
            TextSource::Text(text) if self == Self::Block => return text.clone(),
            TextSource::New(comment) if self == Self::Block => comment,
            TextSource::Source(_) | TextSource::New(_) | TextSource::Text(_) => "",
        };

        // Inside brackets, `${NAME}` would need quotes.
        let needs_block = self == Self::Block && has_variable(part);
        if needs_block && let Some(variable) = as_variable(part) {
            return format!("{comment}{variable}");
        }

        let line = self.one_line(part);
        let children = part.children();
        let has_comments = children.iter().any(|(_, child)| has_comment(child));
        if children.is_empty()
            || (line.len() <= MAX_ONE_LINE_CHARS && !has_comments && !needs_block)
        {
            return format!("{comment}{line}");
        }

        let entries: Vec<String> = children
            .into_iter()
            .map(|(name, child)| self.entry(name, child))
            .collect();
        match (self, &part.content) {
            (Self::Block, _) => format!("{comment}{}", entries.join("\n")),
            (_, Content::List(_)) => format!("[\n  {}\n]", indent(&entries.join(",\n"), 2)),
            (_, Content::Map(_) | Content::Scalar(_)) => {
                format!("{{\n  {}\n}}", indent(&entries.join(",\n"), 2))
            }
        }
    }

    /// Renders a value on one line, in brackets and without comments.
    pub fn one_line(self, part: &Part) -> String {
        match &part.content {
            Content::Scalar(spelling) => match &spelling.plain {
                Some(plain) if self != Self::Json => plain.clone(),
                Some(_) | None => spelling.json.clone(),
            },
            Content::List(_) => format!("[{}]", self.entries_in_one_line(part)),
            Content::Map(members) if members.is_empty() => "{}".to_owned(),
            Content::Map(_) => format!("{{ {} }}", self.entries_in_one_line(part)),
        }
    }

    pub fn entry_in_one_line(self, name: Option<&Name>, part: &Part) -> String {
        self.name_prefix(name) + &self.one_line(part)
    }

    fn entries_in_one_line(self, part: &Part) -> String {
        let entries: Vec<String> = part
            .children()
            .into_iter()
            .map(|(name, child)| self.entry_in_one_line(name, child))
            .collect();
        entries.join(", ")
    }

    /// The name and its colon; empty for an item of a list.
    fn name_prefix(self, name: Option<&Name>) -> String {
        match name {
            Some(name) => format!("{}: ", self.name(name)),
            None => String::new(),
        }
    }

    fn name(self, name: &Name) -> String {
        if name.is_plain && self != Self::Json {
            name.text.clone()
        } else {
            serde_json::json!(name.text).to_string()
        }
    }
}

/// Whether `text`, the rendering of `part`, can follow its name on the same line.
pub fn is_inline(text: &str, part: &Part) -> bool {
    matches!(part.content, Content::Scalar(_))
        || (text.starts_with(['[', '{']) && !text.contains('\n'))
}

/// Indents each line but the first, unless it is empty.
pub fn indent(text: &str, columns: usize) -> String {
    let mut lines = text.split('\n');
    let mut indented = lines.next().unwrap_or_default().to_owned();
    for line in lines {
        indented.push('\n');
        if !line.is_empty() {
            indented.push_str(&" ".repeat(columns));
        }
        indented.push_str(line);
    }
    indented
}

fn has_comment(part: &Part) -> bool {
    matches!(&part.text_source, TextSource::New(comment) if !comment.is_empty())
}

fn has_variable(part: &Part) -> bool {
    as_variable(part).is_some() || part.children().iter().any(|(_, child)| has_variable(child))
}

fn as_variable(part: &Part) -> Option<&str> {
    match &part.content {
        Content::Scalar(spelling) => spelling.variable.as_deref(),
        Content::List(_) | Content::Map(_) => None,
    }
}
