//! The backends of an `EnvoyExtensionPolicy`, and the clusters that Envoy Gateway makes of them.

use std::collections::BTreeSet;

use envoy_yaml::{Manifest, Node, backend_prefix, namespace};

use super::gateways::Gateway;
use super::patch_policy::EnvoyPatchPolicy;
use super::policy::{ClientTrafficPolicy, EnvoyExtensionPolicy};
use crate::kubernetes::{Resource, ResourceKind, resources};

/// An entry of `spec.backends`, which becomes one cluster for each Gateway.
pub struct Backend<'m> {
    node: &'m Node,
    /// What the names of its clusters have in front of the Gateway's name.
    prefix: String,
    /// Each as `NAMESPACE/NAME`; empty if the file names none.
    gateways: BTreeSet<String>,
}

impl<'m> Backend<'m> {
    /// Collects the backends of the policies that load a filter. A policy may target only routes,
    /// so the Gateways that patch policies and client traffic policies name count as its own too.
    pub fn all(manifest: &'m Manifest) -> Vec<Self> {
        let mut gateways_of_other_policies = BTreeSet::new();
        for policy in resources::<EnvoyPatchPolicy>(manifest) {
            gateways_of_other_policies.extend(gateway_names(*policy));
        }
        for policy in resources::<ClientTrafficPolicy>(manifest) {
            gateways_of_other_policies.extend(gateway_names(**policy));
        }

        let policies = manifest
            .filters
            .iter()
            .filter_map(|filter| Resource::from_instance(manifest, filter))
            .filter(|resource| resource.is::<EnvoyExtensionPolicy>());

        let mut backends = Vec::new();
        for policy in policies {
            let mut gateways = gateways_of_other_policies.clone();
            gateways.extend(gateway_names(policy));

            for node in policy.spec_list("backends") {
                let name = node.text_field("name").unwrap_or_default();
                backends.push(Self {
                    node,
                    prefix: backend_prefix(policy.placed(), name),
                    gateways: gateways.clone(),
                });
            }
        }

        backends
    }

    /// The entry's own `name`, not that of the Service behind it.
    pub fn alias(&self) -> Option<&'m str> {
        self.node.text_field("name")
    }

    /// Returns the names of the backend's clusters, or one with a placeholder if no Gateway is
    /// known.
    pub fn clusters(&self) -> Vec<String> {
        let cluster = |gateway: &str| format!("{}{gateway}/0", self.prefix);
        if self.gateways.is_empty() {
            return vec![cluster("NAMESPACE/GATEWAY")];
        }

        self.gateways
            .iter()
            .map(|gateway| cluster(gateway))
            .collect()
    }

    /// Whether `name` is one of the backend's clusters. If no Gateway is known, any Gateway fits.
    pub fn has_cluster(&self, name: &str) -> bool {
        let gateway = name
            .strip_prefix(&self.prefix)
            .and_then(|rest| rest.strip_suffix("/0"));
        gateway.is_some_and(|gateway| {
            self.gateways.contains(gateway) || (self.gateways.is_empty() && gateway.contains('/'))
        })
    }
}

/// The Gateways that the policy targets, each as `NAMESPACE/NAME`.
fn gateway_names(policy: Resource<'_>) -> impl Iterator<Item = String> {
    let targets = policy.targets().filter(|(kind, _)| *kind == Gateway::KIND);
    targets.map(move |(_, name)| format!("{}/{name}", namespace(policy.placed())))
}

/// The name and the port of the Service behind a cluster that Envoy Gateway makes of a backend.
pub fn backend_service<'m>(manifest: &'m Manifest, cluster: &str) -> Option<(&'m str, u64)> {
    let backend = Backend::all(manifest)
        .into_iter()
        .find(|backend| backend.has_cluster(cluster))?;

    let target = backend.node.get("backendRef")?;
    if target
        .text_field("kind")
        .is_some_and(|kind| kind != "Service")
    {
        return None;
    }

    Some((target.text_field("name")?, target.get("port")?.integer()?))
}
