//! Loads the shipped configurations and adapts them to the test machine.

use std::net::SocketAddr;

use serde_json::Value;

use crate::envoy::config::repository;

/// The YAML documents of a file of the project.
pub fn documents_of(path: &str) -> Vec<Value> {
    let text =
        std::fs::read_to_string(repository().join(path)).unwrap_or_else(|e| panic!("{path}: {e}"));
    serde_saphyr::from_multiple(&text).unwrap_or_else(|e| panic!("{path}: {e}"))
}

/// Replaces `from` in all strings of `value`. Panics if it never occurs.
pub fn replace_text(value: &mut Value, from: &str, to: &str) {
    fn replace(value: &mut Value, from: &str, to: &str) -> usize {
        match value {
            Value::String(text) if text.contains(from) => {
                *text = text.replace(from, to);
                1
            }
            Value::Array(items) => items.iter_mut().map(|item| replace(item, from, to)).sum(),
            Value::Object(fields) => fields
                .values_mut()
                .map(|field| replace(field, from, to))
                .sum(),
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => 0,
        }
    }
    assert!(
        replace(value, from, to) > 0,
        "{from:?} is nowhere in the configuration"
    );
}

/// A shipped bootstrap with these clusters at these addresses.
pub fn shipped(path: &str, clusters: &[(&str, &[SocketAddr])]) -> Value {
    let mut bootstrap = documents_of(path).remove(0);
    for (name, addrs) in clusters {
        lead_cluster(&mut bootstrap, name, addrs);
    }
    bootstrap
}

/// Changes the address of the static cluster `name`.
pub fn move_cluster(bootstrap: &mut Value, name: &str, addr: SocketAddr) {
    lead_cluster(bootstrap, name, &[addr]);
}

fn lead_cluster(bootstrap: &mut Value, name: &str, addrs: &[SocketAddr]) {
    let clusters = bootstrap["static_resources"]["clusters"]
        .as_array_mut()
        .expect("clusters");
    let cluster = clusters.iter_mut().find(|cluster| cluster["name"] == name);
    let cluster = cluster.unwrap_or_else(|| panic!("no cluster {name}"));
    let endpoints = &mut cluster["load_assignment"]["endpoints"][0]["lb_endpoints"];
    assert!(
        endpoints[0]["endpoint"]["address"]["socket_address"].is_object(),
        "{name}: {endpoints}"
    );
    *endpoints = crate::envoy::config::endpoints(addrs)[0]["lb_endpoints"].take();
}

/// The HTTP connection manager of the listener with this index.
pub fn manager(bootstrap: &mut Value, listener: usize) -> &mut Value {
    let listener = &mut bootstrap["static_resources"]["listeners"][listener];
    &mut listener["filter_chains"][0]["filters"][0]["typed_config"]
}
