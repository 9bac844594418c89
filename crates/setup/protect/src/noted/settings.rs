//! The filter's settings in the form in which a store notes them.

use std::collections::HashMap;

use envoy_yaml::File;
use idempotency::config::Config;
use serde_json::{Map, Value, json};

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

/// Makes a file of settings from `earlier` ones in a note, to take the place of `file`, which says
/// `current`. It has the section `envoy` of that file, and the fields that are to be `kept`.
///
/// Whoever can write to the store can write a note. So the way to the store stays that of the file, and
/// so does encryption, if the earlier settings have none.
pub fn restore(earlier: Value, file: &File, current: &Config, kept: &[&str]) -> Option<Vec<u8>> {
    let plugin = file.plugin(None).ok()?;
    let mut written: Map<String, Value> =
        serde_json::from_slice(&envoy_yaml::plain_json(&plugin)).ok()?;
    let earlier_config = load(&earlier)?;
    let mut settings: Map<String, Value> = serde_json::from_value(earlier).ok()?;

    let store = written
        .remove("store")
        .filter(|store| store.get("redis").is_some());
    let mut store = store.unwrap_or_else(|| json!({ "redis": {} }));
    let redis = store.get_mut("redis")?.as_object_mut()?;
    redis.remove("keyPrefix");
    let key_prefix = earlier_config.redis()?.key_prefix.clone();
    redis.insert("key_prefix".to_owned(), key_prefix.into());
    settings.insert("store".to_owned(), store);

    let is_sealing = |config: &Config| {
        let protect = config.protect.as_ref();
        protect.is_some_and(|keys| keys.seal_with.is_some())
    };
    if is_sealing(current) && !is_sealing(&earlier_config) {
        settings.insert("protect".to_owned(), written.remove("protect")?);
    }

    for name in kept {
        settings.remove(*name);
        settings.extend(written.remove_entry(*name));
    }
    settings.extend(
        plugin
            .envoy()
            .map(|section| ("envoy".to_owned(), section.to_json())),
    );
    serde_json::to_vec(&settings).ok()
}
