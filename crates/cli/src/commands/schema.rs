//! `idempotency schema`: generates the configuration schema and reference from the loader's table of settings.

use std::fmt::Write as _;
use std::ops::RangeInclusive;

use clap::CommandFactory as _;
use idempotency::config::{
    Kind, Members, OBSOLETE_REDIS_SETTINGS, Setting, camel_case, duration_pattern, in_any_case,
    settings, size_pattern,
};
use idempotency::http::header_names::{TABLE, Trait};
use idempotency_options::RunSection;
use serde_json::{Map, Value, json};

use crate::Cli;
use crate::exit::{Exit, Failure};
use crate::output::Output;

/// Print the JSON Schema of the plugin configuration.
///
/// A JSON Schema (2020-12) with every setting, its meaning, default and bounds: for editors, and for pipelines
/// without the filter. It can't compare settings with each other; `validate` does.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Print the settings as Markdown tables instead.
    #[arg(long, hide = true)]
    markdown: bool,
}

pub fn run(args: &Args, output: &Output) -> Result<Exit, Failure> {
    if args.markdown {
        output.print(&reference());
    } else {
        output.print_json(&schema());
    }
    Ok(Exit::Ok)
}

/// Builds the JSON Schema of the whole plugin configuration.
fn schema() -> Value {
    let mut root = object(&settings(), Members::Any);

    if let Some(redis) = root.pointer_mut("/properties/store/properties/redis") {
        let names = OBSOLETE_REDIS_SETTINGS
            .iter()
            .flat_map(|name| [(*name).to_owned(), camel_case(name)]);
        let pattern = format!("^({})$", names.collect::<Vec<_>>().join("|"));
        let obsolete = json!({ "deprecated": true, "description": "No effect since 0.2.0." });
        // As a pattern, editors accept these names but don't offer them.
        extend(redis, json!({ "patternProperties": { pattern: obsolete } }));
    }

    // A scope is required, in the rule or in the defaults.
    let everywhere = json!({ "properties": { "rules": { "items": { "required": ["scope"] } } } });
    let in_defaults = json!({ "required": ["defaults"], "properties": { "defaults": { "required": ["scope"] } } });
    extend(
        &mut root,
        json!({
            "$schema": "https://json-schema.org/draft/2020-12/schema",
            "title": "envoy-idempotency plugin configuration",
            "$comment": "A pattern can't express bounds, so durations, and numbers in strings, are checked for their form only.",
            "patternProperties": { "^\\$schema$": { "description": "Where an editor finds this schema." }, "^run$": run_section() },
            // `idempotency run` provides a store.
            "required": ["rules"],
            "if": { "not": { "required": ["run"] } },
            "then": { "required": ["store"] },
            "anyOf": [in_defaults, everywhere],
        }),
    );
    root
}

/// Builds the schema of the field `run`, with the help texts of the flags as descriptions.
fn run_section() -> Value {
    let command = Cli::command();
    let mut properties = Map::new();
    for (name, comment) in RunSection::names() {
        let description = flag_help(&command, name).unwrap_or_else(|| comment.to_owned());
        let schema = json!({ "description": description });
        properties.insert(name.to_owned(), schema.clone());
        properties.insert(camel_case(name), schema);
    }

    json!({
        "description": "The options of `idempotency run`, by the names of its flags. The filter doesn't get them.",
        "type": "object",
        "properties": properties,
        "additionalProperties": false,
    })
}

/// The help text of a flag of `run`.
fn flag_help(command: &clap::Command, id: &str) -> Option<String> {
    let run = command.find_subcommand("run")?;
    let flag = run.get_arguments().find(|flag| flag.get_id() == id)?;
    Some(flag.get_help()?.to_string())
}

/// Adds members to an object.
fn extend(schema: &mut Value, more: Value) {
    if let (Value::Object(members), Value::Object(more)) = (schema, more) {
        members.extend(more);
    }
}

/// Builds an object schema that accepts both spellings of each setting.
fn object(settings: &[Setting], members: Members) -> Value {
    let mut properties = Map::new();
    let mut exclusive = Map::new();
    for setting in settings {
        let value = setting_schema(setting);
        let camel = camel_case(setting.name);
        if camel != setting.name {
            exclusive.insert(
                camel.clone(),
                json!({ "not": { "required": [setting.name] } }),
            );
            properties.insert(camel, value.clone());
        }
        properties.insert(setting.name.to_owned(), value);
    }

    let mut schema =
        json!({ "type": "object", "properties": properties, "additionalProperties": false });
    if !exclusive.is_empty() {
        extend(&mut schema, json!({ "dependentSchemas": exclusive }));
    }

    let required: Vec<_> = settings
        .iter()
        .filter(|setting| setting.is_required)
        .map(|setting| setting.name)
        .collect();
    if !required.is_empty() {
        extend(&mut schema, json!({ "required": required }));
    }

    let given = |name: &str| json!({ "anyOf": [{ "required": [name] }, { "required": [camel_case(name)] }] });
    match members {
        Members::Any => {}
        Members::One => extend(
            &mut schema,
            json!({ "minProperties": 1, "maxProperties": 1 }),
        ),
        Members::OneOrPair(first, second) => {
            let pair = [given(first), given(second)];
            extend(
                &mut schema,
                json!({
                    "minProperties": 1,
                    "maxProperties": 2,
                    "if": { "anyOf": pair },
                    "then": { "allOf": pair },
                    "else": { "maxProperties": 1 },
                }),
            );
        }
    }
    schema
}

/// Builds the annotated schema of a setting.
fn setting_schema(setting: &Setting) -> Value {
    let mut value = kind_schema(&setting.kind);
    let mut description = strip_markdown(setting.description);
    if matches!(
        setting.kind,
        Kind::Duration(..) | Kind::Words(_) | Kind::Text { .. }
    ) {
        let _ = write!(
            description,
            " Allowed: {}",
            strip_markdown(&describe_allowed(&setting.kind))
        );
    }
    extend(&mut value, json!({ "description": description }));

    if let Some(default) = setting
        .default
        .and_then(|text| serde_json::from_str::<Value>(text).ok())
    {
        extend(&mut value, json!({ "default": default }));
    }
    value
}

/// Builds the schema for the values of one kind of setting.
fn kind_schema(kind: &Kind) -> Value {
    match kind {
        Kind::Boolean => json!({ "type": "boolean" }),
        Kind::True => json!({ "const": true }),
        Kind::Json => json!({}),
        Kind::Integer(range) => number(range, "^[0-9]+$"),
        Kind::Size(range) => number(range, &size_pattern()),
        Kind::Duration(least, most) => json!({
            "type": "string",
            "pattern": duration_pattern(),
            "x-minimum": least,
            "x-maximum": most,
        }),
        Kind::Words(words) => {
            let mut words: Vec<Value> = words.iter().map(|(word, _)| json!(word)).collect();
            if !words.contains(&json!("off")) {
                return json!({ "type": "string", "enum": words });
            }
            // YAML 1.1 reads an unquoted `off` as `false`.
            words.push(json!(false));
            json!({ "type": ["string", "boolean"], "enum": words })
        }
        Kind::Text {
            pattern, refused, ..
        } => {
            let mut text = json!({ "type": "string", "pattern": pattern });
            if !refused.is_empty() {
                let names: Vec<String> = refused.iter().map(|name| in_any_case(name)).collect();
                extend(
                    &mut text,
                    json!({ "not": { "pattern": format!("^({})$", names.join("|")) } }),
                );
            }
            text
        }
        Kind::List {
            items,
            least,
            most,
            distinct,
        } => {
            let mut list = json!({
                "type": "array",
                "items": kind_schema(items),
                "minItems": least,
                "uniqueItems": distinct,
            });
            if *most < usize::MAX {
                extend(&mut list, json!({ "maxItems": most }));
            }
            list
        }
        Kind::Object(settings, members) => object(settings, *members),
        Kind::Either(left, right) => json!({ "anyOf": [kind_schema(left), kind_schema(right)] }),
    }
}

/// A number of a range, or a string that matches `pattern`.
fn number(range: &RangeInclusive<u64>, pattern: &str) -> Value {
    json!({ "type": ["integer", "string"], "minimum": range.start(), "maximum": range.end(), "pattern": pattern })
}

/// Converts Markdown to plain text.
fn strip_markdown(markdown: &str) -> String {
    let mut text = String::new();
    let mut rest = markdown.trim();
    while let Some((before, link)) = rest.split_once('[')
        && let Some((label, target)) = link.split_once("](")
        && let Some((_, after)) = target.split_once(')')
    {
        text.push_str(before);
        text.push_str(label);
        rest = after;
    }
    text.push_str(rest);
    text.replace("**", "").replace("<br>", " ")
}

/// Renders the Markdown tables of the settings, each between its marker comments.
fn reference() -> String {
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

fn type_name(kind: &Kind) -> String {
    let name = match kind {
        Kind::Boolean | Kind::True => "boolean",
        Kind::Json => "JSON",
        Kind::Integer(_) => "integer",
        Kind::Size(_) => "size",
        Kind::Duration(..) => "duration",
        Kind::Words(_) | Kind::Text { .. } => "string",
        Kind::List { .. } => "list",
        Kind::Object(..) => "object",
        Kind::Either(left, right) => {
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

/// Renders the allowed values as Markdown. Nested settings get separate rows.
fn describe_allowed(kind: &Kind) -> String {
    match kind {
        Kind::Boolean => "`true`, `false`".to_owned(),
        Kind::True => "`true`".to_owned(),
        Kind::Json => "any JSON".to_owned(),
        Kind::Integer(range) | Kind::Size(range) => format!("{} to {}", range.start(), range.end()),
        Kind::Duration(least, most) => format!("`\"{least}\"` to `\"{most}\"`"),
        Kind::Words(words) => {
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
        Kind::Text {
            allowed, refused, ..
        } => {
            let allowed = allowed.replace('"', "`");
            if refused.is_empty() {
                return allowed;
            }
            let refused: Vec<_> = refused.iter().map(|name| format!("`{name}`")).collect();
            format!("{allowed}, but none of {}", refused.join(", "))
        }
        Kind::List {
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
        Kind::Object(_, Members::Any) => "any of the fields below".to_owned(),
        Kind::Object(_, Members::One | Members::OneOrPair(..)) => {
            "exactly one of the fields below".to_owned()
        }
        Kind::Either(left, right) => {
            [describe_allowed(left), describe_allowed(right)].join(", or ")
        }
    }
}
