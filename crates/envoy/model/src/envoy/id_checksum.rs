//! Chooses what counts for the checksum at the end of a route's ID, which `validate` computes
//! again.
//!
//! It must be the same for the user's file, the generated one and Envoy's dump of that. A dump
//! leaves out defaults, respells enums and durations, and hides secrets. So the checksum has only
//! settings whose spelling is known. The rest of the ID has all of them, as they are written.

use std::collections::BTreeMap;

use envoy_templates::blocks::Pinning;
use idempotency::config::camel_case;
use idempotency::http::retry_guard;
use serde_json::{Value, json};

/// The way from a route to the settings of its action and of its weighted clusters.
const ACTION: [&str; 3] = ["route", "weightedClusters", "clusters"];
const COUNTED_SETTINGS: [&str; 9] = [
    "appendXForwardedHost",
    "directResponse",
    "domains",
    "hashPolicy",
    "match",
    "mostSpecificHeaderMutationsWins",
    "name",
    "redirect",
    "statPrefix",
];
/// A setting also counts if its name has one of these.
const COUNTED_WORDS: [&str; 3] = ["cluster", "Rewrite", "HeadersTo"];
const ENUMS: [&str; 4] = [
    "clusterNotFoundResponseCode",
    "protocol",
    "responseCode",
    "sourceType",
];
const DEFAULTS: [&str; 4] = ["", "0", "false", "APPEND_IF_EXISTS_OR_ADD"];
const TRUE_BY_DEFAULT: [&str; 2] = ["append", "caseSensitive"];
/// `--into` may let a route append this header to its responses.
const EXPOSED_HEADERS: &str = "access-control-expose-headers";

/// A scalar, and the names that lead to it.
type Leaf = (Vec<String>, String);

/// Lists the values that count, of a manager's place and of a route's three levels.
pub fn counted_values(place: &Value, levels: &[Value; 3]) -> Value {
    let mut counted = vec![leaves(place)];

    for level in levels {
        let mut of_level = leaves(level);
        of_level.retain(|(path, text)| {
            is_counted(path) && Pinning::private_headers().all(|header| header != text)
        });
        counted.push(of_level);
    }

    json!(counted)
}

fn is_counted(path: &[String]) -> bool {
    let mut names = path
        .iter()
        .map(String::as_str)
        .skip_while(|name| ACTION.contains(name));

    match names.next() {
        Some("typedPerFilterConfig") => names.any(|name| name == "mutations"),
        Some("metadata") => {
            names.next() == Some("filterMetadata") && !names.next().is_some_and(is_own_namespace)
        }
        Some(setting) => {
            COUNTED_SETTINGS.contains(&setting)
                || COUNTED_WORDS.iter().any(|word| setting.contains(word))
        }
        None => false,
    }
}

fn is_own_namespace(name: &str) -> bool {
    [Pinning::NAMESPACE, retry_guard::NAMESPACE]
        .iter()
        .any(|namespace| camel_case(namespace) == name)
}

/// Lists the scalars that have no default value, in the order of their names and of their lists.
fn leaves(value: &Value) -> Vec<Leaf> {
    let mut found = Vec::new();
    collect_leaves(value, &[], &mut found);

    found.retain(|(path, text)| {
        let name = path.last().map_or("", String::as_str);
        let is_default = DEFAULTS.contains(&text.as_str()) && !TRUE_BY_DEFAULT.contains(&name);

        !is_default && !ENUMS.contains(&name)
    });
    found
}

fn collect_leaves(value: &Value, path: &[String], found: &mut Vec<Leaf>) {
    match value {
        Value::Null => {}
        Value::Object(_) if value.pointer("/header/key") == Some(&json!(EXPOSED_HEADERS)) => {}
        Value::Object(members) => {
            let sorted: BTreeMap<String, &Value> = members
                .iter()
                .map(|(name, member)| (camel_case(name), member))
                .collect();

            for (name, member) in sorted {
                let mut path = path.to_vec();
                // A file may wrap a scalar in `{ value: … }`.
                if name != "value" {
                    path.push(name);
                }
                collect_leaves(member, &path, found);
            }
        }
        Value::Array(items) => {
            for item in items {
                collect_leaves(item, path, found);
            }
        }
        Value::String(text) => found.push((path.to_vec(), respell_number(text))),
        Value::Bool(_) | Value::Number(_) => {
            found.push((path.to_vec(), respell_number(&value.to_string())));
        }
    }
}

/// Gives `1`, `1.0` and `"1"` one spelling.
fn respell_number(text: &str) -> String {
    match text.parse::<f64>() {
        Ok(number) => number.to_string(),
        Err(_) => text.to_owned(),
    }
}
