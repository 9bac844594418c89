//! Tells where an instance of the module stands: in which chains, and in which resource.

use std::collections::HashSet;

use crate::filter::Filter;
use crate::find::Manifest;
use crate::node::Node;
use crate::placed::NodeAtPath;

impl Manifest {
    /// Copies each filter that several chains load by ECDS, so that each chain has an instance of
    /// its own, as if the filter were written there.
    pub(super) fn copy_shared_filters(&mut self) {
        let mut taken: HashSet<_> = self
            .filters
            .iter()
            .filter_map(|filter| filter.chain)
            .collect();
        let mut copies = Vec::new();

        for filter in &self.filters {
            for place in self.discovering_places(filter) {
                if taken.insert(place) {
                    copies.push(Filter {
                        chain: Some(place),
                        is_copy: true,
                        ..filter.clone()
                    });
                }
            }
        }
        self.filters.extend(copies);
    }

    /// The index of each chain that loads the filter by ECDS, with the filter's position there.
    fn discovering_places(&self, filter: &Filter) -> Vec<(usize, usize)> {
        let loads_by_ecds = |entry: &Node| {
            entry.get("config_discovery").is_some()
                && entry.text_field("name") == Some(&filter.name)
        };

        let own_entry = filter.chain.and_then(|(chain, position)| {
            let entries = self.chains.get(chain)?.manager.list("http_filters");
            entries.get(position)
        });
        if !own_entry.is_some_and(loads_by_ecds) {
            return Vec::new();
        }

        let chains = self.chains.iter().enumerate();
        chains
            .filter_map(|(index, chain)| {
                let entries = chain.manager.list("http_filters");
                Some((index, entries.iter().position(loads_by_ecds)?))
            })
            .collect()
    }

    /// The innermost Kubernetes resource that contains the instance.
    pub fn owning_resource(&self, instance: &Filter) -> Option<&NodeAtPath> {
        self.resources
            .iter()
            .rfind(|resource| instance.path.starts_with(&resource.path))
    }
}
