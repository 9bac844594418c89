//! The members of an aggregate or composite cluster: the clusters from which it takes its hosts.
//!
//! Envoy connects to a host as that member says, so a member decides the protocol and the idle
//! timeout. The retry policy and the filters are those of the route's own cluster.

use std::collections::HashSet;

use envoy_yaml::{Manifest, Node};

use super::{Cluster, typed_config};

const KINDS: [&str; 2] = ["envoy.clusters.aggregate", "envoy.clusters.composite"];

impl<'m> Cluster<'m> {
    /// Lists the clusters whose connections carry this one's requests: itself, or its members at
    /// any depth. `None` stands for a member that the files don't show.
    pub fn connecting_clusters(self, manifest: &'m Manifest) -> Vec<Option<Self>> {
        let mut found = Vec::new();
        let mut seen = HashSet::from([self.name()]);
        let mut pending = vec![self];

        while let Some(cluster) = pending.pop() {
            let Some(members) = cluster.members() else {
                found.push(Some(cluster));
                continue;
            };
            if members.is_empty() {
                found.push(None);
            }

            for entry in members {
                let name = entry.text().or(entry.text_field("name"));
                match name.and_then(|name| Self::named(manifest, name)) {
                    Some(member) if seen.insert(member.name()) => pending.push(member),
                    Some(_) => {}
                    None => found.push(None),
                }
            }
        }

        // Clusters that have only each other as members.
        if found.is_empty() {
            found.push(None);
        }
        found
    }

    /// The entries that name its members, which are none if they can't be read. `None` for a
    /// cluster with hosts of its own.
    fn members(self) -> Option<&'m [Node]> {
        let kind = self.node().get("cluster_type")?;

        match typed_config(kind).and_then(|(_, config)| config.get("clusters")) {
            Some(members) => Some(members.items()),
            None => KINDS.contains(&kind.text_field("name")?).then_some(&[]),
        }
    }
}
