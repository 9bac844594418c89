//! The methods whose requests the filter claims only if they have the key's header.

use idempotency::config::{Config, MissingKey};

/// Most requests with these methods have no key, and must keep their routes as they are.
const USUALLY_WITHOUT_KEY: [&str; 2] = ["DELETE", "PUT"];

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

        for method in USUALLY_WITHOUT_KEY {
            let rules = config
                .active_rules()
                .filter(|rule| rule.matcher.methods.iter().any(|listed| listed == method));
            for rule in rules {
                let is_optional = rule.missing_key == MissingKey::Pass && rule.key_from.is_empty();
                if !is_optional || *header.get_or_insert(rule.header.as_str()) != rule.header {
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
