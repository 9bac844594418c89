//! Describes a setting's allowed values, for both the schema and the reference.

use idempotency::config::{Members, ValueKind};

/// Renders the allowed values as Markdown. Nested settings get separate rows.
pub fn describe_allowed(kind: &ValueKind) -> String {
    match kind {
        ValueKind::Boolean => "`true`, `false`".to_owned(),
        ValueKind::True => "`true`".to_owned(),
        ValueKind::Json => "any JSON".to_owned(),
        ValueKind::Integer(range) | ValueKind::Size(range) => {
            format!("{} to {}", range.start(), range.end())
        }
        ValueKind::Duration(least, most) => format!("`\"{least}\"` to `\"{most}\"`"),
        ValueKind::Words(words) => {
            if words.iter().all(|(_, meaning)| !meaning.is_empty()) {
                let lines: Vec<_> = words
                    .iter()
                    .map(|(word, meaning)| format!("`\"{word}\"`:{meaning}"))
                    .collect();
                return lines.join("<br>");
            }
            let words: Vec<_> = words
                .iter()
                .map(|(word, _)| format!("`\"{word}\"`"))
                .collect();
            words.join(", ")
        }
        ValueKind::Text {
            allowed, refused, ..
        } => {
            let allowed = allowed.replace('"', "`");
            if refused.is_empty() {
                return allowed;
            }
            let refused: Vec<_> = refused.iter().map(|name| format!("`{name}`")).collect();
            format!("{allowed}, but none of {}", refused.join(", "))
        }
        ValueKind::List {
            items, least, most, ..
        } => {
            let least = if *least == 0 { "" } else { "at least one, " };
            let most = if *most == usize::MAX {
                String::new()
            } else {
                format!("at most {most}, ")
            };
            format!("{least}{most}each item: {}", describe_allowed(items))
        }
        ValueKind::Object(_, Members::Any) => "any of the fields below".to_owned(),
        ValueKind::Object(_, Members::One | Members::OneOrPair(..)) => {
            "exactly one of the fields below".to_owned()
        }
        ValueKind::Either(left, right) => {
            [describe_allowed(left), describe_allowed(right)].join(", or ")
        }
    }
}
