//! The place of the idempotency filter in its chain: what stands in front of it, and what behind.

use envoy_yaml::{Filter, Manifest, Node};
use idempotency::config::Config;

use super::connection_manager::ConnectionManager;
use super::http_filter::HttpFilter;
use super::listener::Listener;

/// The filter in a connection manager, or the place where `--into` will put it.
#[derive(Clone, Copy)]
pub struct FilterPosition<'m> {
    pub manifest: &'m Manifest,
    pub manager: ConnectionManager<'m>,
    pub config: &'m Config,
    /// How many HTTP filters are in front.
    index: usize,
    /// Whether the chain has the filter's own entry yet.
    is_present: bool,
}

impl<'m> FilterPosition<'m> {
    /// `None` if the files don't show the filter's chain.
    pub fn for_filter(manifest: &'m Manifest, filter: &Filter, config: &'m Config) -> Option<Self> {
        let (chain, index) = filter.chain?;

        Some(Self {
            manifest,
            manager: ConnectionManager::from_index(manifest, chain)?,
            config,
            index,
            is_present: true,
        })
    }

    /// The position of a filter that is still to be inserted at `index`.
    pub const fn planned(
        manifest: &'m Manifest,
        manager: ConnectionManager<'m>,
        index: usize,
        config: &'m Config,
    ) -> Self {
        Self {
            manifest,
            manager,
            config,
            index,
            is_present: false,
        }
    }

    /// The filter's own entry, unless it is only planned.
    pub fn entry(self) -> Option<HttpFilter<'m>> {
        let filters = self.manager.http_filters();
        filters.get(self.index).copied().filter(|_| self.is_present)
    }

    pub fn in_front(self) -> Vec<HttpFilter<'m>> {
        let mut filters = self.manager.http_filters();
        filters.truncate(self.index);
        filters
    }

    /// The later filters, with the router.
    pub fn behind(self) -> Vec<HttpFilter<'m>> {
        let first = self.index + usize::from(self.is_present);
        self.manager
            .http_filters()
            .into_iter()
            .skip(first)
            .collect()
    }

    /// The filters between an `earlier` position of the same chain and this one. `None` if that one
    /// is behind.
    pub fn filters_since(self, earlier: Self) -> Option<Vec<HttpFilter<'m>>> {
        let between = self.in_front().into_iter().skip(earlier.index + 1);
        (earlier.index <= self.index).then(|| between.collect())
    }

    /// Whether this entry of the chain is a body reader.
    pub fn is_reader(self, entry: HttpFilter<'m>) -> bool {
        let readers = self.manifest.readers.iter();
        readers
            .filter_map(|reader| Self::for_filter(self.manifest, reader, self.config))
            .filter_map(Self::entry)
            .any(|reader| std::ptr::eq(reader.node(), entry.node()))
    }

    /// The filters whose retry headers reach the router. The idempotency filter removes those of
    /// earlier filters, unless a rule trusts the retries.
    pub fn retry_header_sources(self) -> Vec<HttpFilter<'m>> {
        let mut rules = self.config.enforced_rules();
        let mut filters = if rules.any(|rule| rule.trust_route_retries) {
            self.manager.http_filters()
        } else {
            // A matcher in the filter's own entry may run another filter.
            self.entry().into_iter().chain(self.behind()).collect()
        };

        filters.retain(|filter| !filter.belongs_to_retry_guard());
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
            if let Some(index) = filters.iter().position(has_manager) {
                in_front.extend(filters.iter().take(index));
            }
        }
        in_front
    }
}
