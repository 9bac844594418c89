//! Gives settings one spelling, so that two files can be compared by what Envoy reads in them.
//!
//! The [IDs of routes](super::ids) have their own spelling, which must never change.

use envoy_yaml::Node;
use serde_json::{Map, Value, json};

/// The fields that hold a user's own names and values, which Envoy keeps as they are written.
#[rustfmt::skip]
const FREE_FORM: [&str; 8] = [
    "context_extensions", "filter_context", "filter_metadata", "json_format", "key_values", "metadata",
    "plugin_config", "value",
];
/// The fields that map a user's names to messages.
#[rustfmt::skip]
const MAPS: [&str; 5] = ["map", "providers", "requirement_map", "source_codes", "typed_per_filter_config"];
/// The fields whose absence means something else than `false`, 0 or an empty text.
#[rustfmt::skip]
const WITH_PRESENCE: [&str; 9] = [
    "append", "bool_match", "case_sensitive", "default_value", "exact", "exact_match", "generate_request_id",
    "inline_string", "present_match",
];
/// The fields with an enum, each with the default that a dump leaves out.
const ENUMS: [(&str, &str); 19] = [
    ("action", "ALLOW"),
    ("action", "APPEND_IF_EXISTS_OR_ADD"),
    ("append_action", "APPEND_IF_EXISTS_OR_ADD"),
    ("denominator", "HUNDRED"),
    ("encode", "NONE"),
    ("failure_policy", "UNSPECIFIED"),
    ("forward_client_cert_details", "SANITIZE"),
    (
        "path_with_escaped_slashes_action",
        "IMPLEMENTATION_SPECIFIC_DEFAULT",
    ),
    ("request_body_mode", "NONE"),
    ("request_header_mode", "DEFAULT"),
    ("request_trailer_mode", "DEFAULT"),
    ("resource_api_version", "AUTO"),
    ("response_body_mode", "NONE"),
    ("response_header_mode", "DEFAULT"),
    ("response_trailer_mode", "DEFAULT"),
    ("route_cache_action", "DEFAULT"),
    ("shared_with_upstream", "NONE"),
    ("transport_api_version", "AUTO"),
    ("type", "STRING"),
];
/// The name of each field with a duration has one of these.
#[rustfmt::skip]
const DURATION_WORDS: [&str; 8] = ["age", "delay", "duration", "expires", "interval", "period", "time", "ttl"];

/// A message with the names of its fields in snake case, and Envoy's own types out of their
/// `TypedStruct`.
pub fn with_proto_names(message: &Node) -> Value {
    if !message.items().is_empty() {
        return message.items().iter().map(with_proto_names).collect();
    }
    if !message.is_map() {
        return message.to_json();
    }

    let wrapped_type = message
        .text_field("type_url")
        .filter(|url| url.contains("/envoy."));
    let mut fields = Map::new();
    let mut members = message.members();
    if let Some(url) = wrapped_type {
        fields.insert("@type".to_owned(), json!(url));
        members = message.get("value").map_or(&[], Node::members);
    }

    for (name, value) in members.iter().filter(|(_, value)| !value.is_null()) {
        let name = snake_case(name);
        let value = field_with_proto_names(&name, value);
        fields.insert(name, value);
    }

    Value::Object(fields)
}

fn field_with_proto_names(name: &str, value: &Node) -> Value {
    if is_free_form(name, value.is_map()) {
        return value.to_json();
    }
    if !MAPS.contains(&name) || !value.is_map() {
        return with_proto_names(value);
    }

    let entries = value.members().iter();
    entries
        .map(|(key, message)| (key.clone(), with_proto_names(message)))
        .collect()
}

fn is_free_form(name: &str, is_map: bool) -> bool {
    is_map && FREE_FORM.contains(&name)
}

fn snake_case(name: &str) -> String {
    let mut snake = String::with_capacity(name.len());

    for letter in name.chars() {
        if letter.is_ascii_uppercase() {
            snake.push('_');
        }
        snake.push(letter.to_ascii_lowercase());
    }

    snake
}

/// Removes from the result of [`with_proto_names`] what tells a file from Envoy's dump of it:
/// defaults, and the forms of numbers, durations and enums.
///
/// The tables here lack the fields of other people's extensions, where `false` may differ from the
/// default. So two files are compared without this.
pub fn as_in_dump(message: &Value) -> Value {
    match message {
        Value::Object(fields) => {
            // Lua's is the only switch of this name that is on by default.
            let is_lua = fields
                .get("@type")
                .and_then(Value::as_str)
                .is_some_and(|url| url.ends_with(".Lua"));
            let is_kept = |name: &str, value: &Value| {
                (is_lua && name == "clear_route_cache") || !is_default(name, value)
            };

            fields
                .iter()
                .filter(|(name, value)| is_kept(name, value))
                .map(|(name, value)| (name.clone(), field_as_in_dump(name, value)))
                .collect()
        }
        // Envoy takes a single value for a list of one.
        Value::Array(items) => match items.as_slice() {
            [only] => as_in_dump(only),
            _ => items.iter().map(as_in_dump).collect(),
        },
        // A dump has the numbers of 64 bits as texts.
        Value::Number(number) => json!(number.to_string().trim_end_matches(".0")),
        Value::Bool(flag) => json!(flag.to_string()),
        Value::Null | Value::String(_) => message.clone(),
    }
}

fn field_as_in_dump(name: &str, value: &Value) -> Value {
    if is_free_form(name, value.is_object()) {
        return with_plain_numbers(value);
    }
    if let Some(seconds) = duration_in_seconds(name, value) {
        return json!(format!("{seconds:.9}s"));
    }
    if let Some(wrapped) = wrapped_scalar(value) {
        return as_in_dump(wrapped);
    }

    match value.as_str() {
        Some(text) if ENUMS.iter().any(|(field, _)| *field == name) => {
            json!(text.to_ascii_uppercase())
        }
        Some(_) | None => as_in_dump(value),
    }
}

/// Whether the field has the value that it has when it is absent.
pub fn is_default(name: &str, value: &Value) -> bool {
    if WITH_PRESENCE.contains(&name) {
        return false;
    }

    match value {
        Value::Null => true,
        Value::Bool(flag) => !flag,
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::String(text) => {
            let mut defaults = ENUMS.iter().filter(|(field, _)| *field == name);
            text.is_empty() || defaults.any(|(_, default)| default.eq_ignore_ascii_case(text))
        }
        Value::Array(items) => items.is_empty(),
        Value::Object(entries) => {
            entries.is_empty() && (MAPS.contains(&name) || FREE_FORM.contains(&name))
        }
    }
}

fn duration_in_seconds(name: &str, value: &Value) -> Option<f64> {
    const NANOS_PER_SECOND: f64 = 1e9;

    if !DURATION_WORDS.iter().any(|word| name.contains(word)) {
        return None;
    }
    if let Some(text) = value.as_str() {
        return text.strip_suffix('s')?.parse().ok();
    }

    let mut seconds = 0.0;
    for (unit, number) in value.as_object()? {
        seconds += match unit.as_str() {
            "seconds" => number.as_f64()?,
            "nanos" => number.as_f64()? / NANOS_PER_SECOND,
            _ => return None,
        };
    }
    Some(seconds)
}

/// The value of a wrapper such as `google.protobuf.UInt32Value` that is written as a message.
fn wrapped_scalar(value: &Value) -> Option<&Value> {
    let fields = value.as_object().filter(|fields| fields.len() == 1)?;

    fields
        .get("value")
        .filter(|inner| inner.is_number() || inner.is_boolean())
}

/// A `google.protobuf.Struct` has only one kind of number.
fn with_plain_numbers(value: &Value) -> Value {
    match value {
        Value::Object(members) => members
            .iter()
            .map(|(name, member)| (name.clone(), with_plain_numbers(member)))
            .collect(),
        Value::Array(items) => items.iter().map(with_plain_numbers).collect(),
        Value::Number(number) => json!(number.as_f64()),
        Value::Null | Value::Bool(_) | Value::String(_) => value.clone(),
    }
}
