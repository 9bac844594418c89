//! What a control plane gives to one Envoy, and how it stops that Envoy.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use serde_json::{Value, json};

use super::fields::{list, text, walk};
use super::kubernetes::Cluster;
use super::xds::HCM;

#[derive(Clone, Debug)]
pub struct Configuration {
    pub(super) bootstrap: Value,
    /// The first is that of the clients.
    pub(super) listeners: Vec<Value>,
    pub(super) clusters: Vec<Value>,
    /// The filters that come by ECDS.
    pub(super) extensions: BTreeMap<String, Value>,
    pub(super) env: Vec<(String, String)>,
    pub(super) mounts: Vec<(String, PathBuf)>,
    pub(super) shutdown: Shutdown,
}

#[derive(Clone, Debug)]
pub struct Shutdown {
    /// The request to the admin port that begins the drain.
    pub request: &'static str,
    /// Envoy's `--drain-time-s`.
    pub drain_time: Duration,
    /// When Envoy is killed at the latest.
    pub limit: Duration,
    /// The connections of statistics with one of these words are not waited for.
    pub uncounted: &'static [&'static str],
}

impl Configuration {
    /// The names of the HTTP filters, in order.
    pub fn filters(&self) -> Vec<&str> {
        list(&self.connection_manager()["http_filters"])
            .iter()
            .map(|filter| text(&filter["name"]))
            .collect()
    }

    /// The routes of all hosts.
    pub fn routes(&self) -> Vec<&Value> {
        let hosts = list(&self.connection_manager()["route_config"]["virtual_hosts"]);
        hosts
            .iter()
            .flat_map(|host| list(&host["routes"]))
            .collect()
    }

    pub fn with_header_prefix(mut self, prefix: &str) -> Configuration {
        self.bootstrap["header_prefix"] = json!(prefix);
        self
    }

    /// As while a change of the routes has reached only the clients' listener.
    pub fn with_clients_routes_named(mut self, name: &str) -> Configuration {
        walk(&mut self.listeners[0], &mut |settings| {
            if settings.get("route").is_some() {
                settings["name"] = json!(name);
            }
        });
        self
    }

    /// As with Istio's `pathNormalization: NONE`.
    pub fn without_path_normalization(mut self) -> Configuration {
        walk(&mut self.listeners[0], &mut |settings| {
            if let Some(normalizes) = settings.get_mut("normalize_path") {
                *normalizes = Value::Bool(false);
            }
        });
        self
    }

    pub fn listener(&self) -> &Value {
        &self.listeners[0]
    }

    pub fn has_cluster(&self, name: &str) -> bool {
        self.clusters.iter().any(|cluster| cluster["name"] == name)
    }

    /// How long running requests have when the pod stops.
    pub fn time_to_finish(&self) -> Duration {
        self.shutdown.limit
    }

    fn connection_manager(&self) -> &Value {
        let chain = self
            .listener()
            .get("default_filter_chain")
            .unwrap_or(&self.listener()["filter_chains"][0]);
        &list(&chain["filters"])
            .iter()
            .find(|filter| filter["name"] == HCM)
            .expect("HTTP")["typed_config"]
    }

    /// Stands for the pod's DNS and volumes. A cluster gets the endpoints of the Service that it
    /// names, so Envoy looks up nothing.
    pub(super) fn resolve_names(&mut self, kubernetes: &Cluster) {
        for cluster in &mut self.clusters {
            let Some(address) = cluster.pointer(
                "/load_assignment/endpoints/0/lb_endpoints/0/endpoint/address/socket_address",
            ) else {
                continue;
            };
            let host = kubernetes.resolve(text(&address["address"]), &address["port_value"]);
            let host = host.unwrap_or_else(|| panic!("no Service has the address {address}"));
            assert!(
                text(&cluster["type"]).ends_with("_DNS"),
                "{} doesn't look up names",
                cluster["name"]
            );

            let discovered = json!({"type": "EDS", "eds_cluster_config": {"service_name": host}, "load_assignment": null});
            json_patch::merge(cluster, &discovered);
        }

        for listener in &mut self.listeners {
            walk(listener, &mut |value| {
                let Some(Value::String(file)) = value.get_mut("filename") else {
                    return;
                };
                if let Some((folder, content)) = self
                    .mounts
                    .iter()
                    .find(|(folder, _)| file.starts_with(folder))
                {
                    *file = file.replacen(folder, content.to_str().expect("a path"), 1);
                }
            });
        }
    }
}
