//! Changes the settings of a plugin configuration, which a user may also write in camel case.

use idempotency::config::camel_case;
use serde_json::{Map, Value};

pub fn set(settings: &mut Map<String, Value>, name: &str, value: Value) {
    remove(settings, &[name]);
    settings.insert(name.to_owned(), value);
}

pub fn remove(settings: &mut Map<String, Value>, names: &[&str]) {
    for name in names {
        settings.remove(*name);
        settings.remove(&camel_case(name));
    }
}
