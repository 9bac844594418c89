//! Queries over a whole configuration. The command uses them to write and check Envoy's files.

use std::time::Duration;

use super::checked::{Config, Execution, RedisConfig, Rule, StoreConfig};
use super::key_source::KeyPart;
use super::settings::Mode;

// These are public only for the command.
#[doc(hidden)]
impl Config {
    /// The rules that are not switched off.
    pub fn active_rules(&self) -> impl Iterator<Item = &Rule> {
        self.rules
            .iter()
            .map(|rule| &**rule)
            .filter(|rule| rule.mode != Mode::Off)
    }

    /// The rules that make records.
    pub fn enforced_rules(&self) -> impl Iterator<Item = &Rule> {
        self.active_rules()
            .filter(|rule| rule.mode == Mode::Enforce)
    }

    /// The active rules that need the execution listener.
    pub fn rules_through_listener(&self) -> impl Iterator<Item = &Rule> {
        self.active_rules()
            .filter(|rule| rule.execute_timeout().is_some() && !rule.is_direct)
    }

    /// Whether an active rule has `"grpc": "protect"`.
    #[must_use]
    pub fn protects_grpc(&self) -> bool {
        self.active_rules().any(|rule| rule.grpc_calls.is_some())
    }

    /// The longest `execute_timeout` of the active rules.
    #[must_use]
    pub fn longest_execute_timeout(&self) -> Option<Duration> {
        self.active_rules().filter_map(Rule::execute_timeout).max()
    }

    /// The settings of the store, if it is Redis.
    #[must_use]
    pub const fn redis(&self) -> Option<&RedisConfig> {
        match &self.store {
            StoreConfig::Redis(redis) => Some(redis),
            StoreConfig::SharedData(_) => None,
        }
    }

    /// The environment variables that the Wasm module reads.
    #[must_use]
    pub fn environment_variables(&self) -> Vec<&str> {
        let mut names: Vec<&str> = Vec::new();

        if let Some(protect) = &self.protect {
            names.extend(protect.keys.iter().map(|key| key.env.as_str()));
            names.push(&protect.hash_key_env);
        }

        if let Some(redis) = self.redis() {
            if let Some(gateway) = &redis.gateway {
                names.extend(gateway.token_env.as_deref());
            }
            if let Some(service) = &redis.service {
                names.extend(service.token_env.as_deref());
            }
        }

        names
    }
}

#[doc(hidden)]
impl Rule {
    /// How long a detached execution may take; `None` for an inline rule.
    #[must_use]
    pub const fn execute_timeout(&self) -> Option<Duration> {
        match self.execution {
            Execution::Inline => None,
            Execution::Detached { timeout } => Some(timeout),
        }
    }

    /// The longest body that Envoy holds for this rule. It is 0 for an unlimited body, which passes
    /// without being held.
    #[must_use]
    pub const fn held_bytes(&self) -> u64 {
        if self.takes_any_size() {
            0
        } else {
            self.max_request_body_bytes
        }
    }
}

#[doc(hidden)]
impl Rule {
    /// The headers that hold a whole key.
    pub fn key_headers(&self) -> impl Iterator<Item = &str> {
        let own = self.key_from.is_empty().then_some(self.header.as_str());
        let sources = self.key_from.iter();

        own.into_iter()
            .chain(sources.filter_map(|source| match source.0.as_slice() {
                [KeyPart::Header(name)] => Some(name.as_str()),
                _ => None,
            }))
    }

    /// The methods of which it covers at least the requests with a key.
    pub fn methods(&self) -> impl Iterator<Item = &String> + Clone {
        let has_header = self.key_headers().next().is_some();
        let keyed = self.matcher.keyed_methods.iter();

        (self.matcher.methods.iter()).chain(keyed.filter(move |_| has_header))
    }
}

#[cfg(test)]
mod tests {
    use crate::config::{DEFAULT_KEY_PREFIX, load};

    #[test]
    fn the_constant_is_the_default_of_key_prefix() {
        let json = br#"{"store": {"redis": {"cluster": "c"}}, "rules": [{"name": "a", "scope": "shared"}]}"#;
        assert_eq!(
            load(json).unwrap().redis().unwrap().key_prefix,
            DEFAULT_KEY_PREFIX
        );
    }
}
