//! A Kubernetes cluster as a control plane sees it: resources, the endpoints of Services, and a
//! registry of images.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::Value;

use super::fields::{known, list, name, namespace, selects, text, unknown};

/// The kinds that the model reads.
const MODELLED: &str = "Service Secret WasmPlugin TrafficExtension EnvoyFilter VirtualService Sidecar \
    AuthorizationPolicy PeerAuthentication Gateway HTTPRoute GRPCRoute EnvoyProxy EnvoyExtensionPolicy \
    ClientTrafficPolicy EnvoyPatchPolicy";
/// The kinds that give an Envoy no configuration.
const PASSIVE: &str = "ConfigMap Deployment Job ServiceAccount PodDisruptionBudget NetworkPolicy";

#[derive(Clone, Debug, Default)]
pub struct Cluster {
    /// The oldest first.
    resources: Vec<Value>,
    endpoints: BTreeMap<String, Vec<SocketAddr>>,
    images: BTreeMap<String, PathBuf>,
}

impl Cluster {
    /// Creates resources, or replaces those of the same kind and name.
    pub fn apply(&mut self, resources: impl IntoIterator<Item = Value>) {
        for resource in resources {
            let mut kinds = MODELLED.split_whitespace().chain(PASSIVE.split(' '));
            if !kinds.any(|kind| resource["kind"] == kind) {
                unknown("kind", &resource["kind"]);
            }
            let identity =
                |one: &Value| format!("{} {}/{}", one["kind"], namespace(one), name(one));
            match self
                .resources
                .iter_mut()
                .find(|old| identity(old) == identity(&resource))
            {
                Some(old) => *old = resource,
                None => self.resources.push(resource),
            }
        }
    }

    /// Deletes the one resource of this kind and name.
    pub fn delete(&mut self, kind: &str, called: &str) {
        let before = self.resources.len();
        self.resources
            .retain(|one| one["kind"] != kind || name(one) != called);
        assert_eq!(self.resources.len() + 1, before, "{kind} {called}");
    }

    /// Sets the ready pods of the Service with this full host name, for all its ports.
    pub fn set_endpoints(&mut self, host: &str, pods: &[SocketAddr]) {
        self.endpoints.insert(host.to_owned(), pods.to_vec());
    }

    /// Publishes an image, which holds a Wasm module or a folder.
    pub fn push_image(&mut self, reference: &str, content: impl Into<PathBuf>) {
        self.images.insert(
            reference.trim_start_matches("oci://").to_owned(),
            content.into(),
        );
    }

    /// Creates the resources of a YAML text.
    pub fn apply_yaml(&mut self, manifests: &str) {
        self.apply(
            serde_saphyr::from_multiple(manifests)
                .unwrap_or_else(|error| panic!("{error}\n{manifests}")),
        );
    }

    /// The Service that selects the pods of a Deployment.
    pub fn service_of(&self, deployment: &Value) -> &Value {
        let labels = &deployment["spec"]["template"]["metadata"]["labels"];
        let is_its = |service: &&Value| {
            let selector = &service["spec"]["selector"];
            namespace(service) == namespace(deployment)
                && selector.is_object()
                && selects(selector, labels)
        };
        self.all("Service")
            .find(is_its)
            .unwrap_or_else(|| panic!("no Service selects {}", name(deployment)))
    }

    /// The variables that a container in this namespace gets from its `env`.
    pub fn environment(&self, env: &Value, in_namespace: &str) -> Vec<(String, String)> {
        let variable = |entry: &Value| {
            let source = &known(
                &known(entry, "name value valueFrom")["valueFrom"],
                "secretKeyRef",
            )["secretKeyRef"];
            let value = match known(source, "name key optional") {
                Value::Null => text(&entry["value"]).to_owned(),
                source => self.secret(in_namespace, source)?,
            };
            Some((text(&entry["name"]).to_owned(), value))
        };
        list(env).iter().filter_map(variable).collect()
    }

    /// The value of a `secretKeyRef`, or `None` if its key is optional and missing.
    fn secret(&self, in_namespace: &str, reference: &Value) -> Option<String> {
        let called = text(&reference["name"]);
        let key = text(&reference["key"]);
        let secret = self.get("Secret", in_namespace, called);
        let secret = secret
            .unwrap_or_else(|| panic!("the pod doesn't start: no Secret {in_namespace}/{called}"));

        if let Some(plain) = secret["stringData"][key].as_str() {
            return Some(plain.to_owned());
        }
        let Some(encoded) = secret["data"][key].as_str() else {
            assert_eq!(
                reference["optional"], true,
                "the Secret {called} has no {key}"
            );
            return None;
        };
        Some(String::from_utf8(BASE64_STANDARD.decode(encoded).expect("base64")).expect("text"))
    }

    /// The resources of these kinds, a list with spaces.
    pub fn all(&self, kinds: &'static str) -> impl Iterator<Item = &Value> {
        self.resources
            .iter()
            .filter(move |resource| kinds.split(' ').any(|kind| resource["kind"] == kind))
    }

    pub(super) fn get(
        &self,
        kind: &'static str,
        in_namespace: &str,
        called: &str,
    ) -> Option<&Value> {
        self.all(kind)
            .find(|resource| (namespace(resource), name(resource)) == (in_namespace, called))
    }

    pub(super) fn pull(&self, reference: &str) -> Option<&Path> {
        self.images
            .get(reference.trim_start_matches("oci://"))
            .map(PathBuf::as_path)
    }

    pub(super) fn endpoints(&self, host: &str) -> &[SocketAddr] {
        self.endpoints.get(host).map_or(&[], Vec::as_slice)
    }

    /// The full host name of the Service that a pod reaches at this DNS name and port.
    pub(super) fn resolve(&self, dns_name: &str, port: &Value) -> Option<String> {
        let dns_name = dns_name.trim_end_matches('.');
        let has_port = |service: &&Value| {
            list(&service["spec"]["ports"])
                .iter()
                .any(|own| own["port"] == *port)
        };
        let mut hosts = self.all("Service").filter(has_port).map(host);
        hosts.find(|host| host == dns_name || host.strip_suffix(".cluster.local") == Some(dns_name))
    }
}

/// The full host name of a Service.
pub fn host(service: &Value) -> String {
    format!("{}.{}.svc.cluster.local", name(service), namespace(service))
}
