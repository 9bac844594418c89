//! The methods whose requests the filter claims only if they have the key's header.

use idempotency::config::{Config, MissingKey};
use idempotency::http::protocol::KEYED_METHODS;

/// Methods that every rule for them lets pass without `header`.
pub struct KeyedMethods<'a> {
    pub header: &'a str,
    pub methods: Vec<&'static str>,
}

impl<'a> KeyedMethods<'a> {
    /// Returns `None` if no rule has such a method, or if one may claim a request without the header.
    pub fn from_config(config: &'a Config) -> Option<Self> {
        let mut header = None;
        let mut methods = Vec::new();

        for method in KEYED_METHODS {
            let rules = config.active_rules();
            for rule in rules.filter(|rule| rule.methods().any(|covered| covered == method)) {
                let is_optional = rule.missing_key == MissingKey::Pass && rule.key_from.is_empty();
                let needs_header = is_optional || !rule.matcher.keyed_methods.is_empty();
                let mut headers = rule.key_headers();
                if !needs_header || headers.any(|name| *header.get_or_insert(name) != name) {
                    return None;
                }
                methods.push(method);
            }
        }

        methods.dedup();
        Some(Self {
            header: header?,
            methods,
        })
    }
}
