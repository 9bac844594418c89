//! Judges what a change of the configuration does to the records of earlier requests.

use idempotency::config::{Config, Mode, RedisConfig, Rule, SealKey, SharedDataConfig, StoreConfig};

use super::coverage::Coverage;
use crate::envoy_parts::buffer_limit;
use crate::validate::surroundings::variables;

/// Why the running Envoy can't take `new` in place of `current`, if it can't. It started with `first`.
pub fn refusal(first: &Config, current: &Config, new: &Config) -> Option<String> {
    let why =
        loss(current, new).or_else(|| Some(format!("{} needs a new Envoy", fixed_setting(first, new)?)))?;
    Some(format!("{why}: undo the change, or restart the command to apply it"))
}

/// How retries of the requests that ran under `old` fare worse under `new`.
pub fn consequences(old: &Config, new: &Config) -> Vec<String> {
    let mut warnings = Vec::new();
    for Succession { rule, heirs, is_complete } in successions(old, new) {
        let name = &rule.name;
        if !is_complete || heirs.iter().any(|heir| heir.mode != Mode::Enforce) {
            warnings.push(format!(
                "rule {name}: it is no longer enforced for some or all of its requests, so their retries can run again"
            ));
        }
        let is_comparable = |heir: &Rule| {
            heir.fingerprint == rule.fingerprint || heir.older_recipes.contains(&rule.fingerprint)
        };
        if let Some(heir) = heirs.iter().find(|heir| heir.mode == Mode::Enforce && !is_comparable(heir)) {
            warnings.push(format!(
                "rule {name}: its requests get another fingerprint, so retries of earlier ones get 422: list the old one in \
                 fingerprint.previous of rule {}",
                heir.name
            ));
        }
    }
    if let (Some(old), Some(new)) = (&old.protect, &new.protect) {
        let is_kept = |key: &SealKey| new.keys.iter().any(|kept| kept.id == key.id && kept.env == key.env);
        warnings.extend(old.keys.iter().filter(|key| !is_kept(key)).map(|key| {
            format!("protect: the key {} is gone, so the responses that it sealed can't be replayed", key.id)
        }));
    }
    warnings
}

/// Where the requests of an enforced rule go after a change. A record doesn't depend on the name of its rule.
struct Succession<'a> {
    rule: &'a Rule,
    /// The new rules that may get some of them.
    heirs: Vec<&'a Rule>,
    /// Whether each of them is certain to match a new rule.
    is_complete: bool,
}

fn successions<'a>(old: &'a Config, new: &'a Config) -> Vec<Succession<'a>> {
    let (old, new) = (Coverage::of_each_rule(old), Coverage::of_each_rule(new));
    let enforced = old.iter().enumerate().filter(|(_, before)| before.rule.mode == Mode::Enforce);
    enforced
        .map(|(old_place, before)| {
            let heirs = new.iter().enumerate().filter(|(new_place, after)| {
                // The first match wins, so the requests that both match may belong to an earlier rule of either list.
                let mut earlier = old.iter().take(old_place).chain(new.iter().take(*new_place));
                before.overlaps(after) && !earlier.any(|one| one.contains(before) || one.contains(after))
            });
            Succession {
                rule: before.rule,
                heirs: heirs.map(|(_, after)| after.rule).collect(),
                is_complete: new.iter().any(|after| after.contains(before)),
            }
        })
        .collect()
}

/// How `new` would lose the records of `old`.
fn loss(old: &Config, new: &Config) -> Option<String> {
    let loses_records = match (&old.store, &new.store) {
        (StoreConfig::SharedData(old), StoreConfig::SharedData(new)) => table_change(old, new),
        (StoreConfig::Redis(old), StoreConfig::Redis(new)) => {
            (old.key_prefix != new.key_prefix).then_some("store.redis.key_prefix")
        }
        _ => Some("store"),
    };
    if let Some(setting) = loses_records {
        return Some(format!(
            "another {setting} would lose the records, and retries of earlier requests would run again"
        ));
    }
    match (&old.protect, &new.protect) {
        (Some(_), None) => return Some("without protect, the sealed records can't be read".to_owned()),
        (Some(old), Some(new)) if old.hash_key_env != new.hash_key_env => {
            return Some(
                "with another protect.hash_key_env, retries of earlier requests would get 422".to_owned(),
            );
        }
        _ => {}
    }
    successions(old, new).into_iter().find_map(|Succession { rule, heirs, .. }| {
        let mut enforced = heirs.into_iter().filter(|heir| heir.mode == Mode::Enforce);
        let (heir, setting) = enforced.find_map(|heir| Some((heir, key_change(rule, heir)?)))?;
        let from = if heir.name == rule.name { String::new() } else { format!(" from rule {}", heir.name) };
        Some(format!(
            "requests of rule {} would get another {setting}{from}, so retries of earlier ones would run again",
            rule.name
        ))
    })
}

/// What `new` needs that an Envoy which started with `first` doesn't have.
fn fixed_setting(first: &Config, new: &Config) -> Option<&'static str> {
    let timeout = |config: &Config| match &config.store {
        StoreConfig::Redis(RedisConfig { timeout, .. }) => Some(*timeout),
        StoreConfig::SharedData(_) => None,
    };
    if timeout(first) != timeout(new) {
        Some("another store.redis.timeout")
    } else if new.rules.iter().any(|rule| rule.max_request_body_bytes > buffer_limit(first)) {
        Some("so large a max_request_body_bytes")
    } else if variables(new).iter().any(|name| !variables(first).contains(name)) {
        Some("a new environment variable in protect")
    } else {
        None
    }
}

fn table_change(old: &SharedDataConfig, new: &SharedDataConfig) -> Option<&'static str> {
    let changes = [
        ("store.shared_data.namespace", old.namespace != new.namespace),
        ("store.shared_data.max_records", old.max_records != new.max_records),
        ("store.shared_data.max_bytes", old.max_bytes != new.max_bytes),
    ];
    changes.into_iter().find_map(|(setting, is_changed)| is_changed.then_some(setting))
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

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn config(rules: &[&Value], protect: Option<Value>) -> Config {
        let mut top =
            json!({ "store": { "shared_data": {} }, "defaults": { "scope": "shared" }, "rules": rules });
        if let Some(protect) = protect {
            top["protect"] = protect;
        }
        idempotency::config::load(top.to_string().as_bytes()).unwrap()
    }

    /// The refusal, or else the warnings.
    fn assert_judged(old: &Config, new: &Config, expected: &str) {
        let said = refusal(old, old, new).unwrap_or_else(|| consequences(old, new).join("\n"));
        assert!(said.contains(expected) && said.is_empty() == expected.is_empty(), "{expected:?}: {said:?}");
    }

    fn rule(name: &str, prefix: &str) -> Value {
        json!({ "name": name, "match": { "path": { "prefix": prefix } } })
    }

    fn with(rule: &Value, setting: &str, value: Value) -> Value {
        let mut rule = rule.clone();
        rule[setting] = value;
        rule
    }

    #[test]
    fn a_request_keeps_its_store_key_whichever_rule_takes_it() {
        let (pay, all) = (rule("pay", "/pay/"), rule("all", "/"));
        let apart = |rule: &Value| with(rule, "namespace", json!("apart"));
        let (card, payouts) = (apart(&rule("card", "/PAY/card")), apart(&rule("payouts", "/payouts")));
        let rest = apart(&all);
        let taken = "rule pay would get another namespace from rule";
        let open = "rule pay: it is no longer enforced";
        let cases: [(&[&Value], &[&Value], &str); 17] = [
            (&[&pay], &[&apart(&pay)], "rule pay would get another namespace, so"),
            (&[&pay], &[&with(&pay, "scope", json!([{ "header": "x-a" }]))], "another scope"),
            (&[&pay], &[&with(&pay, "header", json!("x-key"))], "another key"),
            (&[&pay], &[&card, &pay], taken),
            (&[&pay, &card], &[&card, &pay], taken),
            (&[&pay, &rest], &[&rest], taken),
            (&[&pay, &rest], &[&rule("pay", "/pay/card"), &rest], taken),
            (&[&pay], &[&rule("pay", "/pay/card")], open),
            (&[&pay], &[&with(&card, "mode", json!("off")), &pay], open),
            (&[&pay], &[&with(&pay, "mode", json!("shadow"))], open),
            (&[&pay], &[&payouts], open),
            (&[&pay], &[&with(&pay, "fingerprint", json!({ "headers": ["x-a"] }))], "get 422"),
            (&[&pay], &[&payouts, &pay, &rest], ""),
            (&[&pay], &[&all], ""),
            (&[&card, &pay, &rest], &[&card, &pay, &rest], ""),
            (&[&card, &payouts, &all], &[&payouts, &card, &all], ""),
            (&[&with(&pay, "mode", json!("shadow"))], &[&apart(&pay)], ""),
        ];
        for (old, new, expected) in cases {
            assert_judged(&config(old, None), &config(new, None), expected);
        }
    }

    #[test]
    fn a_rule_in_front_is_refused_unless_it_matches_other_requests() {
        let matcher = json!({ "hosts": ["*.a.test"], "path": { "regex": "/v[0-9]/pay" } });
        let pay = json!({ "name": "pay", "match": matcher });
        for (matcher, expected) in [
            (json!({ "hosts": ["x.a.test:81"] }), "from rule new"),
            (json!({ "hosts": ["*.test"] }), "from rule new"),
            (json!({ "path": { "exact": "/v1/pay/" } }), "from rule new"),
            (json!({ "hosts": ["a.test", "*.b.test"] }), ""),
            (json!({ "methods": ["PUT"] }), ""),
            (json!({ "path": { "regex": "/v[0-9]/refund" } }), ""),
        ] {
            let new = json!({ "name": "new", "namespace": "apart", "match": matcher });
            assert_judged(&config(&[&pay], None), &config(&[&new, &pay], None), expected);
        }
    }

    #[test]
    fn sealed_records_stay_readable() {
        let pay = rule("pay", "/");
        let sealed = |keys: &[(&str, &str)], hash: &str| {
            let keys: Vec<Value> = keys.iter().map(|(id, env)| json!({ "id": id, "env": env })).collect();
            config(&[&pay], Some(json!({ "keys": keys, "seal_with": "b", "hash_key_env": hash })))
        };
        let old = sealed(&[("a", "A"), ("b", "B")], "HASH");
        assert_judged(&old, &config(&[&pay], None), "without protect");
        assert_judged(&old, &sealed(&[("b", "B")], "A"), "another protect.hash_key_env");
        assert_judged(&old, &sealed(&[("b", "B")], "HASH"), "the key a is gone");
        assert_judged(&old, &sealed(&[("b", "A")], "HASH"), "the key b is gone");
        assert_judged(&old, &sealed(&[("b", "B"), ("a", "A")], "HASH"), "");
    }
}
