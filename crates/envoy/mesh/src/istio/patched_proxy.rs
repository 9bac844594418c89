//! Tells whether a patch of an `EnvoyFilter` changes the filter's own proxy, or another one.

use std::collections::HashMap;

use envoy_yaml::{Filter, Host, Manifest, NodeAtPath};

use super::extension::{EnvoyFilter, Extension};
use super::patch::Context;
use super::proxies::{Proxies, Proxy};
use super::selection::{Mode, Selection};
use crate::kubernetes::{Index, resources};

/// The proxy that a patch changes, as the filter sees it. The closest comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PatchedProxy {
    /// It may be the filter's own.
    Own,
    /// It is another one, which a claimed request may pass on its way to the service.
    Later,
    /// No claimed request meets the patch.
    Unrelated,
}

/// The [`PatchedProxy`] of each patch, by the patch's path.
#[derive(Default)]
pub struct PatchedProxies(HashMap<String, PatchedProxy>);

impl PatchedProxies {
    pub fn new(manifest: &Manifest, filter: &Filter) -> Self {
        let mut found = Self::default();
        if filter.chain.is_some() || resources::<EnvoyFilter>(manifest).next().is_none() {
            return found;
        }

        let index = Index::new(manifest);
        let proxies = index
            .loader(filter)
            .and_then(|loader| Extension::from_loader(filter, loader))
            .map(|extension| Proxies::new(&index, extension));

        for resource in index.all::<EnvoyFilter>() {
            let selection = resource.selection();

            for patch in resource.patches() {
                let proxy = match &proxies {
                    Some(proxies) => proxies.patched_by(&selection, patch.context()),
                    None if filter.host == Host::EnvoyGateway => PatchedProxy::Later,
                    None => PatchedProxy::Own,
                };

                let known = found.0.entry(patch.path()).or_insert(proxy);
                *known = proxy.min(*known);
            }
        }

        found
    }

    /// A route table that is no patch may be of the filter's own proxy.
    pub fn proxy_for(&self, table_or_patch: &NodeAtPath) -> PatchedProxy {
        let known = self.0.get(&table_or_patch.path);

        known.copied().unwrap_or(PatchedProxy::Own)
    }
}

impl Proxies<'_, '_> {
    fn patched_by(&self, selection: &Selection<'_>, context: Option<Context>) -> PatchedProxy {
        match context {
            Some(Context::Gateway | Context::SidecarOutbound)
                if self.is_only_in_server_sidecars() =>
            {
                PatchedProxy::Unrelated
            }
            Some(Context::SidecarOutbound) if self.is_only_in_gateways() => PatchedProxy::Unrelated,
            Some(Context::SidecarInbound) if !self.may_take_inbound_patch(selection) => {
                PatchedProxy::Later
            }
            Some(Context::Gateway) if self.kind == Proxy::Sidecar => PatchedProxy::Later,
            _ if selection.targets.is_empty() && selection.is_apart(&self.selection) => {
                PatchedProxy::Later
            }
            _ => PatchedProxy::Own,
        }
    }

    /// Whether a patch for `SIDECAR_INBOUND` can reach the filter's listeners. A waypoint's have
    /// that context too, but Istio gives it only the resources that target it.
    fn may_take_inbound_patch(&self, selection: &Selection<'_>) -> bool {
        match self.kind {
            Proxy::Waypoint | Proxy::GatewayOrWaypoint => !selection.targets.is_empty(),
            Proxy::Gateway | Proxy::Sidecar | Proxy::Unknown => {
                !self.is_only_in_gateways() && !self.selection.has_only(Mode::Client)
            }
        }
    }
}
