//! Which edits of the rules change something for a retry, as the watcher sees them.

use serde_json::{Value, json};

use super::{BuiltIn, VARIABLES, offer, with};
use crate::{Accepted, Decision, History, Noted, Way, effects};

const STORE: &str = "embedded";

fn config(rules: &[&Value], protect: Option<Value>) -> Value {
    let top = json!({ "defaults": { "scope": "shared" }, "rules": rules });
    protect
        .into_iter()
        .fold(top, |top, protect| with(&top, "protect", protect))
}

/// The findings, and why a restart is needed. Envoy has started with the first of the `served`
/// settings, and has the last.
fn judge(served: &[&Value], new: &Value) -> String {
    let envoy = BuiltIn::start(served[0], STORE);
    let (running, earlier) = served.split_last().unwrap();
    let noted = |settings: &&Value| Noted::served(&envoy.plan(settings, STORE).settings.json);
    let history = History {
        noted: earlier.iter().filter_map(noted).collect(),
        ..History::default()
    };

    let [running, new] = [running, new].map(|settings| envoy.plan(settings, STORE));
    let verdict = offer(Way::Watcher, &running, &new, &history, &Accepted::default());
    let mut said = Vec::from_iter(verdict.findings().iter().map(|finding| finding.describe()));
    if let Decision::Restart(obstacle) = verdict.decision {
        said.push(obstacle.to_string());
    }
    said.join("\n")
}

fn assert_judged(old: &Value, new: &Value, expected: &str) {
    assert_judged_after(&[old], new, expected);
}

fn assert_judged_after(served: &[&Value], new: &Value, expected: &str) {
    let said = judge(served, new);
    assert!(
        said.contains(expected) && said.is_empty() == expected.is_empty(),
        "{expected:?}: {said:?}"
    );
}

fn rule(name: &str, prefix: &str) -> Value {
    json!({ "name": name, "match": { "path": { "prefix": prefix } } })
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
    let rule = |name: &str, method: &str| json!({ "name": name, "match": { "methods": [method] } });
    let apart = |rule: &Value| with(rule, "namespace", json!("apart"));
    let main = rule("pay", "POST");
    let twin = rule("pay.put-delete", "PUT");
    let old = config(&[&main, &twin], None);
    let load = |settings: &Value| BuiltIn::start(settings, STORE).envoy.config;
    let successors = |rules: &[&Value]| -> Vec<String> {
        let effects = effects(&load(&old), &load(&config(rules, None)));
        effects
            .into_iter()
            .filter_map(|effect| effect.successor)
            .collect()
    };

    assert_eq!(successors(&[&apart(&main), &apart(&twin)]), ["pay"]);
    assert_eq!(successors(&[&main, &apart(&twin)]), ["pay.put-delete"]);
}

#[test]
fn a_refusal_names_the_safe_way() {
    let pay = rule("pay", "/pay/");
    let from = |sources: Value| with(&pay, "key", json!({ "from": sources }));
    let id = json!({ "body": "/id" });
    let old = config(&[&from(json!([id]))], None);

    let both = from(json!([{ "all": [id, { "body": "/type" }] }, id]));
    assert_judged(&old, &config(&[&both], None), "-> keep the old source");
}

#[test]
fn records_count_until_they_expire_whatever_became_of_their_rule() {
    let pay = rule("pay", "/pay/");
    let other = rule("other", "/other/");
    let apart = with(&pay, "namespace", json!("apart"));
    let first = config(&[&pay, &other], None);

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
            assert_judged_after(
                &[&first, &current],
                &config(&[next, &other], None),
                expected,
            );
        }
    }

    // The old records have expired.
    assert_judged(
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
        (json!({ "methods": ["PUT"] }), "from rule new"),
        (json!({ "methods": ["PURGE"] }), ""),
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

    let [a, b, hash] = VARIABLES;
    let old = sealed(&[("a", a), ("b", b)], hash);
    assert_judged(&old, &config(&[&pay], None), "without protect");
    assert_judged(
        &old,
        &sealed(&[("b", b)], a),
        "another protect.hash_key_env",
    );
    assert_judged(&old, &sealed(&[("b", b)], hash), "key a is gone");
    assert_judged(&old, &sealed(&[("b", a)], hash), "key b is gone");
    assert_judged(&old, &sealed(&[("b", b), ("a", a)], hash), "");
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
    assert_judged_after(&[&grpc, &plain], &grpc, "");
}
