//! The place of a filter in Envoy's configuration.

use idempotency::config::Config;
use idempotency_manifest::{Manifest, Node};
use idempotency_model::envoy::{ConnectionManager, HttpFilter, Listener};

/// A filter in its connection manager.
#[derive(Clone, Copy)]
pub struct Site<'m> {
    pub manifest: &'m Manifest,
    pub manager: ConnectionManager<'m>,
    /// The filter's index in `http_filters`.
    pub position: usize,
    pub config: &'m Config,
}

impl<'m> Site<'m> {
    pub fn filters_in_front(self) -> Vec<HttpFilter<'m>> {
        let mut filters = self.manager.http_filters();
        filters.truncate(self.position);
        filters
    }

    /// The listener filters, and then the network filters in front of the manager.
    pub fn connection_filters(self) -> Vec<&'m Node> {
        let path = self.manager.listener().map(Listener::path);
        let mut listeners = self.manifest.listeners.iter();
        let Some(listener) = listeners.find(|listener| Some(listener.path.as_str()) == path) else {
            return Vec::new();
        };

        let has_manager = |filter: &Node| {
            let typed = filter.get("typed_config");
            // A `TypedStruct` has the settings in `value`.
            typed.map(|typed| typed.get("value").unwrap_or(typed)) == Some(self.manager.node())
        };
        let chains = listener.node.list("filter_chains").iter();

        let mut in_front = Vec::from_iter(Listener::from(listener).listener_filters());
        for chain in chains.chain(listener.node.get("default_filter_chain")) {
            let filters = chain.list("filters");
            if let Some(position) = filters.iter().position(has_manager) {
                in_front.extend(filters.iter().take(position));
            }
        }
        in_front
    }
}
