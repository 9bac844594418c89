//! Finds the resources of a set by kind, name and label, without a search through all of them.

use std::collections::{BTreeMap, BTreeSet};

use idempotency_manifest::{Filter, Manifest, Placed};

use super::workload::{Labels, Workload, labels_of};

/// Istio's own `Gateway`, which only shares the name of its kind with that of the Gateway API.
pub const ISTIOS_GATEWAY: &str = "Gateway of networking.istio.io";

/// The kind, the name and the namespace of a resource.
pub type Id<'m> = (&'m str, &'m str, &'m str);

/// An empty namespace is left to `kubectl`, and may be any.
pub fn is_same_namespace(one: &str, other: &str) -> bool {
    one == other || one.is_empty() || other.is_empty()
}

/// Values that belong to resources.
pub struct ById<'m, V>(BTreeMap<Id<'m>, Vec<V>>);

impl<'m, V> ById<'m, V> {
    pub fn get(&self, (kind, name, namespace): Id<'m>) -> impl Iterator<Item = &V> {
        let entries = self.0.range((kind, name, namespace)..).take_while(move |(id, _)| {
            (id.0, id.1) == (kind, name) && (namespace.is_empty() || id.2 == namespace)
        });
        let left_open = self.0.get(&(kind, name, "")).filter(|_| !namespace.is_empty());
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
    by_kind: BTreeMap<&'m str, Vec<&'m Placed>>,
    by_id: ById<'m, &'m Placed>,
    /// By kind, and the name and value of a label.
    by_label: BTreeMap<(&'m str, &'m str, &'m str), Vec<&'m Placed>>,
    /// The resource of each instance of the module, by the instance's path.
    of_instance: BTreeMap<&'m str, &'m Placed>,
    with_filter: BTreeSet<&'m str>,
}

impl<'m> Index<'m> {
    pub fn new(manifest: &'m Manifest) -> Self {
        let all = || manifest.resources.iter();
        let labelled = all().flat_map(|resource| {
            let (kind, labels) = (kind_of(resource), labels_of(resource).into_iter());
            labels.map(move |(name, value)| ((kind, name, value), resource))
        });
        let instances = manifest.filters.iter().chain(&manifest.readers);
        let of_instance: BTreeMap<_, _> =
            instances.filter_map(|it| Some((it.path.as_str(), manifest.resource_of(it)?))).collect();
        let with_filter = manifest.filters.iter().filter_map(|it| of_instance.get(it.path.as_str()));
        Self {
            manifest,
            workloads: all().filter_map(Workload::of).collect(),
            by_kind: grouped(all().map(|it| (kind_of(it), it))),
            by_id: all().map(|it| (id_of(it), it)).collect(),
            by_label: grouped(labelled),
            with_filter: with_filter.map(|it| it.path.as_str()).collect(),
            of_instance,
        }
    }

    pub fn of_kind(&self, kind: &str) -> impl Iterator<Item = &'m Placed> + use<'_, 'm> {
        self.by_kind.get(kind).into_iter().flatten().copied()
    }

    pub fn find(&self, id: Id<'m>) -> Option<&'m Placed> {
        self.by_id.get(id).next().copied()
    }

    /// The resources of a kind that have all these labels, in any namespace.
    pub fn labelled(&self, kind: &'m str, wanted: &Labels<'m>) -> Vec<&'m Placed> {
        let with_one = wanted.iter().map(|(name, value)| self.by_label.get(&(kind, name, value)));
        let fewest = with_one.min_by_key(|found| found.map_or(0, Vec::len)).unwrap_or(self.by_kind.get(kind));
        let has_all = |resource: &&Placed| wanted.is_subset(&labels_of(resource));
        fewest.into_iter().flatten().copied().filter(has_all).collect()
    }

    /// The `Namespace` of a resource.
    pub fn namespace_of(&self, resource: &'m Placed) -> Option<&'m Placed> {
        self.find(("Namespace", resource.identity().1, ""))
    }

    pub fn resource_of(&self, instance: &Filter) -> Option<&'m Placed> {
        self.of_instance.get(instance.path.as_str()).copied()
    }

    pub fn has_filter(&self, resource: &Placed) -> bool {
        self.with_filter.contains(resource.path.as_str())
    }

    pub fn has_module_in(&self, namespace: &str) -> bool {
        self.of_instance.values().any(|resource| resource.identity().1 == namespace)
    }
}

pub fn id_of(resource: &Placed) -> Id<'_> {
    let (name, namespace) = resource.identity();
    (kind_of(resource), name, namespace)
}

fn kind_of(resource: &Placed) -> &str {
    let is_istios = || ["selector", "servers"].iter().any(|it| resource.node.at(&["spec", it]).is_some());
    match resource.kind() {
        "Gateway" if is_istios() => ISTIOS_GATEWAY,
        kind => kind,
    }
}

fn grouped<K: Ord, V>(entries: impl IntoIterator<Item = (K, V)>) -> BTreeMap<K, Vec<V>> {
    let mut groups = BTreeMap::<K, Vec<V>>::new();
    for (key, value) in entries {
        groups.entry(key).or_default().push(value);
    }
    groups
}
