//! The tables of settings and headers in the reference.

use std::fmt::Write as _;

use idempotency::config::{Setting, ValueKind, settings};
use idempotency::http::header_names::{TABLE, Trait};

use super::allowed::describe_allowed;

/// Renders the Markdown tables of the settings, each between its marker comments.
pub fn reference() -> String {
    let top = settings();
    let rule = nested_settings(&top, "rules");
    let tables = [
        ("top", &*top),
        ("store", nested_settings(&top, "store")),
        ("rule", rule),
        ("match", nested_settings(rule, "match")),
        ("statuses", nested_settings(&top, "statuses")),
        (
            "refusals",
            nested_settings(nested_settings(&top, "refusals"), "default"),
        ),
        ("limits", nested_settings(&top, "limits")),
    ];

    let tables = tables.map(|(name, settings)| {
        let headers = if name == "rule" {
            header_table()
        } else {
            String::new()
        };
        format!(
            "<!-- settings: {name} -->\n{}{headers}<!-- end of settings -->\n",
            table(settings)
        )
    });
    tables.join("\n")
}

/// Returns the nested settings of the named object or list.
fn nested_settings<'a>(settings: &'a [Setting], name: &str) -> &'a [Setting] {
    settings
        .iter()
        .find(|setting| setting.name == name)
        .map_or(&[], |setting| setting.kind.settings())
}

/// Renders the table of specially handled headers.
fn header_table() -> String {
    let mut text =
        "\n### Headers\n\n| header | treatment | defined in |\n|---|---|---|\n".to_owned();

    for row in TABLE {
        let is_prefix = row.traits.contains(&Trait::NotKeptPrefix);
        let wildcard = if is_prefix { "*" } else { "" };
        let names: Vec<_> = row
            .names
            .iter()
            .map(|name| format!("`{name}{wildcard}`"))
            .collect();

        let treatments = row.traits.iter().map(|known| match known {
            Trait::HopByHop => "hop-by-hop",
            Trait::NotKept | Trait::NotKeptPrefix => "not kept",
            Trait::NotExecuted => "not sent on",
            Trait::NewEachAttempt => "new in each attempt",
            Trait::Removed => "removed",
            Trait::Copies => "removed from covered requests",
        });
        let mut treatment: Vec<_> = treatments.collect();
        if treatment.is_empty() {
            treatment.push("sent on");
        }
        let _ = writeln!(
            text,
            "| {} | {} | {} |",
            names.join(", "),
            treatment.join(", "),
            row.source
        );
    }
    text
}

fn table(settings: &[Setting]) -> String {
    let mut text =
        "| setting | type | default | meaning | allowed |\n|---|---|---|---|---|\n".to_owned();
    add_rows(settings, "", &mut text);
    text
}

/// Settings with tables of their own.
const SECTIONS: [&str; 7] = [
    "store", "defaults", "rules", "match", "statuses", "refusals", "limits",
];

/// Settings whose fields repeat those of their parent, which has the rows.
const NESTED: [(&str, &str); 2] = [
    ("key.from.all", "key.from"),
    ("fingerprint.previous", "fingerprint"),
];

/// Frequent kinds of strings, which the tables abbreviate.
const TERMS: [(&str, &str); 2] = [
    ("1 to 64 letters, digits, `_`, `.` or `-`", "a *name*"),
    (
        "a string of 1 to 256 bytes without control characters",
        "a *text*",
    ),
];

/// Appends a table row for each setting, and for its nested settings unless they are listed
/// elsewhere. `parent` is the prefix of their names, such as `key.`.
fn add_rows(settings: &[Setting], parent: &str, text: &mut String) {
    for setting in settings {
        let name = format!("{parent}{}", setting.name);

        let has_table = SECTIONS.contains(&setting.name);
        let mut allowed = if has_table {
            String::new()
        } else {
            describe_allowed(&setting.kind)
        };
        for (definition, term) in TERMS {
            allowed = allowed.replace(definition, term);
        }
        let nested = NESTED.iter().find(|(nested, _)| *nested == name);
        if let Some((_, parent)) = nested {
            allowed = allowed.replace(
                "the fields below",
                &format!("the other fields of `{parent}`"),
            );
        }

        let row = [
            &format!("`{name}`"),
            &type_name(&setting.kind),
            &default_cell(setting),
            setting.description.trim(),
            &allowed,
        ];
        write_row(&row, text);

        if !has_table && nested.is_none() {
            add_rows(setting.kind.settings(), &format!("{name}."), text);
        }
    }
}

/// The text in the column of defaults.
fn default_cell(setting: &Setting) -> String {
    match setting.default {
        // `stringify!` breaks long lines.
        Some(default) => format!("`{}`", default.replace('\n', " ")),
        None if setting.is_required => "**required**".to_owned(),
        None => String::new(),
    }
}

/// Appends one row of a Markdown table.
fn write_row(row: &[&str], text: &mut String) {
    for cell in row {
        let _ = write!(text, "| {}", cell.replace('|', "\\|"));
        text.push_str(if cell.is_empty() { "" } else { " " });
    }
    text.push_str("|\n");
}

fn type_name(kind: &ValueKind) -> String {
    let name = match kind {
        ValueKind::Boolean | ValueKind::True => "boolean",
        ValueKind::Json => "JSON",
        ValueKind::Integer(_) => "integer",
        ValueKind::Size(_) => "size",
        ValueKind::Duration(..) => "duration",
        ValueKind::Words(_) | ValueKind::Text { .. } => "string",
        ValueKind::List { .. } => "list",
        ValueKind::Object(..) => "object",
        ValueKind::Either(left, right) => {
            let left = type_name(left);
            let right = type_name(right);
            return if left == right {
                left
            } else {
                format!("{left} or {right}")
            };
        }
    };
    name.to_owned()
}
