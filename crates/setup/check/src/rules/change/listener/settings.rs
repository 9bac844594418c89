//! Reads and edits the settings of a filter, as JSON with the names of Protocol Buffers.

use serde_json::Value;

/// The values of the fields with this name, at any depth.
pub fn fields<'v>(settings: &'v Value, name: &str) -> Vec<&'v Value> {
    let mut found = Vec::from_iter(settings.get(name));

    if let Some(members) = settings.as_object() {
        found.extend(members.values().flat_map(|member| fields(member, name)));
    }
    if let Some(items) = settings.as_array() {
        found.extend(items.iter().flat_map(|item| fields(item, name)));
    }
    found
}

/// The items of the list at a JSON pointer. Envoy takes a single value for a list of one.
pub fn items<'v>(settings: &'v Value, pointer: &str) -> &'v [Value] {
    match settings.pointer(pointer) {
        Some(Value::Array(items)) => items,
        Some(single) => std::slice::from_ref(single),
        None => &[],
    }
}

pub fn text<'v>(settings: &'v Value, pointer: &str) -> Option<&'v str> {
    settings.pointer(pointer)?.as_str()
}

/// Whether the switch at a JSON pointer is set to anything but `false`, such as a variable.
pub fn may_be_on(settings: &Value, pointer: &str) -> bool {
    settings
        .pointer(pointer)
        .is_some_and(|switch| *switch != false)
}

/// Removes the field at a JSON pointer, and returns its value.
pub fn remove_field(settings: &mut Value, pointer: &str) -> Option<Value> {
    let (parent, name) = pointer.rsplit_once('/')?;

    settings.pointer_mut(parent)?.as_object_mut()?.remove(name)
}
