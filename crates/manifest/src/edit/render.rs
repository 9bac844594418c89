//! Writes new parts as text. Each text begins in column 0, and has no final line break.

use super::part::{Content, Name, Origin, Part};

/// A list or a map that fits into so many characters takes one line.
const SHORT: usize = 72;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Style {
    Block,
    /// YAML inside brackets.
    Flow,
    Json,
}

impl Style {
    /// A member, or an item.
    pub fn entry(self, name: Option<&Name>, part: &Part) -> String {
        let text = self.value(part);
        if self != Self::Block {
            return name
                .map(|name| format!("{}: ", self.name(name)))
                .unwrap_or_default()
                + &text;
        }
        // The comment goes above the name or the dash, unless it is that of a first item.
        let is_list = matches!(part.content, Content::List(_));
        let length = text
            .split_inclusive('\n')
            .take_while(|line| line.starts_with('#') && !is_list)
            .map(str::len)
            .sum();
        let (comment, text) = text.split_at_checked(length).unwrap_or(("", &text));
        match name.map(|name| self.name(name)) {
            None => format!("{comment}- {}", indent(text, 2)),
            Some(name) if is_inline(text, part) => format!("{comment}{name}: {text}"),
            Some(name) if is_list => format!("{name}:\n{text}"),
            Some(name) => format!("{comment}{name}:\n  {}", indent(text, 2)),
        }
    }

    pub fn value(self, part: &Part) -> String {
        let comment = match &part.origin {
            Origin::Text(text) if self == Self::Block => return text.clone(),
            Origin::New(comment) if self == Self::Block => comment,
            Origin::Source(_) | Origin::New(_) | Origin::Text(_) => "",
        };
        let (line, children) = (self.one_line(part), part.children());
        let has_own_lines =
            |(_, child): &(_, &Part)| matches!(&child.origin, Origin::New(it) if !it.is_empty());
        if children.is_empty() || (line.len() <= SHORT && !children.iter().any(has_own_lines)) {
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

    /// In brackets, without comments.
    pub fn one_line(self, part: &Part) -> String {
        let entries = || {
            let entries = part
                .children()
                .into_iter()
                .map(|(name, child)| self.entry_in_one_line(name, child));
            entries.collect::<Vec<_>>().join(", ")
        };
        match &part.content {
            Content::Scalar(it) => it
                .plain
                .as_ref()
                .filter(|_| self != Self::Json)
                .unwrap_or(&it.json)
                .clone(),
            Content::List(_) => format!("[{}]", entries()),
            Content::Map(members) if members.is_empty() => "{}".to_owned(),
            Content::Map(_) => format!("{{ {} }}", entries()),
        }
    }

    pub fn entry_in_one_line(self, name: Option<&Name>, part: &Part) -> String {
        name.map(|name| format!("{}: ", self.name(name)))
            .unwrap_or_default()
            + &self.one_line(part)
    }

    fn name(self, name: &Name) -> String {
        if name.is_plain && self != Self::Json {
            name.text.clone()
        } else {
            serde_json::json!(name.text).to_string()
        }
    }
}

/// Whether this text of a part can stand behind its name.
pub fn is_inline(text: &str, part: &Part) -> bool {
    matches!(part.content, Content::Scalar(_))
        || (text.starts_with(['[', '{']) && !text.contains('\n'))
}

/// Indents each line but the first, unless it is empty.
pub fn indent(text: &str, columns: usize) -> String {
    let mut lines = text.split('\n');
    let first = lines.next().unwrap_or_default().to_owned();
    lines.fold(first, |all, line| {
        all + "\n" + &" ".repeat(if line.is_empty() { 0 } else { columns }) + line
    })
}
