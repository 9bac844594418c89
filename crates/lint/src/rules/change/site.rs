//! The place of a filter in Envoy's configuration.

use idempotency::config::Config;
use idempotency_manifest::Manifest;
use idempotency_model::envoy::{ConnectionManager, HttpFilter};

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
}
