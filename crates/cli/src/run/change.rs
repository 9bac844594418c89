//! Judges what a change of the configuration does to the records of earlier requests.

use idempotency::config::{Config, Mode, RedisConfig, Rule, SharedDataConfig, StoreConfig};

use crate::envoy_parts::buffer_limit;
use crate::validate::surroundings::variables;

/// Why the running Envoy can't take `new`, if it can't. `first` is the configuration with which it started.
pub fn refusal(first: &Config, new: &Config) -> Option<String> {
    let loses_records = match (&first.store, &new.store) {
        (StoreConfig::SharedData(old), StoreConfig::SharedData(new)) => table_change(old, new),
        (StoreConfig::Redis(old), StoreConfig::Redis(new)) => {
            (old.key_prefix != new.key_prefix).then_some("store.redis.key_prefix")
        }
        _ => Some("store"),
    };
    if let Some(setting) = loses_records {
        return Some(format!(
            "another {setting} would lose the records, and retries of earlier requests would run again: undo the change, or \
             restart the command"
        ));
    }
    let timeout = |config: &Config| match &config.store {
        StoreConfig::Redis(RedisConfig { timeout, .. }) => Some(*timeout),
        StoreConfig::SharedData(_) => None,
    };
    let needs_restart = if timeout(first) != timeout(new) {
        "another store.redis.timeout"
    } else if new.rules.iter().any(|rule| rule.max_request_body_bytes > buffer_limit(first)) {
        "so large a max_request_body_bytes"
    } else if variables(new).iter().any(|name| !variables(first).contains(name)) {
        "a new environment variable in protect"
    } else {
        return None;
    };
    Some(format!("{needs_restart} needs a new Envoy: undo the change, or restart the command"))
}

/// How retries of the requests that ran under `old` fare worse under `new`.
pub fn consequences(old: &Config, new: &Config) -> Vec<String> {
    let enforced = old.rules.iter().filter(|rule| rule.mode == Mode::Enforce);
    enforced
        .filter_map(|rule| Some(format!("rule {}: {}", rule.name, consequence(rule, old, new)?)))
        .collect()
}

fn table_change(old: &SharedDataConfig, new: &SharedDataConfig) -> Option<&'static str> {
    let changes = [
        ("store.shared_data.namespace", old.namespace != new.namespace),
        ("store.shared_data.max_records", old.max_records != new.max_records),
        ("store.shared_data.max_bytes", old.max_bytes != new.max_bytes),
    ];
    changes.into_iter().find_map(|(setting, is_changed)| is_changed.then_some(setting))
}

fn consequence(old: &Rule, before: &Config, after: &Config) -> Option<String> {
    // A record doesn't depend on the name of its rule, so a renamed rule keeps its records.
    let is_renamed =
        |new: &Rule| before.rules.iter().all(|rule| rule.name != new.name) && key_change(old, new).is_none();
    let named = after.rules.iter().find(|new| new.name == old.name);
    let successor = named.or_else(|| after.rules.iter().find(|new| is_renamed(new)));
    let Some(new) = successor.filter(|new| new.mode == Mode::Enforce) else {
        return Some("it is no longer enforced, so retries of its requests can run again".to_owned());
    };
    if let Some(setting) = key_change(old, new) {
        return Some(format!("its {setting} has changed, so retries of earlier requests run again"));
    }
    let is_comparable = new.fingerprint == old.fingerprint || new.older_recipes.contains(&old.fingerprint);
    (!is_comparable).then(|| {
        "its fingerprint has changed, so retries of earlier requests get 422: list the old one in fingerprint.previous".to_owned()
    })
}

/// The setting by which the same request has another store key.
fn key_change(old: &Rule, new: &Rule) -> Option<&'static str> {
    let changes = [
        ("scope", old.scope != new.scope),
        ("namespace", old.namespace != new.namespace),
        ("key", old.header != new.header || old.key_from != new.key_from),
    ];
    changes.into_iter().find_map(|(setting, is_changed)| is_changed.then_some(setting))
}
