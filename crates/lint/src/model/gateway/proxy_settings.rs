//! Finds the `EnvoyProxy` resources that apply to a filter's Gateways.

use std::time::Duration;

use super::attachment::Attachment;
use super::envoy_proxy::{EnvoyProxy, FilterOrder};
use super::gateways::Gateway;
use crate::model::kubernetes::Index;

/// The settings of the proxies of one Gateway.
pub struct ProxySettings<'m> {
    /// The one that wins first.
    pub proxies: Vec<EnvoyProxy<'m>>,
    /// Why others may apply.
    pub doubt: Option<&'static str>,
}

impl<'m> ProxySettings<'m> {
    /// One for each Gateway.
    pub fn from_attachment(index: &Index<'m>, attachment: &Attachment<'m>) -> Vec<Self> {
        let known = attachment
            .gateways
            .iter()
            .map(|id| Self::from_gateway(index, index.find(*id)?.into()));
        let found: Vec<Self> = known
            .map(|it| it.unwrap_or_else(|| Self::guess(index)))
            .collect();
        if found.is_empty() {
            vec![Self::guess(index)]
        } else {
            found
        }
    }

    fn from_gateway(index: &Index<'m>, gateway: Gateway<'m>) -> Option<Self> {
        if let Some(Merging { proxy, doubt: None }) = Merging::from_gateway(index, gateway) {
            return Some(Self {
                proxies: vec![proxy],
                doubt: None,
            });
        }
        let inherited = gateway.class_proxy(index);
        let proxies = match gateway.parameters() {
            Some(reference) => {
                let own = EnvoyProxy::from_reference(index, reference, gateway.namespace())?;
                [own]
                    .into_iter()
                    .chain(inherited.flatten().filter(|_| own.inherits_from_class()))
                    .collect()
            }
            None => Vec::from_iter(inherited?),
        };
        Some(Self {
            proxies,
            doubt: None,
        })
    }

    /// If the set doesn't show the way to an `EnvoyProxy`, its only one is taken to be meant.
    fn guess(index: &Index<'m>) -> Self {
        let mut all = index.all::<EnvoyProxy>();
        let only = all.next().filter(|_| all.next().is_none());
        let doubt =
            "these files don't show which EnvoyProxy the filter's Gateway or its class names";
        Self {
            proxies: Vec::from_iter(only),
            doubt: Some(doubt),
        }
    }

    /// A setting from the first resource that has it.
    pub fn find<T>(&self, setting: impl Fn(EnvoyProxy<'m>) -> Option<T>) -> Option<T> {
        self.proxies.iter().copied().find_map(setting)
    }

    pub fn drain_timeout(&self) -> Option<Duration> {
        self.find(EnvoyProxy::drain_timeout).flatten()
    }

    pub fn filter_order(&self) -> FilterOrder<'m> {
        self.find(EnvoyProxy::filter_order).unwrap_or_default()
    }
}

/// The `EnvoyProxy` with `mergeGateways` of a Gateway's class, which then is the only one that applies.
#[derive(Clone, Copy)]
pub struct Merging<'m> {
    pub proxy: EnvoyProxy<'m>,
    pub doubt: Option<&'static str>,
}

impl<'m> Merging<'m> {
    /// For any of the filter's Gateways.
    pub fn from_attachment(index: &Index<'m>, attachment: &Attachment<'m>) -> Option<Self> {
        let gateways = attachment.known_gateways(index);
        if gateways.is_empty() {
            return Self::guess(index);
        }
        gateways
            .into_iter()
            .find_map(|gateway| Self::from_gateway(index, gateway))
    }

    pub fn from_gateway(index: &Index<'m>, gateway: Gateway<'m>) -> Option<Self> {
        match gateway.class_proxy(index) {
            Some(proxy) => proxy
                .filter(|it| it.merges_gateways())
                .map(|proxy| Self { proxy, doubt: None }),
            None => Self::guess(index),
        }
    }

    pub fn guess(index: &Index<'m>) -> Option<Self> {
        let doubt =
            Some("these files don't show whether the Gateway's class names that EnvoyProxy");
        index
            .all::<EnvoyProxy>()
            .find(|it| it.merges_gateways())
            .map(|proxy| Self { proxy, doubt })
    }
}

impl<'m> Gateway<'m> {
    /// The `EnvoyProxy` of its class, if that has one. The outer `None` says that the set doesn't show it.
    #[allow(clippy::option_option)]
    pub fn class_proxy(self, index: &Index<'m>) -> Option<Option<EnvoyProxy<'m>>> {
        match self.class(index)?.parameters() {
            Some(reference) => EnvoyProxy::from_reference(index, reference, "").map(Some),
            None => Some(None),
        }
    }
}
