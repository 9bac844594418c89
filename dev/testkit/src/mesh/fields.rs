//! Reads the fields of resources, and refuses those that the model doesn't know.

use std::time::Duration;

use serde_json::Value;

/// Returns `object`, which may be absent. Panics if it has a field that is not in `names`, a list
/// with spaces.
#[track_caller]
pub fn known<'a>(object: &'a Value, names: &str) -> &'a Value {
    assert!(
        object.is_object() || object.is_null(),
        "no object: {object}"
    );
    for name in object
        .as_object()
        .into_iter()
        .flat_map(|fields| fields.keys())
    {
        assert!(
            names.split(' ').any(|own| own == name),
            "the model doesn't know `{name}` in {object}"
        );
    }
    object
}

#[track_caller]
pub fn unknown(what: &str, value: &Value) -> ! {
    panic!("the model doesn't know the {what} {value}")
}

/// The items of a list that may be absent.
#[track_caller]
pub fn list(value: &Value) -> &[Value] {
    if value.is_null() {
        &[]
    } else {
        value
            .as_array()
            .unwrap_or_else(|| panic!("no list: {value}"))
    }
}

/// A string, which is empty if it is absent.
#[track_caller]
pub fn text(value: &Value) -> &str {
    if value.is_null() {
        ""
    } else {
        value
            .as_str()
            .unwrap_or_else(|| panic!("no string: {value}"))
    }
}

pub fn name(resource: &Value) -> &str {
    text(&resource["metadata"]["name"])
}

pub fn namespace(resource: &Value) -> &str {
    resource["metadata"]["namespace"]
        .as_str()
        .unwrap_or("default")
}

/// Whether `labels` has every label of `selector`.
pub fn selects(selector: &Value, labels: &Value) -> bool {
    selector
        .as_object()
        .into_iter()
        .flatten()
        .all(|(name, value)| labels[name] == *value)
}

pub fn seconds(duration: &Value) -> Option<Duration> {
    let number = duration
        .as_str()?
        .strip_suffix('s')
        .and_then(|number| number.parse().ok());
    Some(Duration::from_secs(
        number.unwrap_or_else(|| unknown("duration", duration)),
    ))
}

/// A quantity of Kubernetes, such as `2Mi`.
pub fn bytes(quantity: &Value) -> Option<u64> {
    let Some(written) = quantity.as_str() else {
        return quantity.as_u64();
    };
    let in_unit =
        |(unit, size): (&str, u64)| Some(written.strip_suffix(unit)?.parse::<u64>().ok()? * size);
    let bytes = [("Ki", 1 << 10), ("Mi", 1 << 20), ("", 1)]
        .into_iter()
        .find_map(in_unit);
    Some(bytes.unwrap_or_else(|| unknown("quantity", quantity)))
}

/// Protobuf's merge: lists are appended.
pub fn merge_messages(into: &mut Value, from: &Value) {
    match (into, from) {
        (Value::Object(into), Value::Object(from)) => {
            for (name, field) in from {
                merge_messages(into.entry(name).or_insert(Value::Null), field);
            }
        }
        (Value::Array(into), Value::Array(from)) => into.extend(from.iter().cloned()),
        (into, from) => {
            let is_zero = *from == false || *from == 0 || *from == "";
            assert!(
                into.is_null() || !is_zero,
                "a merge can't set a plain field to {from}"
            );
            *into = from.clone();
        }
    }
}

/// Calls `visit` for `value` and for everything in it.
pub fn walk(value: &mut Value, visit: &mut impl FnMut(&mut Value)) {
    visit(value);
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| walk(item, visit)),
        Value::Object(fields) => fields.values_mut().for_each(|field| walk(field, visit)),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}
