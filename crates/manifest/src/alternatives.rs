//! Decides which files of Kubernetes resources can be applied together.
//!
//! Two files that load the module under one name, or for different proxies, are alternatives. Each is checked with
//! all other files, and never with its alternative.

use std::collections::HashSet;

use crate::filter::Host;
use crate::find::Manifest;
use crate::mesh::namespace;

/// What a file that loads the module takes for itself.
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
    /// `None` if the file doesn't load the module.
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
            // A WasmPlugin and a TrafficExtension of one name are two ways to do one thing.
            let kind = if proxy.is_some() { "" } else { resource.kind() };
            footprint
                .names
                .insert([kind, namespace(resource), resource.identity().0].map(str::to_owned));
        }
        for patch in manifest
            .resources_by_kind("EnvoyFilter")
            .chain(manifest.resources_by_kind("EnvoyPatchPolicy"))
        {
            footprint
                .names
                .insert([patch.kind(), namespace(patch), patch.identity().0].map(str::to_owned));
        }
        Some(footprint)
    }

    /// Adds the other footprint, unless the two conflict.
    fn join(&mut self, other: &Self) -> bool {
        let fits = self
            .proxy
            .zip(other.proxy)
            .is_none_or(|(own, other)| own == other)
            && self.names.is_disjoint(&other.names);
        if fits {
            self.proxy = self.proxy.or(other.proxy);
            self.names.extend(other.names.iter().cloned());
        }
        fits
    }
}

/// Groups of file indices. Each file is in at least one, and each group has all files that fit into it.
pub fn groups(files: &[(usize, Option<Footprint>)]) -> Vec<Vec<usize>> {
    let footprints = || {
        files
            .iter()
            .filter_map(|(file, footprint)| Some((*file, footprint.as_ref()?)))
    };
    let (mut groups, mut placed) = (Vec::new(), HashSet::new());
    for (first, _) in footprints() {
        if placed.contains(&first) {
            continue;
        }
        let (old, new): (Vec<_>, Vec<_>) =
            footprints().partition(|(file, _)| placed.contains(file));
        let mut whole = Footprint::default();
        let fitting = new
            .into_iter()
            .chain(old)
            .filter(|(_, footprint)| whole.join(footprint));
        let group: Vec<usize> = fitting.map(|(file, _)| file).collect();
        placed.extend(group.iter().copied());
        groups.push(group);
    }
    if groups.is_empty() && !files.is_empty() {
        groups.push(Vec::new());
    }
    // They come last, so that a look-up by name finds the copy beside the filter first.
    for group in &mut groups {
        group.extend(
            files
                .iter()
                .filter(|(_, footprint)| footprint.is_none())
                .map(|(file, _)| *file),
        );
    }
    groups
}
