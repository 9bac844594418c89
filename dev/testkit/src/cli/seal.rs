//! A configuration that seals responses, and its keys.

use serde_json::json;

use super::Config;

pub fn key(name: &str) -> Option<String> {
    Some(format!("0{}", &name[name.len() - 1..]).repeat(32))
}

/// One rule, and the variables `KEY_a` and `KEY_b`.
pub fn protected() -> Config {
    Config::whole(json!({
        "store": {"redis": {"cluster": "redis-link"}},
        "protect": {"keys": [{"id": "2026-12", "env": "KEY_a"}], "seal_with": "2026-12", "hash_key_env": "KEY_b"},
        "rules": [{"name": "payments", "match": {"methods": ["POST"]}, "scope": "shared"}],
    }))
}
