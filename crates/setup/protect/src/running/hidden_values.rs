//! Restores in Envoy's dump the values that can't be compared with a file: secrets, which the dump
//! redacts, and variables, which were filled in before Envoy got the file.
//!
//! Each gets the value that the last output has in its place. A change of such a value then still
//! differs from the dump.

use envoy_yaml::{File, Node};
use idempotency::config::camel_case;
use regex_lite::Regex;
use serde_json::Value;

use crate::notes::Notes;
use crate::protected::Protected;

/// What the dump has in place of a secret text, and of secret bytes.
const REDACTED: [&str; 2] = ["[redacted]", "W3JlZGFjdGVkXQ=="];
/// `${NAME}`, `$(NAME)`, `$NAME`, `{{ name }}` and `__NAME__`.
const VARIABLE: &str = r"\$\{[^}]+\}|\$\(\w+\)|\$[A-Za-z]\w*|\{\{[^}]+\}\}|__[A-Z][A-Z0-9_]*__";
/// The filter's settings are one text of JSON, in which a variable must not stand for other
/// settings.
const FILLED_IN: &str = r#"[^"\n]*"#;
/// The field that has the settings of a Wasm plugin.
const SETTINGS_FIELD: &str = "configuration";
/// Each kind of resource in a bootstrap, and where a dump has the list and each resource.
const RESOURCES: [(&str, &str, &str); 2] = [
    ("listeners", "static_listeners", "listener"),
    ("clusters", "static_clusters", "cluster"),
];

/// Returns the dump as it is if there is no last output that could have been deployed with a rule
/// enforced.
pub fn with_hidden_values(dump: &File, last: Option<&Protected>) -> File {
    let last = last.filter(|last| last.is_enforcing());
    let restored = last.and_then(|last| restore_all(dump, &last.file));

    restored.unwrap_or_else(|| dump.clone())
}

fn restore_all(dump: &File, output: &File) -> Option<File> {
    let text = output.text().ok()?;
    let documents = Node::parse_all(&text).ok()?;
    let bootstrap = documents.iter().find(|node| node.is_map())?.to_json();
    let written_resources = field(&bootstrap, "static_resources")?;

    let restorer = Restorer {
        variable: Regex::new(VARIABLE).ok()?,
        has_deployed_settings: Notes::agree(dump, output, Notes::has_settings_of),
    };
    let mut dumped = Node::parse_for_envoy(&dump.text().ok()?)?;
    dumped.join_split_dump();

    let mut dumped = dumped.to_json();
    for part in dumped.get_mut("configs")?.as_array_mut()? {
        for (kind, list, wrapper) in RESOURCES {
            let written = field(written_resources, kind).map_or(&[][..], items);
            let entries = part.get_mut(list).and_then(Value::as_array_mut);
            let resources = entries
                .into_iter()
                .flatten()
                .filter_map(|entry| entry.get_mut(wrapper));

            restorer.restore_items(resources.collect(), written);
        }
    }

    Some(File {
        name: dump.name.clone(),
        bytes: serde_json::to_vec_pretty(&dumped).ok()?,
    })
}

struct Restorer {
    variable: Regex,
    /// Whether Envoy's file was written from the same settings as the last output. If it wasn't, a
    /// variable in them could hide a change that was never deployed.
    has_deployed_settings: bool,
}

impl Restorer {
    fn restore(&self, dumped: &mut Value, written: &Value) {
        match dumped {
            Value::Object(fields) => {
                for (name, value) in fields {
                    if name == SETTINGS_FIELD && !self.has_deployed_settings {
                        continue;
                    }
                    if let Some(written) = field(written, name) {
                        self.restore(value, written);
                    }
                }
            }
            Value::Array(list) => self.restore_items(list.iter_mut().collect(), items(written)),
            Value::String(text) if REDACTED.contains(&text.as_str()) => *dumped = written.clone(),
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {
                if self.is_filled_in(dumped, written) {
                    *dumped = written.clone();
                }
            }
        }
    }

    /// Pairs the items by their names, or else by their positions in lists of the same length.
    fn restore_items(&self, dumped: Vec<&mut Value>, written: &[Value]) {
        let has_same_length = dumped.len() == written.len();

        for (index, item) in dumped.into_iter().enumerate() {
            let name = item.get("name");
            let is_namesake = |other: &&Value| name.is_some() && other.get("name") == name;
            let at_same_position = written.get(index).filter(|_| has_same_length);
            let counterpart = at_same_position
                .filter(is_namesake)
                .or_else(|| written.iter().find(is_namesake))
                .or(at_same_position);

            if let Some(counterpart) = counterpart {
                self.restore(item, counterpart);
            }
        }
    }

    /// Whether `written` has variables, and filling those in can give `dumped`.
    fn is_filled_in(&self, dumped: &Value, written: &Value) -> bool {
        let Some(template) = written.as_str().filter(|text| self.variable.is_match(text)) else {
            return false;
        };

        let fixed_parts: Vec<String> = self
            .variable
            .split(template)
            .map(regex_lite::escape)
            .collect();
        let pattern = Regex::new(&format!("^{}$", fixed_parts.join(FILLED_IN)));
        let text = dumped
            .as_str()
            .map_or_else(|| dumped.to_string(), str::to_owned);

        pattern.is_ok_and(|pattern| pattern.is_match(&text))
    }
}

fn field<'v>(message: &'v Value, name: &str) -> Option<&'v Value> {
    message.get(name).or_else(|| message.get(camel_case(name)))
}

/// Envoy takes a single value for a list of one.
fn items(list: &Value) -> &[Value] {
    list.as_array()
        .map_or(std::slice::from_ref(list), Vec::as_slice)
}
