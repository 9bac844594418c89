//! Runs a configuration in a plain Envoy, with files in the place of the control plane's streams.

use std::net::SocketAddr;
use std::ops::Deref;
use std::path::Path;

use serde_json::{Value, json};
use tempfile::TempDir;

use super::configuration::{Configuration, Shutdown};
use super::fields::{list, text, walk};
use super::kubernetes::Cluster;
use crate::envoy::{Envoy, config};
use crate::wait::eventually;

pub struct Proxy {
    envoy: Envoy,
    shutdown: Shutdown,
    /// The clusters with discovered endpoints: their names, and the hosts of their Services.
    discovered: Vec<(String, String)>,
    folder: TempDir,
}

impl Deref for Proxy {
    type Target = Envoy;

    fn deref(&self) -> &Envoy {
        &self.envoy
    }
}

impl Proxy {
    /// Starts the pod, and waits until it is ready.
    pub async fn start(kubernetes: &Cluster, configuration: Configuration) -> Proxy {
        let Configuration {
            mut bootstrap,
            mut listeners,
            mut clusters,
            extensions,
            env,
            shutdown,
            ..
        } = configuration;
        let folder = tempfile::tempdir().expect("a temporary directory");

        // Each discovered cluster gets its endpoints from a file.
        let mut discovered = vec![];
        for cluster in clusters
            .iter_mut()
            .filter(|cluster| cluster["type"] == "EDS")
        {
            let host = text(&cluster["eds_cluster_config"]["service_name"]).to_owned();
            cluster["eds_cluster_config"]["eds_config"] =
                publish_endpoints(folder.path(), &host, kubernetes.endpoints(&host));
            discovered.push((text(&cluster["name"]).to_owned(), host));
        }

        // Each filter that comes by ECDS gets its configuration from a file too.
        walk(&mut listeners[0], &mut |filter| {
            if filter
                .pointer("/config_discovery/config_source/ads")
                .is_none()
            {
                return;
            }
            let name = text(&filter["name"]).to_owned();
            let config = extensions
                .get(&name)
                .unwrap_or_else(|| panic!("the listener would wait for {name} for ever"));
            let resource = json!({"@type": "type.googleapis.com/envoy.config.core.v3.TypedExtensionConfig", "name": name, "typed_config": config});
            let mut source = publish(folder.path(), &name, &resource);
            source["ads"] = Value::Null;
            json_patch::merge(&mut filter["config_discovery"]["config_source"], &source);
        });

        listeners[0]["name"] = json!("ingress");
        bootstrap["node"] = json!({"id": "proxy", "cluster": "mesh"});
        bootstrap["static_resources"] = json!({"listeners": listeners, "clusters": clusters});
        let drain_time = u32::try_from(shutdown.drain_time.as_secs()).expect("seconds");
        let builder = Envoy::shipped(bootstrap)
            .native(false)
            .drain_time_s(drain_time);
        let envoy = env
            .iter()
            .fold(builder, |builder, (name, value)| builder.env(name, value))
            .start()
            .await;

        Proxy {
            envoy,
            shutdown,
            discovered,
            folder,
        }
    }

    /// Tells Envoy of a change of a Service's ready pods, and waits until it has arrived.
    pub async fn set_endpoints(&self, host: &str, pods: &[SocketAddr]) {
        publish_endpoints(self.folder.path(), host, pods);
        for (name, _) in self.discovered.iter().filter(|(_, own)| own == host) {
            eventually("the new endpoints", async || {
                let all: Value =
                    serde_json::from_str(&self.admin_get("/clusters?format=json").await)
                        .expect("JSON");
                let cluster = list(&all["cluster_statuses"])
                    .iter()
                    .find(|cluster| cluster["name"] == **name);
                let hosts = list(&cluster.expect("the cluster")["host_statuses"]);
                let has = |pod: &SocketAddr| {
                    hosts
                        .iter()
                        .any(|host| host["address"]["socket_address"]["port_value"] == pod.port())
                };
                hosts.len() == pods.len() && pods.iter().all(has)
            })
            .await;
        }
    }

    /// [Drain]
    pub async fn drain(&self) {
        assert_eq!(self.admin_post(self.shutdown.request).await.trim(), "OK");
    }

    /// The connections that a stopping pod waits for.
    pub async fn open_connections(&self) -> u64 {
        let is_counted = |name: &str| {
            name.ends_with(".downstream_cx_active")
                && !self
                    .shutdown
                    .uncounted
                    .iter()
                    .any(|word| name.contains(word))
        };
        self.stats("listener.")
            .await
            .iter()
            .filter(|(name, _)| is_counted(name))
            .map(|(_, count)| count)
            .sum()
    }

    /// [Kill] The caller chooses the moment, so that no test has to sit out the time of the drain.
    pub fn kill(mut self) {
        self.envoy.kill9();
    }
}

fn publish_endpoints(folder: &Path, host: &str, pods: &[SocketAddr]) -> Value {
    let resource = json!({
        "@type": "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment",
        "cluster_name": host,
        "endpoints": config::endpoints(pods),
    });
    publish(folder, host, &resource)
}

/// Returns the source that leads to the resource. Envoy watches for a file that is moved into
/// place.
fn publish(folder: &Path, name: &str, resource: &Value) -> Value {
    let (draft, file) = (
        folder.join("draft"),
        folder.join(format!("{}.json", name.replace('/', "-"))),
    );
    std::fs::write(&draft, json!({"resources": [resource]}).to_string())
        .expect("writing a resource");
    std::fs::rename(draft, &file).expect("moving a resource into place");
    json!({"resource_api_version": "V3", "path_config_source": {"path": file}})
}
