//! The deep merge that option patches are applied with.

use serde_json::Value;

/// Objects merge member by member; a `null` removes the member; anything else, arrays too, replaces.
pub fn deep_merge(target: &mut Value, patch: &Value) {
    match (target, patch) {
        (Value::Object(into), Value::Object(from)) => {
            for (name, value) in from {
                if value.is_null() {
                    into.remove(name);
                } else {
                    deep_merge(into.entry(name).or_insert_with(|| Value::Object(Default::default())), value);
                }
            }
        }
        (target, patch) => *target = patch.clone(),
    }
}

/// Parses a YAML fragment.
pub fn value_of(yaml: &str) -> Value {
    serde_saphyr::from_str(yaml).unwrap_or_else(|error| panic!("{error}\n{yaml}"))
}
