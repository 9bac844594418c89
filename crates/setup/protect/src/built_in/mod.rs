//! What is particular to the built-in bootstrap, which `run` starts for flags or the section `run`.

mod rules;

use envoy_templates::buffer_limit;
use envoy_templates::run::Run;
use idempotency::config::Config;
use idempotency_settings::metadata_key;

pub use self::rules::{Options, Rules};
use crate::obstacle::Obstacle;

/// What a configuration with the built-in bootstrap was planned from.
pub struct Planned {
    pub rules: Rules,
    /// The settings with which its Envoy has started, and from which its listeners were made.
    first: Config,
}

impl Planned {
    pub(crate) fn new(rules: Rules, envoy: &Run) -> Self {
        Self {
            rules,
            first: envoy.config.clone(),
        }
    }

    /// Why an Envoy that has the `running` rules can't take these.
    pub(crate) fn obstacle(&self, running: &Rules) -> Option<Obstacle> {
        let Self { rules, first } = self;
        let new = &rules.settings.config;
        let variables = first.environment_variables();
        let is_passed = |name| variables.contains(&name);
        let metadata_keys = metadata_key(first).ok().zip(metadata_key(new).ok());

        let setting = if link_timeout(first) != link_timeout(new) {
            "another store.redis.timeout"
        } else if new
            .rules
            .iter()
            .any(|rule| rule.held_bytes() > buffer_limit(first))
        {
            "so large a max_request_body_bytes"
        } else if !new.environment_variables().into_iter().all(is_passed) {
            "a new environment variable in protect"
        } else if metadata_keys.is_some_and(|(first, new)| first != new) {
            "another metadata_key"
        } else if new.protects_grpc() && !first.protects_grpc() {
            "the first rule with `grpc: protect`"
        } else if rules.forwarded_key != running.forwarded_key {
            "with forward_key_as, a change of the headers for the key"
        } else if rules.section != running.section {
            "a change under `run`"
        } else {
            return None;
        };
        Some(Obstacle::Setting(setting))
    }
}

/// The store's timeout, if Envoy's link to Redis is built from it. That of a database follows the
/// rules, and may change with them.
fn link_timeout(config: &Config) -> Option<std::time::Duration> {
    let redis = config.redis()?;
    redis.service.is_none().then_some(redis.timeout)
}
