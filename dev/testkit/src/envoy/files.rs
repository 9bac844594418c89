//! Writes the bootstrap and the listeners into Envoy's directory.

use std::path::PathBuf;

use serde_json::{Value, json};

use super::{Envoy, config};
use crate::merge::deep_merge;
use crate::native;

/// The listener of clients in the shipped configurations.
const INGRESS: &str = "ingress";

impl Envoy {
    /// Returns the path of the bootstrap file.
    pub fn configuration(&self) -> PathBuf {
        self.dir.path().join("envoy.json")
    }

    /// Adapts a configuration to the selected module.
    fn for_host(&self, mut part: Value) -> Value {
        if self.options.is_native {
            let shipped = self
                .options
                .shipped
                .as_ref()
                .map(|bootstrap| &bootstrap["static_resources"]["clusters"]);
            let own = json!(self.options.clusters);
            let redis = native::redis_of(shipped.unwrap_or(&own));
            native::convert(
                &mut part,
                redis.as_deref(),
                &self.dir.path().join("execute.sock"),
            );
        }
        part
    }

    fn listeners_json(&self) -> Value {
        let mut all: Vec<Value> = std::iter::once(&self.options.main)
            .chain(&self.options.listeners)
            .map(|listener| {
                listener.to_json(
                    self.addr_of(&listener.name),
                    &self.access_log(&listener.name),
                )
            })
            .collect();
        all.extend(self.options.extra_listeners.iter().cloned());
        self.for_host(Value::Array(all))
    }

    fn lds_file(&self) -> PathBuf {
        self.dir.path().join("lds").join("listeners.json")
    }

    /// Envoy watches for a file that is moved into place.
    pub(super) fn write_listeners(&mut self) {
        self.pushes += 1;
        let mut listeners = self.listeners_json();
        let version = self.pushes.to_string();
        let text = json!({"version_info": version, "resources": listeners.take()}).to_string();
        let draft = self.dir.path().join("lds").join(format!("draft-{version}"));
        std::fs::write(&draft, text).expect("writing the listeners");
        std::fs::rename(&draft, self.lds_file()).expect("moving the listeners into place");
    }

    pub(super) fn write_bootstrap(&self) {
        let options = &self.options;
        if let Some(bootstrap) = &options.shipped {
            return self.write_shipped(bootstrap.clone());
        }
        let mut service = config::cluster("origin", options.service, options.service_http2);
        deep_merge(&mut service, &options.cluster_patch);
        let mut clusters = vec![service];
        clusters.extend(options.clusters.iter().cloned());
        let bootstrap = config::bootstrap(&clusters, &self.lds_file(), &options.bootstrap_patch);
        self.write(bootstrap);
    }

    fn write_shipped(&self, mut bootstrap: Value) {
        let address =
            |port: u16| json!({"socket_address": {"address": "127.0.0.1", "port_value": port}});
        bootstrap["admin"]["address"] = address(self.options.ports[1]);
        let listeners = bootstrap["static_resources"]["listeners"]
            .as_array_mut()
            .expect("listeners");
        let ingress = listeners
            .iter_mut()
            .find(|listener| listener["name"] == INGRESS)
            .expect("ingress");
        ingress["address"] = address(self.addr().port());
        self.write(bootstrap);
    }

    fn write(&self, bootstrap: Value) {
        let text = serde_json::to_string_pretty(&self.for_host(bootstrap)).expect("JSON");
        std::fs::write(self.configuration(), text).expect("writing the bootstrap");
    }
}
