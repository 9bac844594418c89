//! The headers of a scope, which the filter must see only from a trusted proxy.
//!
//! Only the filter knows which requests a rule covers. So the header of any other peer passes the
//! filter under another name, and the filter refuses a covered request for its missing scope. The
//! routes put the header back into all other requests.

use std::collections::BTreeSet;

use idempotency::config::Config;

use super::Trust;
use crate::blocks::Scalar;
use crate::scope::{caller_headers, has_authorization, has_subject};

#[derive(Clone)]
pub struct HiddenHeader {
    pub(super) name: Scalar,
    /// The format that gives its value. `None` if a format can't spell its name.
    pub(super) value: Option<Scalar>,
    /// The listener removes headers with this prefix from the requests of every peer.
    pub(super) alias: String,
}

impl HiddenHeader {
    /// Lists the headers to hide. There are none unless the user has named proxies.
    pub fn all(config: &Config, trust: &Trust) -> Vec<Self> {
        if !trust.has_proxies() {
            return Vec::new();
        }

        let names: BTreeSet<String> = config
            .enforced_rules()
            .filter(|rule| !has_subject(rule) && !has_authorization(rule))
            .flat_map(caller_headers)
            .filter(|name| is_hideable(name))
            .collect();

        let mut hidden = Vec::new();
        for (index, name) in names.iter().enumerate() {
            let has_format = !name.contains(['%', '?', ')']);
            hidden.push(Self {
                name: Scalar::json(name),
                value: has_format.then(|| Scalar::json(&format!("%REQ({name})%"))),
                alias: format!("x-idempotency-forwarded-scope-{index}"),
            });
        }
        hidden
    }
}

/// Whether the value comes from the peer, and Envoy can route a request without it.
fn is_hideable(name: &str) -> bool {
    let is_for_routing = name == "host" || name.starts_with(':');
    let is_from_envoy =
        name.starts_with("x-envoy-") || ["x-forwarded-for", "x-forwarded-proto"].contains(&name);

    !is_for_routing && !is_from_envoy
}
