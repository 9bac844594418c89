//! Finds the resources of a set by kind, name and label, without a search through all of them.

use std::collections::{BTreeMap, BTreeSet};

use idempotency_manifest::{Filter, Manifest};

use super::labels::Labels;
use super::resource::{Id, Kind, Resource};
use super::workload::Workload;

/// Values that belong to resources.
pub struct ById<'m, V>(BTreeMap<Id<'m>, Vec<V>>);

impl<'m, V> ById<'m, V> {
    pub fn get(&self, (kind, name, namespace): Id<'m>) -> impl Iterator<Item = &V> {
        let entries = self
            .0
            .range((kind, name, namespace)..)
            .take_while(move |(id, _)| {
                (id.0, id.1) == (kind, name) && (namespace.is_empty() || id.2 == namespace)
            });
        let left_open = self
            .0
            .get(&(kind, name, ""))
            .filter(|_| !namespace.is_empty());
        entries.map(|(_, values)| values).chain(left_open).flatten()
    }
}

impl<'m, V> FromIterator<(Id<'m>, V)> for ById<'m, V> {
    fn from_iter<I: IntoIterator<Item = (Id<'m>, V)>>(entries: I) -> Self {
        Self(grouped(entries))
    }
}

pub struct Index<'m> {
    pub manifest: &'m Manifest,
    pub workloads: Vec<Workload<'m>>,
    by_kind: BTreeMap<&'m str, Vec<Resource<'m>>>,
    by_id: ById<'m, Resource<'m>>,
    /// By kind, and the name and value of a label.
    by_label: BTreeMap<(&'m str, &'m str, &'m str), Vec<Resource<'m>>>,
    /// The resource of each instance of the module, by the instance's path.
    by_instance: BTreeMap<&'m str, Resource<'m>>,
    with_filter: BTreeSet<&'m str>,
}

impl<'m> Index<'m> {
    pub fn new(manifest: &'m Manifest) -> Self {
        let all = || manifest.resources.iter().map(Resource::new);
        let labelled = all().flat_map(|resource| {
            let (kind, labels) = (resource.indexed_kind(), resource.labels().into_iter());
            labels.map(move |(name, value)| ((kind, name, value), resource))
        });
        let instances = manifest.filters.iter().chain(&manifest.readers);
        let by_instance: BTreeMap<_, _> = instances
            .filter_map(|it| Some((it.path.as_str(), Resource::from_instance(manifest, it)?)))
            .collect();
        let with_filter = manifest
            .filters
            .iter()
            .filter_map(|it| by_instance.get(it.path.as_str()));
        Self {
            manifest,
            workloads: all().filter_map(Workload::from_resource).collect(),
            by_kind: grouped(all().map(|it| (it.indexed_kind(), it))),
            by_id: all().map(|it| (it.id(), it)).collect(),
            by_label: grouped(labelled),
            with_filter: with_filter.map(|it| it.path()).collect(),
            by_instance,
        }
    }

    pub fn all<T: Kind<'m>>(&self) -> impl Iterator<Item = T> + use<'_, 'm, T> {
        self.with_kind(T::KIND).map(T::from)
    }

    pub fn has_any<T: Kind<'m>>(&self) -> bool {
        self.by_kind.contains_key(T::KIND)
    }

    pub fn get<T: Kind<'m>>(&self, name: &'m str, namespace: &'m str) -> Option<T> {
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
        let with_one = wanted
            .iter()
            .map(|(name, value)| self.by_label.get(&(kind, name, value)));
        let fewest = with_one
            .min_by_key(|found| found.map_or(0, Vec::len))
            .unwrap_or(self.by_kind.get(kind));
        fewest
            .into_iter()
            .flatten()
            .copied()
            .filter(|it| wanted.is_subset(&it.labels()))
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
