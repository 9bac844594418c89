//! The JSON Schema of the plugin configuration.

use std::fmt::Write as _;
use std::ops::RangeInclusive;

use clap::CommandFactory as _;
use idempotency::config::{
    Members, Setting, ValueKind, camel_case, duration_pattern, in_any_case, settings, size_pattern,
};
use idempotency_settings::{EnvoySection, RunSection};
use serde_json::{Map, Value, json};

use super::allowed::describe_allowed;
use crate::Cli;

/// Builds the JSON Schema of the whole plugin configuration.
pub fn schema() -> Value {
    let mut root = object(&settings(), Members::Any);

    // A scope is required, in the rule or in the defaults.
    let everywhere = json!({ "properties": { "rules": { "items": { "required": ["scope"] } } } });
    let in_defaults = json!({ "required": ["defaults"], "properties": { "defaults": { "required": ["scope"] } } });
    extend(
        &mut root,
        json!({
            "$schema": "https://json-schema.org/draft/2020-12/schema",
            "title": "envoy-idempotency plugin configuration",
            "$comment": "A pattern can't express bounds, so durations, and numbers in strings, are checked for their form only.",
            "patternProperties": { "^\\$schema$": { "description": "Where an editor finds this schema." }, "^run$": run_section(), "^envoy$": envoy_section() },
            // `idempotency run` and `protect` provide a store.
            "required": ["rules"],
            "if": { "not": { "anyOf": [{ "required": ["run"] }, { "required": ["envoy"] }] } },
            "then": { "required": ["store"] },
            "anyOf": [in_defaults, everywhere],
        }),
    );
    root
}

/// Builds the schema of the field `run`, with the help texts of the flags as descriptions.
fn run_section() -> Value {
    let command = Cli::command();
    let properties = section_properties(RunSection::names(), |name| flag_help(&command, name));

    json!({
        "description": "The options of `idempotency run`, by the names of its flags. The filter doesn't get them.",
        "type": "object",
        "properties": properties,
        "additionalProperties": false,
    })
}

fn envoy_section() -> Value {
    json!({
        "description": "The settings of `idempotency protect`. The filter doesn't get them.",
        "type": "object",
        "properties": section_properties(EnvoySection::names(), |_| None),
        "required": ["file", "store"],
        "additionalProperties": false,
    })
}

/// Lists each name in both spellings, described by its `help` or else by its comment.
fn section_properties(
    names: Vec<(&str, &str)>,
    help: impl Fn(&str) -> Option<String>,
) -> Map<String, Value> {
    let mut properties = Map::new();

    for (name, comment) in names {
        let description = help(name).unwrap_or_else(|| comment.to_owned());
        let schema = json!({ "description": description });
        properties.insert(name.to_owned(), schema.clone());
        properties.insert(camel_case(name), schema);
    }
    properties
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
        ValueKind::Duration(..) | ValueKind::Words(_) | ValueKind::Text { .. }
    ) {
        let _ = write!(
            description,
            " Allowed: {}",
            strip_markdown(&describe_allowed(&setting.kind))
        );
    }
    extend(&mut value, json!({ "description": description }));

    // An editor inserts the default. Once written, the first of these lists releases a slow 503, and the
    // second leaves out a PUT with a key.
    if let Some(default) = setting
        .default
        .filter(|_| !["release_statuses", "methods"].contains(&setting.name))
        .and_then(|text| serde_json::from_str::<Value>(text).ok())
    {
        extend(&mut value, json!({ "default": default }));
    }
    value
}

/// Builds the schema for the values of one kind of setting.
fn kind_schema(kind: &ValueKind) -> Value {
    match kind {
        ValueKind::Boolean => json!({ "type": "boolean" }),
        ValueKind::True => json!({ "const": true }),
        ValueKind::Json => json!({}),
        ValueKind::Integer(range) => number(range, "^[0-9]+$"),
        ValueKind::Size(range) => number(range, &size_pattern()),
        ValueKind::Duration(least, most) => json!({
            "type": "string",
            "pattern": duration_pattern(),
            "x-minimum": least,
            "x-maximum": most,
        }),
        ValueKind::Words(words) => {
            let mut words: Vec<Value> = words.iter().map(|(word, _)| json!(word)).collect();
            if !words.contains(&json!("off")) {
                return json!({ "type": "string", "enum": words });
            }
            // YAML 1.1 reads an unquoted `off` as `false`.
            words.push(json!(false));
            json!({ "type": ["string", "boolean"], "enum": words })
        }
        ValueKind::Text {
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
        ValueKind::List {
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
        ValueKind::Object(settings, members) => object(settings, *members),
        ValueKind::Either(left, right) => {
            json!({ "anyOf": [kind_schema(left), kind_schema(right)] })
        }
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
