//! Tells where an instance of the module stands: in which chains, and in which resource.

use crate::filter::Filter;
use crate::find::Manifest;
use crate::node::Node;
use crate::placed::NodeAtPath;

impl Manifest {
    /// Returns the index of each chain that has the instance, with its position there. Several
    /// chains can load one instance by ECDS.
    pub fn places(&self, instance: &Filter) -> Vec<(usize, usize)> {
        let loads_by_ecds = |entry: &Node| {
            entry.get("config_discovery").is_some()
                && entry.text_field("name") == Some(&instance.name)
        };

        let Some((chain, place)) = instance.chain else {
            return Vec::new();
        };
        let entry = self
            .chains
            .get(chain)
            .and_then(|chain| chain.manager.list("http_filters").get(place));
        if !entry.is_some_and(loads_by_ecds) {
            return vec![(chain, place)];
        }

        let mut places = Vec::new();
        for (index, chain) in self.chains.iter().enumerate() {
            let entries = chain.manager.list("http_filters");
            if let Some(place) = entries.iter().position(loads_by_ecds) {
                places.push((index, place));
            }
        }
        places
    }

    /// The innermost Kubernetes resource that contains the instance.
    pub fn owning_resource(&self, instance: &Filter) -> Option<&NodeAtPath> {
        self.resources
            .iter()
            .rfind(|resource| instance.path.starts_with(&resource.path))
    }
}
