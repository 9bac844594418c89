//! The backends of an `EnvoyExtensionPolicy`, and the clusters that Envoy Gateway makes of them.

use std::collections::BTreeSet;

use idempotency_manifest::{Manifest, Node, backend_prefix, namespace};

use super::gateways::Gateway;
use super::patch_policy::EnvoyPatchPolicy;
use super::policy::{ClientTrafficPolicy, EnvoyExtensionPolicy};
use crate::model::kubernetes::{Kind, Resource, resources};

/// An entry of `spec.backends`, which becomes one cluster for each Gateway.
pub struct Backend<'m> {
    node: &'m Node,
    prefix: String,
    /// Each as `NAMESPACE/NAME`; empty if the file names none.
    gateways: BTreeSet<String>,
}

impl<'m> Backend<'m> {
    /// Those of the policies that load a filter.
    pub fn all(manifest: &'m Manifest) -> Vec<Self> {
        let patched = resources::<EnvoyPatchPolicy>(manifest).flat_map(|it| gateway_names(*it));
        let tuned = resources::<ClientTrafficPolicy>(manifest).flat_map(|it| gateway_names(**it));
        let others: BTreeSet<String> = patched.chain(tuned).collect();
        let own = manifest
            .filters
            .iter()
            .filter_map(|filter| Resource::from_instance(manifest, filter));
        let mut found = Vec::new();
        for policy in own.filter(|resource| resource.is::<EnvoyExtensionPolicy>()) {
            let gateways: BTreeSet<String> = others
                .iter()
                .cloned()
                .chain(gateway_names(policy))
                .collect();
            for node in policy.spec_list("backends") {
                let prefix =
                    backend_prefix(policy.placed(), node.text_field("name").unwrap_or_default());
                found.push(Self {
                    node,
                    prefix,
                    gateways: gateways.clone(),
                });
            }
        }
        found
    }

    pub fn alias(&self) -> Option<&'m str> {
        self.node.text_field("name")
    }

    pub fn clusters(&self) -> Vec<String> {
        let any = self.gateways.is_empty().then_some("NAMESPACE/GATEWAY");
        self.gateways
            .iter()
            .map(String::as_str)
            .chain(any)
            .map(|gateway| format!("{}{gateway}/0", self.prefix))
            .collect()
    }

    pub fn has_cluster(&self, name: &str) -> bool {
        let gateway = name
            .strip_prefix(&self.prefix)
            .and_then(|rest| rest.strip_suffix("/0"));
        gateway.is_some_and(|gateway| {
            self.gateways.contains(gateway) || (self.gateways.is_empty() && gateway.contains('/'))
        })
    }
}

fn gateway_names(policy: Resource<'_>) -> impl Iterator<Item = String> {
    let targets = policy.targets().filter(|(kind, _)| *kind == Gateway::KIND);
    targets.map(move |(_, name)| format!("{}/{name}", namespace(policy.placed())))
}

/// The name and the port of the Service behind a cluster that Envoy Gateway makes of a backend.
pub fn backend_service<'m>(manifest: &'m Manifest, cluster: &str) -> Option<(&'m str, u64)> {
    let backend = Backend::all(manifest)
        .into_iter()
        .find(|backend| backend.has_cluster(cluster))?;
    let target = backend
        .node
        .get("backendRef")
        .filter(|it| it.text_field("kind").is_none_or(|kind| kind == "Service"))?;
    Some((target.text_field("name")?, target.get("port")?.integer()?))
}
