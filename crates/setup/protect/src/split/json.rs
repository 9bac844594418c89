//! Reads and edits Envoy's messages as JSON, in each spelling that Envoy accepts.

use envoy_yaml::Node;
use idempotency::config::camel_case;
use serde_json::{Value, json};

use crate::obstacle::Obstacle;

/// Reads a file as Envoy would.
pub fn parse(bytes: &[u8]) -> Result<Node, Obstacle> {
    let text = idempotency_transport::text::decode(bytes).ok();
    text.and_then(|text| Node::parse_for_envoy(&text))
        .ok_or(Obstacle::AmbiguousYaml)
}

/// A field by its proto name or in camel case. Envoy takes `null` for an absent one.
pub fn field<'v>(message: &'v Value, name: &str) -> Option<&'v Value> {
    let value = message.get(spelling(message, name));
    value.filter(|value| !value.is_null())
}

pub fn field_mut<'v>(message: &'v mut Value, name: &str) -> Option<&'v mut Value> {
    let name = spelling(message, name);
    message.get_mut(name).filter(|value| !value.is_null())
}

pub fn at<'v>(message: &'v Value, names: &[&str]) -> Option<&'v Value> {
    names
        .iter()
        .try_fold(message, |value, name| field(value, name))
}

pub fn at_mut<'v>(message: &'v mut Value, names: &[&str]) -> Option<&'v mut Value> {
    names
        .iter()
        .try_fold(message, |value, name| field_mut(value, name))
}

pub fn text<'v>(message: &'v Value, name: &str) -> &'v str {
    let value = field(message, name);
    value.and_then(Value::as_str).unwrap_or_default()
}

pub fn take(message: &mut Value, name: &str) -> Option<Value> {
    let name = spelling(message, name);
    let value = message.as_object_mut()?.remove(&name);
    value.filter(|value| !value.is_null())
}

/// Sets a nested field, and adds the messages on the way to it.
pub fn set(message: &mut Value, names: &[&str], value: Value) {
    let Some((name, below)) = names.split_first() else {
        *message = value;
        return;
    };

    let name = spelling(message, name);
    if let Some(fields) = message.as_object_mut() {
        let member = fields.entry(name).or_insert(Value::Null);
        if member.is_null() {
            *member = json!({});
        }
        set(member, below, value);
    }
}

/// The items of a repeated field. Envoy takes a single value for a list of one, and flattens nested
/// lists.
pub fn items<'v>(message: &'v Value, name: &str) -> Vec<&'v Value> {
    fn flat(value: &Value) -> Vec<&Value> {
        match value {
            Value::Array(list) => list.iter().flat_map(flat).collect(),
            Value::Null => Vec::new(),
            Value::Bool(_) | Value::Number(_) | Value::String(_) | Value::Object(_) => vec![value],
        }
    }

    field(message, name).map(flat).unwrap_or_default()
}

/// Like [`items`], but first rewrites the field as a flat list.
pub fn items_mut<'v>(message: &'v mut Value, name: &str) -> &'v mut [Value] {
    let flat = items(message, name).into_iter().cloned().collect();
    let Some(list) = field_mut(message, name) else {
        return &mut [];
    };

    *list = flat;
    list.as_array_mut().map_or(&mut [], Vec::as_mut_slice)
}

/// Whether this value, or one at any depth below it, passes the test.
pub fn any(value: &Value, test: &impl Fn(&Value) -> bool) -> bool {
    let members = value.as_object().into_iter().flat_map(|map| map.values());
    let mut children = members.chain(value.as_array().into_iter().flatten());

    test(value) || children.any(|child| any(child, test))
}

/// Whether a message at any depth has this field.
pub fn has_below(value: &Value, name: &str) -> bool {
    any(value, &|below| {
        below.is_object() && field(below, name).is_some()
    })
}

fn spelling(message: &Value, name: &str) -> String {
    let in_camel_case = camel_case(name);

    if message.get(&in_camel_case).is_some() {
        in_camel_case
    } else {
        name.to_owned()
    }
}
