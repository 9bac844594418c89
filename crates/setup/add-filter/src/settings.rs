//! Changes and prints the settings of a plugin configuration, which a user may also write in camel
//! case.

use envoy_yaml::Node;
use envoy_yaml::edit::{Document, EditError};
use idempotency::config::camel_case;
use serde_json::{Map, Value, json};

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

/// Prints the settings as JSON in the order that they have in `written`, with short values on one
/// line.
pub fn print(settings: &Value, written: &Node) -> Result<String, EditError> {
    Ok(Document::parse(&in_written_order(settings, written))?.to_json())
}

/// What `written` lacks comes last.
fn in_written_order(value: &Value, written: &Node) -> String {
    let mut entries = Vec::new();

    match value {
        Value::Array(items) => {
            for (index, item) in items.iter().enumerate() {
                let written_item = written.items().get(index).unwrap_or(&Node::NULL);
                entries.push(in_written_order(item, written_item));
            }
            format!("[{}]", entries.join(","))
        }
        Value::Object(members) => {
            let mut added = members.clone();
            for (name, written_member) in written.members() {
                if let Some(member) = added.remove(name) {
                    let text = in_written_order(&member, written_member);
                    entries.push(format!("{}:{text}", json!(name)));
                }
            }
            for (name, member) in added {
                entries.push(format!("{}:{member}", json!(name)));
            }
            format!("{{{}}}", entries.join(","))
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => value.to_string(),
    }
}
