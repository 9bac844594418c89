//! The way from a request to its service, and which cluster has last served each route.
//!
//! A waiting request keeps the cluster that Envoy has drawn for it. If that is a dead canary, only
//! the client's retry can draw the cluster that works, so the request must not wait.

use std::collections::BTreeMap;

use crate::config::Rule;
use crate::http::header_names::{ROUTE_CLUSTER_HEADER, ROUTE_ID_HEADER};
use crate::http::headers::{HeaderBlock, RequestHead};

/// Clients choose the paths that stand for the routes of a direct rule, so both are bounded.
const MAX_ROUTES: usize = 1024;
const MAX_ROUTE_BYTES: usize = 512;

/// Where a request goes that may wait for its service.
#[derive(Debug, Default)]
pub(super) struct ServiceRoute {
    pub cluster: Vec<u8>,
    pub authority: String,
    /// Identifies the route, if each try of the request goes to the same cluster.
    pinned_route: Option<Vec<u8>>,
}

/// The cluster with the latest success on each pinned route.
#[derive(Debug, Default)]
pub(super) struct LatestSuccesses {
    cluster_by_route: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl ServiceRoute {
    /// Reads the route, unless the rule has no use for it, because that costs a call to Envoy.
    pub fn for_request(rule: &Rule, head: &RequestHead<'_>) -> Self {
        if rule.wait_for_service.is_zero() {
            return Self::default();
        }

        let cluster = head.attributes.attribute(&["xds", "cluster_name"]);
        let authority = head.headers.first(":authority").unwrap_or_default();
        Self {
            cluster: cluster.unwrap_or_default(),
            authority: String::from_utf8_lossy(authority).into_owned(),
            pinned_route: pinned_route(rule, head.headers)
                .filter(|route| route.len() <= MAX_ROUTE_BYTES),
        }
    }
}

fn pinned_route(rule: &Rule, headers: &HeaderBlock) -> Option<Vec<u8>> {
    if rule.is_direct {
        // Such a route has no ID, and often no name.
        let path = headers.first(":path")?.split(|byte| *byte == b'?').next()?;
        return Some([headers.first(":authority")?, path].concat());
    }

    // Without this header, the ID is that of a whole table, whose listener draws for each try.
    headers.first(ROUTE_CLUSTER_HEADER)?;
    headers.first(ROUTE_ID_HEADER).map(<[u8]>::to_vec)
}

impl LatestSuccesses {
    pub fn note(&mut self, route: &ServiceRoute) {
        let Some(pinned_route) = &route.pinned_route else {
            return;
        };
        if let Some(cluster) = self.cluster_by_route.get_mut(pinned_route) {
            cluster.clone_from(&route.cluster);
            return;
        }

        if self.cluster_by_route.len() >= MAX_ROUTES {
            self.cluster_by_route.clear();
        }
        self.cluster_by_route
            .insert(pinned_route.clone(), route.cluster.clone());
    }

    /// Whether a retry may draw another cluster, which works as far as this worker knows.
    pub fn has_other_cluster(&self, route: &ServiceRoute) -> bool {
        let latest = route
            .pinned_route
            .as_ref()
            .and_then(|pinned_route| self.cluster_by_route.get(pinned_route));
        latest.is_some_and(|cluster| *cluster != route.cluster)
    }
}
