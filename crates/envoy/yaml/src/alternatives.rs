//! Decides which files of Kubernetes resources can be applied together.
//!
//! Two files that load the module under one name, or for different proxies, are alternatives. Each
//! is checked with all other files, and never with its alternative.

use std::collections::HashSet;

use crate::filter::Host;
use crate::find::Manifest;
use crate::mesh::namespace;
use crate::placed::NodeAtPath;

/// The proxy and the resource names that a file claims when it loads the module. Files whose
/// footprints conflict are alternatives.
#[derive(Debug, Default)]
pub struct Footprint {
    proxy: Option<Proxy>,
    /// The kind, the namespace and the name of resources.
    names: HashSet<[String; 3]>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Proxy {
    Istio,
    EnvoyGateway,
    /// An Envoy whose own configuration is in a ConfigMap of the file with this index.
    Envoy(usize),
}

impl Footprint {
    /// Collects the proxy and the resource names of the file with this index. Returns `None` if the
    /// file doesn't load the module.
    pub fn from_manifest(file: usize, manifest: &Manifest) -> Option<Self> {
        manifest.instances().next()?;

        let mut footprint = Self::default();
        for instance in manifest.instances() {
            let Some(resource) = manifest.owning_resource(instance) else {
                continue;
            };

            let proxy = match (instance.host, resource.kind()) {
                (Host::None, _) => None,
                (Host::Istio, _) | (_, "EnvoyFilter") => Some(Proxy::Istio),
                (Host::EnvoyGateway, _) | (_, "EnvoyPatchPolicy" | "EnvoyProxy") => {
                    Some(Proxy::EnvoyGateway)
                }
                (Host::Envoy, _) => Some(Proxy::Envoy(file)),
            };
            footprint.proxy = footprint.proxy.or(proxy);

            // A WasmPlugin and a TrafficExtension of one name are two ways to do one thing, so the
            // kind is left out to make them conflict.
            let kind = if proxy.is_some() { "" } else { resource.kind() };
            footprint.add_name(kind, resource);
        }

        let patches = manifest
            .resources_by_kind("EnvoyFilter")
            .chain(manifest.resources_by_kind("EnvoyPatchPolicy"));
        for patch in patches {
            footprint.add_name(patch.kind(), patch);
        }

        Some(footprint)
    }

    /// Adds the other footprint, unless the two conflict. Returns whether it was added.
    fn try_merge(&mut self, other: &Self) -> bool {
        if let (Some(ours), Some(theirs)) = (self.proxy, other.proxy)
            && ours != theirs
        {
            return false;
        }
        if !self.names.is_disjoint(&other.names) {
            return false;
        }

        self.proxy = self.proxy.or(other.proxy);
        self.names.extend(other.names.iter().cloned());
        true
    }

    fn add_name(&mut self, kind: &str, resource: &NodeAtPath) {
        let (name, _) = resource.identity();
        self.names
            .insert([kind, namespace(resource), name].map(str::to_owned));
    }
}

/// Sorts files into groups that can be applied together, and returns their indices. Each file is in
/// at least one group, and each group has all files that fit into it.
pub fn groups(files: &[(usize, Option<Footprint>)]) -> Vec<Vec<usize>> {
    let mut with_module = Vec::new();
    let mut without_module = Vec::new();
    for (file, footprint) in files {
        match footprint {
            Some(footprint) => with_module.push((*file, footprint)),
            None => without_module.push(*file),
        }
    }

    let mut groups = Vec::new();
    let mut grouped = HashSet::new();
    for (first, _) in &with_module {
        if grouped.contains(first) {
            continue;
        }

        // Files that have no group yet get the first chance to join.
        let (already_grouped, ungrouped): (Vec<_>, Vec<_>) = with_module
            .iter()
            .copied()
            .partition(|(file, _)| grouped.contains(file));
        let mut combined = Footprint::default();
        let mut group = Vec::new();
        for (file, footprint) in ungrouped.into_iter().chain(already_grouped) {
            if combined.try_merge(footprint) {
                group.push(file);
            }
        }

        grouped.extend(group.iter().copied());
        groups.push(group);
    }
    if groups.is_empty() && !files.is_empty() {
        groups.push(Vec::new());
    }

    // Files without the module come last, so that a look-up by name finds the copy beside the
    // filter first.
    for group in &mut groups {
        group.extend_from_slice(&without_module);
    }

    groups
}
