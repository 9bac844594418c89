//! Finds the resources of a set by kind, name and label, without a search through all of them.

use std::collections::{BTreeMap, BTreeSet};

use envoy_yaml::{Filter, Manifest};

use super::labels::Labels;
use super::resource::{Id, Resource, ResourceKind};
use super::workload::Workload;

/// A map from a resource's kind, name and namespace to any number of values.
pub struct ById<'m, V>(BTreeMap<Id<'m>, Vec<V>>);

impl<'m, V> ById<'m, V> {
    /// Returns the values stored for a resource. An empty namespace, in `id` or in an entry,
    /// matches any.
    pub fn get(&self, id: Id<'m>) -> impl Iterator<Item = &V> {
        let (kind, name, namespace) = id;
        let in_namespace = self
            .0
            .range(id..)
            .take_while(move |&(&(entry_kind, entry_name, entry_namespace), _)| {
                entry_kind == kind
                    && entry_name == name
                    && (namespace.is_empty() || entry_namespace == namespace)
            })
            .map(|(_, values)| values);

        // Without a namespace, the range has these already.
        let without_namespace = if namespace.is_empty() {
            None
        } else {
            self.0.get(&(kind, name, ""))
        };

        in_namespace.chain(without_namespace).flatten()
    }

    pub fn contains(&self, id: Id<'m>) -> bool {
        self.get(id).next().is_some()
    }
}

impl<'m, V> FromIterator<(Id<'m>, V)> for ById<'m, V> {
    fn from_iter<I: IntoIterator<Item = (Id<'m>, V)>>(entries: I) -> Self {
        Self(grouped(entries))
    }
}

/// The Kubernetes resources of a manifest, by kind, name and label.
pub struct Index<'m> {
    pub manifest: &'m Manifest,
    pub workloads: Vec<Workload<'m>>,
    by_kind: BTreeMap<&'m str, Vec<Resource<'m>>>,
    by_id: ById<'m, Resource<'m>>,
    /// By kind, and the name and value of a label.
    by_label: BTreeMap<(&'m str, &'m str, &'m str), Vec<Resource<'m>>>,
    /// The resource of each instance of the module, by the instance's path.
    by_instance: BTreeMap<&'m str, Resource<'m>>,
    /// The paths of the resources that load a filter.
    with_filter: BTreeSet<&'m str>,
}

impl<'m> Index<'m> {
    pub fn new(manifest: &'m Manifest) -> Self {
        let resources = || manifest.resources.iter().map(Resource::new);

        let mut by_label = BTreeMap::<_, Vec<_>>::new();
        for resource in resources() {
            let kind = resource.indexed_kind();
            for (name, value) in resource.labels() {
                by_label
                    .entry((kind, name, value))
                    .or_default()
                    .push(resource);
            }
        }

        let mut by_instance = BTreeMap::new();
        for instance in manifest.filters.iter().chain(&manifest.readers) {
            if let Some(resource) = Resource::from_instance(manifest, instance) {
                by_instance.insert(instance.path.as_str(), resource);
            }
        }

        let with_filter = manifest
            .filters
            .iter()
            .filter_map(|filter| by_instance.get(filter.path.as_str()))
            .map(|resource| resource.path())
            .collect();

        Self {
            manifest,
            workloads: resources().filter_map(Workload::from_resource).collect(),
            by_kind: grouped(resources().map(|resource| (resource.indexed_kind(), resource))),
            by_id: resources()
                .map(|resource| (resource.id(), resource))
                .collect(),
            by_label,
            by_instance,
            with_filter,
        }
    }

    pub fn all<T: ResourceKind<'m>>(&self) -> impl Iterator<Item = T> + use<'_, 'm, T> {
        self.with_kind(T::KIND).map(T::from)
    }

    pub fn has_any<T: ResourceKind<'m>>(&self) -> bool {
        self.by_kind.contains_key(T::KIND)
    }

    pub fn get<T: ResourceKind<'m>>(&self, name: &'m str, namespace: &'m str) -> Option<T> {
        self.find((T::KIND, name, namespace)).map(T::from)
    }

    pub fn with_kind(&self, kind: &str) -> impl Iterator<Item = Resource<'m>> + use<'_, 'm> {
        self.by_kind.get(kind).into_iter().flatten().copied()
    }

    pub fn find(&self, id: Id<'m>) -> Option<Resource<'m>> {
        self.by_id.get(id).next().copied()
    }

    /// The resources of a kind that have all these labels, in any namespace.
    pub fn labelled(&self, kind: &'m str, wanted: &Labels<'m>) -> Vec<Resource<'m>> {
        // The rarest label leaves the fewest resources to compare.
        let candidates = wanted
            .iter()
            .map(|(name, value)| self.by_label.get(&(kind, name, value)))
            .min_by_key(|resources| resources.map_or(0, Vec::len))
            .unwrap_or(self.by_kind.get(kind));

        candidates
            .into_iter()
            .flatten()
            .copied()
            .filter(|resource| wanted.is_subset(&resource.labels()))
            .collect()
    }

    /// The `Namespace` of a resource.
    pub fn namespace(&self, resource: Resource<'m>) -> Option<Resource<'m>> {
        self.find(("Namespace", resource.namespace(), ""))
    }

    /// The resource that loads an instance of the module.
    pub fn loader(&self, instance: &Filter) -> Option<Resource<'m>> {
        self.by_instance.get(instance.path.as_str()).copied()
    }

    pub fn has_filter(&self, resource: Resource<'_>) -> bool {
        self.with_filter.contains(resource.path())
    }

    pub fn has_module_in(&self, namespace: &str) -> bool {
        self.by_instance
            .values()
            .any(|resource| resource.namespace() == namespace)
    }
}

fn grouped<K: Ord, V>(entries: impl IntoIterator<Item = (K, V)>) -> BTreeMap<K, Vec<V>> {
    let mut groups = BTreeMap::<K, Vec<V>>::new();
    for (key, value) in entries {
        groups.entry(key).or_default().push(value);
    }
    groups
}
