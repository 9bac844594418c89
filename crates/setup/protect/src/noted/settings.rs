//! The filter's settings in the form in which a store notes them.

use std::collections::HashMap;

use idempotency::config::Config;
use serde_json::Value;

use super::digest;

/// Loads settings that any release has noted in a store.
pub fn load(settings: &Value) -> Option<Config> {
    envoy_yaml::load_deployed(settings.to_string().as_bytes())
}

/// Loads a configuration in the form in which it can be compared with those of a history.
pub fn comparable(json: &str) -> Option<Config> {
    load(&without_secrets(json))
}

/// The filter's settings, with a digest in place of each constant of a scope. They lack the options
/// under `run`, and have only the names of the variables with the keys of `protect`.
pub fn without_secrets(json: &str) -> Value {
    let mut settings: Value = serde_json::from_str(json).unwrap_or_default();
    for_each_constant(&mut settings, &mut |constant| {
        *constant = digest(constant.as_bytes());
    });
    settings
}

fn for_each_constant(value: &mut Value, visit: &mut impl FnMut(&mut String)) {
    match value {
        Value::Array(items) => {
            for item in items {
                for_each_constant(item, visit);
            }
        }
        Value::Object(members) => {
            if let Some(Value::String(constant)) = members.get_mut("constant") {
                visit(constant);
            }
            for member in members.values_mut() {
                for_each_constant(member, visit);
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// Puts the constants of the `current` settings in place of their digests. `None` if one is missing.
pub fn with_constants(noted: &Value, current: &str) -> Option<Value> {
    let mut constants = HashMap::new();
    for_each_constant(&mut serde_json::from_str(current).ok()?, &mut |constant| {
        constants.insert(digest(constant.as_bytes()), constant.clone());
    });

    let mut settings = noted.clone();
    let mut is_complete = true;
    for_each_constant(&mut settings, &mut |digest| match constants.get(digest) {
        Some(constant) => digest.clone_from(constant),
        None => is_complete = false,
    });
    is_complete.then_some(settings)
}
