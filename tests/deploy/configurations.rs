//! The shipped Envoy files equal what the templates of `crates/envoy/templates` make, and each plugin
//! configuration in them loads.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use idempotency::config;
use serde_json::Value;
use testkit::files::{project, read};
use testkit::{configuration, documents_of};

use crate::yaml_files;

/// `UPDATE_CONFIGURATIONS=1 cargo test --test deploy` writes them anew from crates/envoy/templates.
#[test]
fn the_shipped_configurations_are_those_of_their_parts() {
    for (path, text) in configuration::shipped().unwrap() {
        if std::env::var_os("UPDATE_CONFIGURATIONS").is_some() {
            std::fs::write(project(path), &text).unwrap();
        }
        assert!(
            read(path) == text,
            "{path} is not what its templates make: UPDATE_CONFIGURATIONS=1 writes it anew"
        );
    }
}

/// The link embeds a small Wasm module for its gRPC framing, as base64 that nobody can review. It
/// must be what its source compiles to.
#[test]
fn the_framing_of_the_link_is_its_source() {
    let module = wat::parse_file(project("crates/envoy/templates/parts/framing.wat")).unwrap();
    let text = BASE64_STANDARD.encode(module);
    assert_eq!(configuration::framing(), text, "parts/framing.base64");
}

/// Collects plugin configurations from JSON strings and from mesh YAML.
pub fn plugin_configurations(value: &Value, found: &mut Vec<String>) {
    match value {
        Value::String(text) if text.trim_start().starts_with('{') => found.push(text.clone()),
        Value::Array(items) => items
            .iter()
            .for_each(|item| plugin_configurations(item, found)),
        Value::Object(fields) => {
            for (name, field) in fields {
                match name.as_str() {
                    // Istio's resources and Envoy Gateway's have the configuration as YAML, under
                    // these two names.
                    "pluginConfig" => found.push(field.to_string()),
                    "config" if field["rules"].is_array() => found.push(field.to_string()),
                    _ => plugin_configurations(field, found),
                }
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

#[test]
fn every_plugin_configuration_that_is_shipped_loads() {
    let files = yaml_files(&["envoy", "envoy/ecds", "envoy/istio", "envoy/envoy-gateway"]);

    let mut count = 0;
    for path in files {
        let mut found = vec![];
        documents_of(path.to_str().unwrap())
            .iter()
            .for_each(|document| plugin_configurations(document, &mut found));

        // A body reader's configuration has only its role, and nothing to load.
        for text in found
            .iter()
            .filter(|text| !config::is_body_reader(text.as_bytes()))
        {
            let loaded = config::load(text.as_bytes());
            assert!(
                loaded.is_ok(),
                "{}: {}",
                path.display(),
                loaded.unwrap_err()
            );
            count += 1;
        }
    }

    // The search itself must keep finding them.
    assert!(count >= 12, "only {count} were found");
}
