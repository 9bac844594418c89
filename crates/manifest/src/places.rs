//! Tells where an instance of the module stands: in which chains, and in which resource.

use crate::filter::Filter;
use crate::find::Manifest;
use crate::node::Node;
use crate::placed::Placed;

impl Manifest {
    /// The index of each chain that has the instance, and its position there. Several chains can discover one instance.
    pub fn places(&self, instance: &Filter) -> Vec<(usize, usize)> {
        let discovers = |entry: &Node| {
            entry.get("config_discovery").is_some()
                && entry.text_field("name") == Some(&instance.name)
        };
        let entry_at = |(chain, place): (usize, usize)| {
            self.chains
                .get(chain)
                .and_then(|chain| chain.manager.list("http_filters").get(place))
        };
        if !instance.chain.and_then(entry_at).is_some_and(discovers) {
            return Vec::from_iter(instance.chain);
        }
        let chains = self
            .chains
            .iter()
            .map(|chain| chain.manager.list("http_filters"))
            .enumerate();
        chains
            .filter_map(|(index, entries)| Some((index, entries.iter().position(discovers)?)))
            .collect()
    }

    /// Whether a body reader stands at this position of a chain.
    pub fn has_reader_at(&self, chain: usize, place: usize) -> bool {
        self.readers
            .iter()
            .any(|reader| self.places(reader).contains(&(chain, place)))
    }

    /// The innermost Kubernetes resource that contains the instance.
    pub fn owning_resource(&self, instance: &Filter) -> Option<&Placed> {
        self.resources
            .iter()
            .rfind(|resource| instance.path.starts_with(&resource.path))
    }
}
