//! Finds the `EnvoyProxy` resources that apply to a filter's Gateways.

use std::time::Duration;

use super::attachment::Attachment;
use super::envoy_proxy::{EnvoyProxy, FilterOrder};
use super::gateways::Gateway;
use crate::kubernetes::Index;

/// The settings of the proxies of one Gateway.
pub struct ProxySettings<'m> {
    /// In the order of their precedence.
    pub proxies: Vec<EnvoyProxy<'m>>,
    /// Why others may apply.
    pub uncertainty: Option<&'static str>,
}

impl<'m> ProxySettings<'m> {
    /// The settings of each of the filter's Gateways.
    pub fn from_attachment(index: &Index<'m>, attachment: &Attachment<'m>) -> Vec<Self> {
        if attachment.gateways.is_empty() {
            return vec![Self::guess(index)];
        }

        attachment
            .gateways
            .iter()
            .map(|id| {
                let known = index
                    .find(*id)
                    .and_then(|gateway| Self::from_gateway(index, gateway.into()));
                known.unwrap_or_else(|| Self::guess(index))
            })
            .collect()
    }

    /// Finds the `EnvoyProxy` resources of a Gateway; `None` if the files don't show them. One with
    /// `mergeGateways` on the class applies alone. Otherwise the Gateway's own comes first, and
    /// that of the class applies if there is none or it is inherited.
    fn from_gateway(index: &Index<'m>, gateway: Gateway<'m>) -> Option<Self> {
        if let Some(Merging {
            proxy,
            uncertainty: None,
        }) = Merging::from_gateway(index, gateway)
        {
            return Some(Self {
                proxies: vec![proxy],
                uncertainty: None,
            });
        }

        let class_proxy = gateway.class_proxy(index);
        let mut proxies = Vec::new();
        if let Some(reference) = gateway.parameters() {
            let gateway_proxy = EnvoyProxy::from_reference(index, reference, gateway.namespace())?;
            proxies.push(gateway_proxy);
            if gateway_proxy.inherits_from_class() {
                proxies.extend(class_proxy.flatten());
            }
        } else {
            proxies.extend(class_proxy?);
        }

        Some(Self {
            proxies,
            uncertainty: None,
        })
    }

    /// Assumes that the only `EnvoyProxy` in the files applies, and none if there are several. This
    /// is the fallback when the references can't be followed.
    fn guess(index: &Index<'m>) -> Self {
        let mut proxies: Vec<_> = index.all::<EnvoyProxy>().collect();
        if proxies.len() > 1 {
            proxies.clear();
        }

        let reason =
            "these files don't show which EnvoyProxy the filter's Gateway or its class names";
        Self {
            proxies,
            uncertainty: Some(reason),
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

/// The `EnvoyProxy` with `mergeGateways` of a Gateway's class, which then is the only one that
/// applies.
#[derive(Clone, Copy)]
pub struct Merging<'m> {
    pub proxy: EnvoyProxy<'m>,
    pub uncertainty: Option<&'static str>,
}

impl<'m> Merging<'m> {
    /// Finds the first `EnvoyProxy` that merges one of the filter's Gateways.
    pub fn from_attachment(index: &Index<'m>, attachment: &Attachment<'m>) -> Option<Self> {
        let gateways = attachment.known_gateways(index);
        if gateways.is_empty() {
            return Self::guess(index);
        }

        gateways
            .into_iter()
            .find_map(|gateway| Self::from_gateway(index, gateway))
    }

    /// Returns the `EnvoyProxy` of the Gateway's class if it has `mergeGateways`. Guesses if the
    /// files don't show the class or its `EnvoyProxy`.
    pub fn from_gateway(index: &Index<'m>, gateway: Gateway<'m>) -> Option<Self> {
        match gateway.class_proxy(index) {
            Some(Some(proxy)) if proxy.merges_gateways() => Some(Self {
                proxy,
                uncertainty: None,
            }),
            Some(_) => None,
            None => Self::guess(index),
        }
    }

    /// Takes any `EnvoyProxy` with `mergeGateways` in the files, and marks it as uncertain.
    pub fn guess(index: &Index<'m>) -> Option<Self> {
        let proxy = index
            .all::<EnvoyProxy>()
            .find(|proxy| proxy.merges_gateways())?;

        let reason = "these files don't show whether the Gateway's class names that EnvoyProxy";
        Some(Self {
            proxy,
            uncertainty: Some(reason),
        })
    }
}

impl<'m> Gateway<'m> {
    /// Looks up the `EnvoyProxy` of the Gateway's class. Returns `Some(None)` if the class names
    /// none, and `None` if the files lack the class or the resource that it names.
    #[allow(clippy::option_option)]
    pub fn class_proxy(self, index: &Index<'m>) -> Option<Option<EnvoyProxy<'m>>> {
        match self.class(index)?.parameters() {
            Some(reference) => EnvoyProxy::from_reference(index, reference, "").map(Some),
            None => Some(None),
        }
    }
}
