//! Decides whether the running Envoy takes a changed configuration, and with which warnings.

use std::time::{Duration, Instant};

use envoy_templates::buffer_limit;
use envoy_templates::starter::TWIN_SUFFIX;
use idempotency::config::Config;
use idempotency_check::change::{self, Change, ChangeKind, Deployment, Version};
use idempotency_settings::metadata_key;

/// The replaced configurations whose records may still exist, also those of a rule that has been
/// off or absent since.
#[derive(Default)]
pub struct History(Vec<Replaced>);

/// What a change does to retries of earlier requests.
pub struct Effect {
    pub text: String,
    /// The text without its advice, which may name the `successor`.
    pub fact: String,
    /// The rule that takes the requests of the earlier one.
    pub successor: Option<String>,
    /// Whether `run` starts with this change only once the user has accepted it.
    pub needs_acceptance: bool,
    /// See [`repeats_for_twin`].
    pub is_repetition: bool,
}

struct Replaced {
    config: Config,
    at: Instant,
    /// How long after `at` its last record expires.
    life: Duration,
}

impl History {
    /// Remembers a replaced configuration, and forgets those whose records have expired.
    /// `hang_timeout` is how long its requests may still run.
    #[allow(clippy::disallowed_methods, reason = "records expire in real time")]
    pub fn add(&mut self, config: Config, hang_timeout: Duration) {
        self.0.retain(Replaced::has_records);
        let life = change::longest_life(&config).saturating_add(hang_timeout);
        self.0.push(Replaced {
            config,
            at: Instant::now(),
            life,
        });
    }

    /// Lists how `new` affects the records of `current` and of earlier configurations. An effect
    /// that `current` already had on the earlier records is left out.
    fn changes(&self, current: &Config, new: &Config) -> Vec<Change> {
        let mut all = changes(current, new);
        let with_records = self
            .0
            .iter()
            .rev()
            .filter(|replaced| replaced.has_records());
        for replaced in with_records {
            let known = changes(&replaced.config, current);
            for change in changes(&replaced.config, new) {
                let is_known = known
                    .iter()
                    .chain(&all)
                    .any(|seen| seen.message == change.message);
                if !is_known {
                    all.push(change);
                }
            }
        }
        all
    }
}

impl Replaced {
    fn has_records(&self) -> bool {
        self.at.elapsed() < self.life
    }
}

/// Returns why the running Envoy can't take `new` in place of `current`, or `None` if it can.
/// `first` is the configuration with which it started.
pub fn refusal(
    first: &Config,
    history: &History,
    current: &Config,
    new: &Config,
) -> Option<String> {
    let loss = history
        .changes(current, new)
        .into_iter()
        .find(|change| is_refused(change.kind));
    if let Some(Change {
        message, advice, ..
    }) = loss
    {
        return Some(format!(
            "{message}: undo the change, since a restart doesn't make it safe. The safe way: {advice}. If its last step is \
             refused too, restart the command for that"
        ));
    }

    let setting = fixed_setting(first, new)?;
    Some(format!(
        "{setting} needs a new Envoy: {}",
        advice_to_restart(current)
    ))
}

/// The advice for a change that is harmless in itself, but needs a new Envoy.
pub fn advice_to_restart(current: &Config) -> String {
    let advice = "undo the change, or restart the command to apply it";

    match change::advice_to_take_downtime(current) {
        Some(downtime) if current.redis().is_none() => {
            format!("{advice}. A restart empties the embedded store, so {downtime}")
        }
        Some(_) | None => advice.to_owned(),
    }
}

/// Why a change of the store under `run` is refused, and the safe way.
pub fn store_refusal(current: &Config) -> String {
    let why = "a change of the store under `run` needs a new Envoy, and retries run again if that store lacks their records";

    match change::advice_to_take_downtime(current) {
        Some(downtime) => format!(
            "{why}: undo it. Restart the command with it only if both stores have the same records. Otherwise {downtime}"
        ),
        None => format!("{why}: undo it, or restart the command to apply it"),
    }
}

/// Says for each change from `old` to `new` what it does to retries of earlier requests.
pub fn effects(old: &Config, new: &Config) -> Vec<Effect> {
    let changes = changes(old, new);
    let effect = |change: &Change| Effect {
        needs_acceptance: change.kind == ChangeKind::Scope && change.is_certain,
        is_repetition: changes.iter().any(|main| repeats_for_twin(change, main)),
        text: describe(change),
        fact: change.message.clone(),
        successor: change.rule_names.get(1).cloned(),
    };
    changes.iter().map(effect).collect()
}

/// Whether `change` is to the generated twin for PUT and DELETE what `main` is to the rule for POST.
/// A user who changes one setting needs only one of the two messages.
pub fn repeats_for_twin(change: &Change, main: &Change) -> bool {
    let names = change.rule_names.iter();
    let main_names = names.map(|name| name.strip_suffix(TWIN_SUFFIX).unwrap_or(name));

    change.rule_names != main.rule_names
        && main_names.eq(main.rule_names.iter().map(String::as_str))
        && (change.kind, change.setting, change.is_certain)
            == (main.kind, main.setting, main.is_certain)
}

/// Returns a warning for each way in which `new` treats retries of earlier requests worse.
pub fn consequences(history: &History, old: &Config, new: &Config) -> Vec<String> {
    let changes = history.changes(old, new);
    let mut warnings: Vec<String> = changes.iter().map(describe).collect();
    warnings.dedup();
    warnings
}

fn describe(change: &Change) -> String {
    if change.kind == ChangeKind::Fingerprint {
        format!("{}: {}", change.message, change.advice)
    } else {
        change.message.clone()
    }
}

pub fn changes(old: &Config, new: &Config) -> Vec<Change> {
    let deployment = &Deployment::without_overrides();
    change::compare(
        Version {
            config: old,
            deployment,
        },
        Version {
            config: new,
            deployment,
        },
    )
}

/// Whether a change of this kind can hide existing records, so that a reload must refuse it.
const fn is_refused(kind: ChangeKind) -> bool {
    match kind {
        ChangeKind::Store
        | ChangeKind::Scope
        | ChangeKind::Namespace
        | ChangeKind::Key
        | ChangeKind::HashKey
        | ChangeKind::Unknown => true,
        ChangeKind::Format
        | ChangeKind::Fingerprint
        | ChangeKind::SealKey
        | ChangeKind::Coverage
        | ChangeKind::Limit
        | ChangeKind::Policy
        | ChangeKind::Route => false,
    }
}

/// The store's timeout, if Envoy's link to Redis is built from it. That of a database follows the
/// rules, and may change with them.
fn link_timeout(config: &Config) -> Option<Duration> {
    let redis = config.redis()?;
    redis.service.is_none().then_some(redis.timeout)
}

/// Names a setting of `new` that needs a restart of an Envoy which started with `first`, if any.
fn fixed_setting(first: &Config, new: &Config) -> Option<&'static str> {
    if link_timeout(first) != link_timeout(new) {
        return Some("another store.redis.timeout");
    }

    if new
        .rules
        .iter()
        .any(|rule| rule.held_bytes() > buffer_limit(first))
    {
        return Some("so large a max_request_body_bytes");
    }

    let passed_variables = first.environment_variables();
    if new
        .environment_variables()
        .iter()
        .any(|name| !passed_variables.contains(name))
    {
        return Some("a new environment variable in protect");
    }

    if let Ok(first_key) = metadata_key(first)
        && let Ok(new_key) = metadata_key(new)
        && new_key != first_key
    {
        return Some("another metadata_key");
    }

    if new.protects_grpc() && !first.protects_grpc() {
        return Some("the first rule with `grpc: protect`");
    }
    None
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn config(rules: &[&Value], protect: Option<Value>) -> Config {
        let mut top = json!({ "store": { "shared_data": {} }, "defaults": { "scope": "shared" }, "rules": rules });
        if let Some(protect) = protect {
            top["protect"] = protect;
        }
        idempotency::config::load(top.to_string().as_bytes()).unwrap()
    }

    /// The refusal, or else the warnings.
    fn assert_judged(old: &Config, new: &Config, expected: &str) {
        assert_judged_after(&History::default(), old, new, expected);
    }

    fn assert_judged_after(history: &History, old: &Config, new: &Config, expected: &str) {
        let said = refusal(old, history, old, new)
            .unwrap_or_else(|| consequences(history, old, new).join("\n"));
        assert!(
            said.contains(expected) && said.is_empty() == expected.is_empty(),
            "{expected:?}: {said:?}"
        );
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
        let pay = rule("pay", "/pay/");
        let all = rule("all", "/");
        let apart = |rule: &Value| with(rule, "namespace", json!("apart"));
        let card = apart(&rule("card", "/PAY/card"));
        let payouts = apart(&rule("payouts", "/payouts"));
        let rest = apart(&all);
        let taken = "rule pay would get another namespace from rule";
        let open = "rule pay: it is no longer enforced";
        let exempt = with(&card, "mode", json!("off"));

        // Each row has the old rules, the new rules, and what is said of the change.
        #[rustfmt::skip]
        let cases: [(&[&Value], &[&Value], &str); 18] = [
            (&[&exempt, &pay], &[&card, &pay], taken),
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
    fn only_the_same_change_of_a_twin_is_a_repetition() {
        let rule =
            |name: &str, method: &str| json!({ "name": name, "match": { "methods": [method] } });
        let apart = |rule: &Value| with(rule, "namespace", json!("apart"));
        let main = rule("pay", "POST");
        let twin = rule("pay.put-delete", "PUT");
        let old = config(&[&main, &twin], None);
        let repetitions = |rules: &[&Value]| -> Vec<bool> {
            let effects = effects(&old, &config(rules, None));
            effects.iter().map(|effect| effect.is_repetition).collect()
        };

        assert_eq!(repetitions(&[&apart(&main), &apart(&twin)]), [false, true]);
        assert_eq!(repetitions(&[&main, &apart(&twin)]), [false]);
    }

    #[test]
    fn a_refusal_names_the_safe_way() {
        let pay = rule("pay", "/pay/");
        let from = |sources: Value| with(&pay, "key", json!({ "from": sources }));
        let id = json!({ "body": "/id" });
        let old = config(&[&from(json!([id]))], None);

        let both = from(json!([{ "all": [id, { "body": "/type" }] }, id]));
        let why = refusal(&old, &History::default(), &old, &config(&[&both], None)).unwrap();
        assert!(why.contains("The safe way: keep the old source"), "{why}");
        assert!(!why.contains("to apply it"), "{why}");

        let grpc = config(&[&with(&pay, "grpc", json!("protect"))], None);
        let downtime = "empties the embedded store, so take planned downtime";
        assert_judged(&config(&[&pay], None), &grpc, downtime);
        assert!(store_refusal(&old).contains("Otherwise take planned downtime"));
    }

    #[test]
    fn records_count_until_they_expire_whatever_became_of_their_rule() {
        let pay = rule("pay", "/pay/");
        let other = rule("other", "/other/");
        let apart = with(&pay, "namespace", json!("apart"));
        let mut history = History::default();
        history.add(config(&[&pay, &other], None), Duration::ZERO);

        let off = |rule: &Value| with(rule, "mode", json!("off"));
        for pause in [
            off(&apart),
            with(&pay, "mode", json!("shadow")),
            off(&rule("x", "/x/")),
        ] {
            let current = config(&[&pause, &other], None);
            for (next, expected) in [
                (&apart, "another namespace"),
                (
                    &with(&pay, "fingerprint", json!({ "headers": ["x-a"] })),
                    "get 422",
                ),
                (&pay, ""),
                (&pause, ""),
            ] {
                assert_judged_after(&history, &current, &config(&[next, &other], None), expected);
            }
        }

        // The old records have expired.
        history.0[0].life = Duration::ZERO;
        assert_judged_after(
            &history,
            &config(&[&other], None),
            &config(&[&apart, &other], None),
            "",
        );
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
            assert_judged(
                &config(&[&pay], None),
                &config(&[&new, &pay], None),
                expected,
            );
        }
    }

    #[test]
    fn sealed_records_stay_readable() {
        let pay = rule("pay", "/");
        let sealed = |keys: &[(&str, &str)], hash: &str| {
            let keys: Vec<Value> = keys
                .iter()
                .map(|(id, env)| json!({ "id": id, "env": env }))
                .collect();
            config(
                &[&pay],
                Some(json!({ "keys": keys, "seal_with": "b", "hash_key_env": hash })),
            )
        };

        let old = sealed(&[("a", "A"), ("b", "B")], "HASH");
        assert_judged(&old, &config(&[&pay], None), "without protect");
        assert_judged(
            &old,
            &sealed(&[("b", "B")], "A"),
            "another protect.hash_key_env",
        );
        assert_judged(&old, &sealed(&[("b", "B")], "HASH"), "key a is gone");
        assert_judged(&old, &sealed(&[("b", "A")], "HASH"), "key b is gone");
        assert_judged(&old, &sealed(&[("b", "B"), ("a", "A")], "HASH"), "");
    }

    #[test]
    fn only_an_envoy_that_started_with_a_grpc_rule_takes_another() {
        let pay = rule("pay", "/pay/");
        let plain = config(&[&pay], None);
        let grpc = config(&[&with(&pay, "grpc", json!("protect"))], None);
        assert_judged(
            &plain,
            &grpc,
            "the first rule with `grpc: protect` needs a new Envoy",
        );
        assert_eq!(refusal(&grpc, &History::default(), &plain, &grpc), None);
    }
}
