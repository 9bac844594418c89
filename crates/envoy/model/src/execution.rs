//! The execution listeners that a plugin configuration names.

use envoy_yaml::Manifest;
use idempotency::config::{Condition, Config};

use super::envoy::{Address, Cluster, ConnectionManager, Listener};

/// `execute_cluster` with `execute_if`, or an entry of `execute_else`.
pub struct ExecutionTarget<'c> {
    /// The path of the setting that names the cluster.
    pub setting: String,
    pub cluster: &'c str,
    pub conditions: &'c [Condition],
}

impl<'c> ExecutionTarget<'c> {
    /// Lists the targets in the order in which the filter tries them. There are none if no rule
    /// uses an execution listener.
    pub fn all(config: &'c Config) -> Vec<Self> {
        let Some(cluster) = &config.execute_cluster else {
            return Vec::new();
        };
        if config.rules_through_listener().next().is_none() {
            return Vec::new();
        }

        let mut targets = vec![Self {
            setting: "execute_cluster".to_owned(),
            cluster,
            conditions: &config.execute_if,
        }];
        for (index, alternative) in config.execute_else.iter().enumerate() {
            targets.push(Self {
                setting: format!("execute_else[{index}].execute_cluster"),
                cluster: &alternative.execute_cluster,
                conditions: &alternative.execute_if,
            });
        }

        targets
    }

    /// The listener to which the cluster leads: an internal one, or that at its first address.
    pub fn listener<'m>(&self, manifest: &'m Manifest) -> Option<Listener<'m>> {
        let cluster = Cluster::named(manifest, self.cluster)?;
        if let Some((name, _)) = cluster.internal_target() {
            return Listener::named(manifest, name);
        }

        let address = cluster.endpoints().find_map(Address::to_text)?;
        Listener::all(manifest).find(|listener| {
            listener.address().and_then(Address::to_text).as_ref() == Some(&address)
        })
    }

    /// The connection manager of the internal listener to which the cluster leads.
    pub fn internal_manager<'m>(&self, manifest: &'m Manifest) -> Option<ConnectionManager<'m>> {
        let (name, _) = Cluster::named(manifest, self.cluster)?.internal_target()?;
        ConnectionManager::from_listener(manifest, Listener::named(manifest, name)?)
    }

    /// Whether a condition asks for another filter chain than the one that has this manager.
    pub fn excludes(&self, manager: ConnectionManager<'_>) -> bool {
        let Some(name) = manager.filter_chain_name() else {
            return false;
        };

        self.conditions.iter().any(|condition| {
            condition.property == ["xds", "filter_chain_name"] && condition.equals != name
        })
    }
}
