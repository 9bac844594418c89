//! What `run` adds to the user's bootstrap, so that a stop cuts off no payment.
//!
//! A drain closes only `INBOUND` listeners, and no idle connection. So a gate in front of the filter
//! refuses new payments. A file closes that gate, because the admin interface may forbid it.

use std::path::Path;

use envoy_model::envoy::Listener;
use envoy_yaml::split::{COPY_SEPARATOR, GATE};
use envoy_yaml::{Node, NodeAtPath};
use idempotency::config::SAFE_METHODS;
use serde_json::{Value, json};

use super::json;
use super::pieces::{OURS, managers};
use crate::obstacle::Obstacle;

/// The gate refuses payments while this runtime key is 100.
pub const GATE_KEY: &str = "idempotency_stopping";
/// Only the owner may connect.
const SOCKET_MODE: u32 = 0o600;

pub struct Controls<'a> {
    /// The listeners that get no gate, because running payments call other services through them.
    pub keep_open: &'a [String],
    /// Envoy reads [`GATE_KEY`] from a folder that is moved here. `None` if it can't watch one.
    pub runtime: Option<&'a Path>,
    /// The socket that takes the place of the file's admin address.
    pub admin: Option<&'a Path>,
}

impl Controls<'_> {
    /// Returns this bootstrap with the controls, as JSON.
    pub fn add_to(&self, bootstrap: &[u8]) -> Result<String, Obstacle> {
        let mut bootstrap = json::parse(bootstrap)?.to_json();

        if let Some(resources) = json::field_mut(&mut bootstrap, "static_resources") {
            for listener in json::items_mut(resources, "listeners") {
                if !self.stays_open(listener) {
                    managers(listener).into_iter().for_each(add_gate);
                }
            }
        }
        if let Some(folder) = self.runtime {
            add_layer(&mut bootstrap, folder);
        }
        if let Some(path) = self.admin {
            let address =
                json!({ "pipe": { "path": path.to_string_lossy(), "mode": SOCKET_MODE } });
            json::set(&mut bootstrap, &["admin", "address"], address);
        }
        Ok(format!("{bootstrap:#}"))
    }

    fn stays_open(&self, listener: &Value) -> bool {
        let is_kept = |name: &String| {
            let node = Node::parse_for_envoy(&listener.to_string());
            let placed = node.map(|node| NodeAtPath {
                node,
                path: String::new(),
            });
            placed.is_some_and(|placed| Listener::from(&placed).is_called(name))
        };

        json::text(listener, "traffic_direction") == "OUTBOUND"
            || self.keep_open.iter().any(is_kept)
    }
}

/// Puts the gate in front of the filter, and of the others of ours that prepare a request for it.
fn add_gate(manager: &mut Value) {
    let mut filters = json::items_mut(manager, "http_filters").to_vec();
    let is_the_filter =
        |entry: &Value| json::text(entry, "name").split(COPY_SEPARATOR).next() == Some(OURS);
    let Some(position) = filters.iter().position(is_the_filter) else {
        return;
    };

    let in_front = filters.iter().take(position).rev();
    let helpers = in_front.take_while(|entry| json::text(entry, "name").starts_with(OURS));
    filters.insert(position - helpers.count(), gate());
    json::set(manager, &["http_filters"], filters.into());
}

fn gate() -> Value {
    let is_unsafe = SAFE_METHODS.map(|method| {
        json!({ "name": ":method", "string_match": { "exact": method }, "invert_match": true })
    });

    json!({
        "name": GATE,
        "typed_config": {
            "@type": "type.googleapis.com/envoy.extensions.filters.http.fault.v3.HTTPFault",
            "headers": is_unsafe,
            "abort": { "http_status": 503, "percentage": { "numerator": 0 } },
            "abort_percent_runtime": GATE_KEY,
            // The default keys are those of the user's own faults.
            "abort_http_status_runtime": format!("{GATE_KEY}_status"),
            "max_active_faults_runtime": format!("{GATE_KEY}_limit"),
        },
    })
}

/// Puts our layer first, so that an admin layer stays the last.
fn add_layer(bootstrap: &mut Value, folder: &Path) {
    let runtime = json::field(bootstrap, "layered_runtime");
    let own = runtime.map(|runtime| json::items(runtime, "layers"));

    let mut layers =
        vec![json!({ "name": GATE, "disk_layer": { "symlink_root": folder.to_string_lossy() } })];
    match own {
        // Envoy gives an empty runtime this layer by itself.
        Some(own) if own.is_empty() => layers.push(json!({ "name": "admin", "admin_layer": {} })),
        own => layers.extend(own.into_iter().flatten().cloned()),
    }
    json::set(bootstrap, &["layered_runtime", "layers"], layers.into());
}
