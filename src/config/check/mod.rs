//! Checks settings against each other, and builds the configuration from them.

mod conflicts;
mod execution;
mod grpc;
mod key_age;
mod labels;
mod rule;
mod store;

pub use self::execution::MIN_EXECUTION_BYTES;
pub use self::store::{
    QUEUED_TIMEOUTS, longest_store_timeout, sql_store_timeout, store_queue_time,
};

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::rc::Rc;

use self::conflicts::check_conflicts;
use self::execution::{check_alternatives, check_detached, check_unlimited_body};
use self::grpc::check_grpc;
use self::key_age::check_key_age;
use self::labels::check_labels;
use self::rule::build_rule;
use self::store::{build_store, check_store};
use crate::config::checked::{Config, EncryptionConfig, Rule};
use crate::config::key_source::KeyPart;
use crate::config::reader::field::Field;
use crate::config::reader::json::quoted;
use crate::config::reader::problem::Problems;
use crate::config::reader::table::Group;
use crate::config::reader::value::Value;
use crate::config::refusals::Refusals;
use crate::config::scope::Scope;
use crate::config::settings::{PluginSettings, ProtectSettings, RuleSettings};
use crate::config::warnings::{
    warn_about_keys, warn_about_limits, warn_about_redis, warn_about_rule, warn_about_waiting,
};

/// Envoy never frees the counters of a rule.
const MAX_COUNTED_RULES: usize = 64;

/// Applies the defaults, checks the settings against each other, and builds the configuration.
/// Returns `None` if a value that it needs is missing or invalid. `Some` does not mean valid: the
/// caller must look at `problems`.
pub(super) fn check(settings: &mut PluginSettings, problems: &mut Problems) -> Option<Config> {
    if let Some(defaults) = settings.defaults.get() {
        // This runs before the built-in defaults apply, because a rule may still override the other
        // setting of a conflicting pair.
        check_conflicts(defaults, problems);
    }

    let rules = take_rules_with_defaults(settings);
    let per_rule = settings.metrics.take().unwrap_or_default().per_rule;
    let limits = settings.limits.take().unwrap_or_default();

    check_names(&rules, problems);
    check_rule_count(&per_rule, rules.len(), problems);
    if let Some(store) = settings.store.get() {
        check_store(store, &rules, problems);
        warn_about_redis(store, &settings.on_store_error, problems);
    }
    warn_about_keys(&settings.protect, &rules, problems);
    let protect = check_and_build_protect(&settings.protect, problems);
    check_alternatives(&settings.execute_if, &settings.execute_else, problems);
    check_detached(
        &settings.execute_cluster,
        &settings.execute_if,
        &limits.detached_bytes,
        &rules,
        problems,
    );
    check_grpc(&rules, problems);
    warn_about_waiting(&rules, problems);
    warn_about_limits(&limits, &rules, problems);
    for rule in &rules {
        check_rule(rule, problems);
        check_labels(&rule.shared, settings.store.get(), problems);
    }

    let rules = share_regexes(rules.iter().map(build_rule).collect::<Option<_>>()?);
    let key_headers = key_headers(&rules);
    let statuses = settings.statuses.get()?.checked()?;

    Some(Config {
        store: build_store(settings.store.get()?)?,
        on_store_error: settings.on_store_error.value()?,
        execute_cluster: settings.execute_cluster.value(),
        execute_if: settings.execute_if.value().unwrap_or_default(),
        execute_else: settings.execute_else.value().unwrap_or_default(),
        body_from: settings.body_from.value()?,
        rules,
        key_headers,
        statuses: statuses.clone(),
        refusals: Refusals {
            statuses,
            cors: None,
            formats: settings.refusals.value()?,
        },
        problem_type_base: settings.problem_type_base.value()?,
        limits: limits.checked()?,
        protect,
        log_fields: settings.log_fields.value()?,
        route_metadata: settings.route_metadata.value()?,
        counts_by_rule: per_rule.value()?,
        warnings: Vec::new(),
    })
}

/// Fills absent settings with their built-in defaults. Takes out the rules, and returns them merged
/// with `defaults`.
///
/// A rule's own setting wins, then that of `defaults`, then the top level's `statuses` and
/// `refusals`, then the built-in one. `inherit` fills the gaps of one setting, and `merge` does so
/// for each setting of a group.
fn take_rules_with_defaults(settings: &mut PluginSettings) -> Vec<RuleSettings> {
    let mut defaults = settings.defaults.take().unwrap_or_default();
    defaults.statuses.inherit(&settings.statuses);
    defaults.refusals.inherit(&settings.refusals);
    settings.fill_defaults();
    defaults.fill_defaults();

    let mut rules = settings.rules.take().unwrap_or_default();
    for rule in &mut rules {
        rule.own.fill_defaults();
        rule.shared.merge(&defaults);
        // An optional object that is in the rule but not in `defaults` still lacks its built-in
        // defaults.
        rule.shared.fill_defaults();

        // A client that may retry for `record_ttl` is most likely to do so when it got no result.
        let record_ttl = rule.shared.record_ttl.value();
        rule.shared.failed_ttl.raise_built_in(record_ttl);
    }
    rules
}

/// Refuses `metrics.per_rule` for too many rules.
fn check_rule_count(per_rule: &Field<bool>, count: usize, problems: &mut Problems) {
    if let Some((true, at)) = per_rule.given()
        && count > MAX_COUNTED_RULES
    {
        problems.refuse(
            at,
            format!("got {count} rules, expected at most {MAX_COUNTED_RULES}"),
        );
    }
}

/// Gives each rule the regexes of all, so that a long path is read only once.
fn share_regexes(rules: Vec<Rule>) -> Vec<Rc<Rule>> {
    let regexes = rules.iter().flat_map(|rule| rule.matcher.regexes());
    let regexes = Rc::new(super::RegexSet::new(regexes));
    let share = |mut rule: Rule| {
        rule.regexes = Rc::clone(&regexes);
        Rc::new(rule)
    };
    rules.into_iter().map(share).collect()
}

/// The headers from which the rules read a key, each once.
fn key_headers(rules: &[Rc<Rule>]) -> Vec<String> {
    let mut headers = Vec::new();

    for rule in rules {
        if rule.key_from.is_empty() && !headers.contains(&rule.header) {
            headers.push(rule.header.clone());
        }
        for part in rule.key_from.iter().flat_map(|source| &source.0) {
            if let KeyPart::Header(name) = part
                && !headers.contains(name)
            {
                headers.push(name.clone());
            }
        }
    }

    headers
}

/// Builds the `protect` configuration, and refuses a `seal_with` that names none of its keys.
fn check_and_build_protect(
    protect: &Field<ProtectSettings>,
    problems: &mut Problems,
) -> Option<EncryptionConfig> {
    let protect = protect.get()?;
    let keys = protect.keys.value()?;

    if let Some((id, at)) = protect.seal_with.given()
        && !keys.iter().any(|key| key.id == *id)
    {
        problems.refuse(
            at,
            format!("got {}, expected the id of one of the keys", quoted(id)),
        );
    }

    Some(EncryptionConfig {
        keys,
        seal_with: protect.seal_with.value(),
        hash_key_env: protect.hash_key_env.value()?,
    })
}

/// Refuses a rule without a name, or with the name of an earlier one.
fn check_names(rules: &[RuleSettings], problems: &mut Problems) {
    for rule in rules {
        rule.own.refuse_missing(&rule.path, problems);
    }

    let mut first_named = BTreeMap::new();
    for rule in rules {
        let Some((name, at)) = rule.own.name.given() else {
            continue;
        };
        match first_named.entry(name) {
            Entry::Vacant(entry) => {
                entry.insert(&rule.path);
            }
            Entry::Occupied(entry) => {
                let name = quoted(name);
                let first = entry.get();
                problems.refuse(at, format!("got {name}, which {first} is named already"));
            }
        }
    }
}

/// Checks one rule's settings against each other, after `defaults` are merged in.
fn check_rule(RuleSettings { path, shared, .. }: &RuleSettings, problems: &mut Problems) {
    if shared.scope.is_absent() {
        let expected = Scope::expected(&());
        problems.refuse_missing(
            &format!("{path}.scope"),
            format!("missing here and in defaults, expected {expected}"),
        );
    }

    check_conflicts(shared, problems);
    check_key_age(shared, problems);
    check_unlimited_body(path, shared, problems);
    warn_about_rule(shared, problems);
}

#[cfg(test)]
mod tests {
    use crate::config::{load, settings};
    use proptest::prelude::*;

    const TEXTS: &[&str] = &[
        "",
        "shared",
        "reject",
        "detached",
        "60s",
        "1ms",
        "24h",
        "POST",
        "*.example.com",
        "/api/",
        "2xx",
        "x-account-id",
        "idempotency-key",
        "(",
        "/a|/b",
        "enforce",
        "shadow",
        "wait",
        "body_reader",
        "redis-link",
        "uuid",
        "https://a/",
        "é",
        "\u{0}",
    ];

    /// The path of every setting, and one that doesn't exist.
    fn names() -> Vec<&'static str> {
        let mut names = vec!["x", "lockTtl"];
        let mut open = settings();
        while let Some(setting) = open.pop() {
            names.push(setting.name);
            open.extend_from_slice(setting.kind.settings());
        }
        names
    }

    fn json_text() -> impl Strategy<Value = String> {
        let leaf = prop_oneof![
            Just("null".to_owned()),
            any::<bool>().prop_map(|value| value.to_string()),
            any::<i64>().prop_map(|value| value.to_string()),
            any::<f64>().prop_map(|value| format!("{value:?}")),
            (0_u16..1000).prop_map(|value| value.to_string()),
            prop::sample::select(TEXTS).prop_map(|text| serde_json::Value::from(text).to_string()),
            any::<String>().prop_map(|text| serde_json::Value::from(text).to_string()),
        ];
        leaf.prop_recursive(6, 64, 8, |inner| {
            let name = prop::sample::select(names());
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..6)
                    .prop_map(|items| format!("[{}]", items.join(","))),
                prop::collection::vec((name, inner), 0..8).prop_map(|members| {
                    let members: Vec<_> = members
                        .iter()
                        .map(|(name, value)| format!("\"{name}\":{value}"))
                        .collect();
                    format!("{{{}}}", members.join(","))
                }),
            ]
        })
    }

    proptest! {
        #[test]
        fn any_json_is_read_without_a_panic(name in prop::sample::select(names()), value in json_text()) {
            let (member, rule) = (format!(r#""{name}":{value}"#), r#""name":"r","scope":"shared""#);
            for json in [
                value,
                format!(r#"{{"store":{{"redis":{{"cluster":"c",{member}}}}},"rules":[{{{rule}}}]}}"#),
                format!(r#"{{"store":{{"shared_data":{{}}}},"rules":[{{{rule},{member}}}],"defaults":{{{member}}}}}"#),
            ] {
                if let Err(errors) = load(json.as_bytes()) {
                    prop_assert!(!errors.0.is_empty() && !errors.to_string().contains("unknown reason"));
                }
            }
        }
    }

    fn refusal(rules: &str, defaults: &str) -> String {
        let json = format!(
            r#"{{"store": {{"shared_data": {{}}}}, "rules": {rules}, "defaults": {defaults}}}"#
        );
        load(json.as_bytes()).map(|_| ()).unwrap_err().to_string()
    }

    #[test]
    #[rustfmt::skip]
    fn a_mistake_in_defaults_is_reported_once_however_many_rules_there_are() {
        let rules = r#"[{"name": "a", "scope": "shared"}, {"name": "b", "scope": "shared"}]"#;
        for (defaults, path, errors) in [
            (r#"{"lock_ttl": "13h"}"#, "defaults.lock_ttl: got \"13h\"", 2),
            (r#"{"record_ttl": "1s", "failed_ttl": "3m"}"#, "defaults.record_ttl: got \"1s\"", 1),
            (r#"{"mode": "on"}"#, "defaults.mode: got \"on\"", 1),
            (r#"{"scope": [{"header": "idempotency-key"}]}"#, "defaults.scope: got", 1),
        ] {
            let rules = if defaults.contains("scope") {
                r#"[{"name": "a"}, {"name": "b"}]"#
            } else {
                rules
            };
            let message = refusal(rules, defaults);
            assert!(message.starts_with(path), "{message}");
            assert_eq!(message.lines().count(), errors, "{message}");
        }
    }

    #[test]
    fn a_rule_may_correct_what_would_be_wrong_in_defaults_alone() {
        let json = r#"{"store": {"shared_data": {}}, "defaults": {"lock_ttl": "13h", "failed_ttl": "48h"},
                       "rules": [{"name": "a", "scope": "shared", "record_ttl": "48h"}]}"#;
        assert!(load(json.as_bytes()).is_ok());
    }

    #[test]
    fn a_refused_value_raises_no_second_error_by_comparison() {
        let message = refusal(
            r#"[{"name": "a", "scope": "shared", "lock_ttl": 1, "record_ttl": "1s"}]"#,
            "{}",
        );
        assert_eq!(message.lines().count(), 1, "{message}");
    }
}
