//! `validate --against` reports requests that move from one rule to another.
//!
//! A `Sample` is a request of a method, a host, a path and a key. It is harmed if, by the filter's
//! own code, its retry under the new rules misses its record. A rule also covers other spellings of
//! its path, such as `/A` and `/a/` for `/a`.

use serde_json::{Value, json};

use super::truth::{Sample, load};
use super::{compare_each, findings, summary};

fn config(rules: &[Value]) -> Value {
    json!({ "store": { "shared_data": {} }, "defaults": { "scope": "shared" }, "rules": rules })
}

/// A fixed sequence, so that a failure repeats.
struct Dice(u64);

impl Dice {
    /// A number below `sides`, from a linear congruential generator.
    fn below(&mut self, sides: usize) -> usize {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % sides
    }

    fn pick(&mut self, values: Value) -> Value {
        values[self.below(values.as_array().unwrap().len())].clone()
    }

    fn rule(&mut self, name: &str) -> Value {
        let path = self.pick(json!([
            { "prefix": "/" }, { "prefix": "/a" }, { "prefix": "/a/" }, { "prefix": "/a/b" }, { "exact": "/a" },
            { "exact": "/A/b/" }, { "regex": "/[ab]/b" }, { "regex": "/a/[0-9]+" },
        ]));
        let hosts = self.pick(json!([
            ["*"],
            ["*"],
            ["*"],
            ["a.test"],
            ["*.test"],
            ["a.test:81", "b.test"]
        ]));
        let methods = self.pick(json!([["POST"], ["POST"], ["POST", "PUT"], ["PUT"]]));
        json!({
            "name": name,
            "match": { "path": path, "hosts": hosts, "methods": methods },
            "mode": self.pick(json!(["enforce", "enforce", "enforce", "off", "shadow"])),
            "namespace": self.pick(json!(["", "", "apart"])),
        })
    }

    /// Makes one random edit of the rules.
    fn change(&mut self, rules: &mut Vec<Value>) {
        let (at, other) = (self.below(rules.len()), self.rule("new"));
        match self.below(6) {
            0 => rules.insert(at, other),
            1 => _ = rules.remove(at),
            2 => rules.swap(at, 0),
            3 => rules[at]["mode"] = other["mode"].clone(),
            4 => rules[at]["match"]["path"] = other["match"]["path"].clone(),
            _ => rules[at]["match"]["hosts"] = other["match"]["hosts"].clone(),
        }
    }
}

/// Requests for each path of `Dice::rule` in several spellings, and for paths that no rule names.
fn samples() -> Vec<Sample> {
    let paths = "/ /x /a /A /a/ /A/ /ax /Ax /a/x /A/x /a/b /A/b /a/B /a/b/ /A/b/ /A/B/ /a/bx /A/bx /a/Bx /b/b /B/b /a/1 /A/1 /a/1/";
    let mut samples = Vec::new();
    for host in ["other", "a.test", "a.test:81", "b.test", "c.test"] {
        for method in ["POST", "PUT"] {
            samples.extend(
                paths
                    .split(' ')
                    .map(|path| Sample::new(method, host, path, "k")),
            );
        }
    }
    samples
}

/// 120 configurations of three random rules, each before and after one random edit.
fn random_edits() -> Vec<(Value, Value)> {
    let mut dice = Dice(1);
    (0..120)
        .map(|_| {
            let old = ["a", "b", "c"].map(|name| dice.rule(name));
            let mut new = old.to_vec();
            dice.change(&mut new);
            (config(&old), config(&new))
        })
        .collect()
}

/// The request at the end of a message: `(such as POST a.test/a)`, or `POST /a` for any host.
fn example_in(message: &str) -> Option<Sample> {
    let (_, example) = message.strip_suffix(')')?.split_once("(such as ")?;
    let (method, target) = example.split_once(' ').unwrap();
    let (host, path) = target.split_at(target.find('/').unwrap());
    let host = if host.is_empty() { "other" } else { host };

    Some(Sample::new(method, host, path, "k"))
}

/// The request that a finding gives as its example must be harmed too.
#[test]
fn a_change_of_the_rules_is_an_error_exactly_if_a_retry_loses_its_record() {
    let (samples, pairs) = (samples(), random_edits());

    let mut harmful = 0;
    for ((old, new), report) in pairs.iter().zip(compare_each(&pairs)) {
        let (before, after) = (load(old), load(new));
        let is_harmful = samples
            .iter()
            .any(|sample| sample.is_harmed(&before, &after));
        assert_eq!(
            summary(&report).contains("error"),
            is_harmful,
            "{old}\n{new}\n{report:#}"
        );
        harmful += usize::from(is_harmful);

        for finding in findings(&report) {
            let message = finding["message"].as_str().unwrap();
            match example_in(message) {
                Some(sample) => {
                    assert!(sample.is_harmed(&before, &after), "{old}\n{new}\n{message}")
                }
                // Only this finding has no example.
                None => assert!(
                    message.starts_with("if a route names the rule"),
                    "{message}"
                ),
            }
        }
    }

    assert!(
        (20..100).contains(&harmful),
        "{harmful} harmful changes are too few or too many to test both sides"
    );
}

/// `/A` belongs to `rest` while `a` is off. It then moves to `a`, which has another namespace.
#[test]
fn a_rule_that_is_switched_on_takes_other_spellings_from_the_rules_below() {
    let rules = |mode: &str| {
        let first = json!({ "name": "a", "match": { "path": { "exact": "/a" } }, "namespace": "a", "mode": mode });
        config(&[first, json!({ "name": "rest" })])
    };
    let report = compare_each(&[(rules("off"), rules("enforce"))]).remove(0);
    assert_eq!(summary(&report), "error changed-namespace");
    assert!(
        report.to_string().contains(
            "from rule a, so retries of earlier requests would run again (such as POST /A)"
        )
    );
}

/// `/a/` belongs to `later` at first. Without that rule it moves to `a`, which has another
/// namespace.
#[test]
fn a_spelling_that_a_regex_yields_moves_when_the_later_rule_goes() {
    let first = json!({ "name": "a", "match": { "path": { "regex": "^/a$" } }, "namespace": "a" });
    let later = json!({ "name": "later", "match": { "path": { "exact": "/a" } } });
    let old = config(&[first.clone(), later]);

    let report = compare_each(&[(old, config(&[first]))]).remove(0);

    assert_eq!(summary(&report), "error changed-namespace");
    assert!(report.to_string().contains("such as POST /a/"), "{report}");
}

#[test]
fn a_later_rule_takes_the_escaped_paths_of_a_regex() {
    // Each row has the first rule's regex, the later rule's path, and a path that moves to it.
    #[rustfmt::skip]
    let rows = [
        ("/shops/[a-z ]+/pay", json!({ "prefix": "/" }), "/shops/%20/pay"),
        ("/shops/[a-z ]+/pay", json!({ "prefix": "/shops/my%20shop" }), "/shops/my%20shop/pay"),
        ("/my shop/[0-9]", json!({ "prefix": "/" }), "/my%20shop/1"),
        ("/(a|é)/pay", json!({ "regex": "/.*" }), "/%C3%A9/pay"),
        ("/pay/[a-z#]", json!({ "prefix": "/pay" }), "/pay/%23"),
    ];

    for (regex, later_path, moved) in rows {
        let first = json!({ "name": "pay", "match": { "path": { "regex": regex } } });
        let with_later = |mode: &str| {
            let later = json!({ "name": "later", "match": { "path": later_path }, "mode": mode });
            config(&[first.clone(), later])
        };
        let old = config(std::slice::from_ref(&first));

        // Both rules use the same records, so an enforced later rule still finds them. In shadow
        // mode it lets the retry run.
        let pairs = ["shadow", "enforce"].map(|mode| (old.clone(), with_later(mode)));
        let reports = compare_each(&pairs);

        let sample = Sample::new("POST", "other", moved, "k");
        assert!(
            sample.is_harmed(&load(&old), &load(&with_later("shadow"))),
            "{regex}"
        );
        assert_eq!(summary(&reports[0]), "error changed-coverage", "{regex}");
        assert!(reports[0].to_string().contains(moved), "{}", reports[0]);
        assert_eq!(summary(&reports[1]), "", "{regex}");
    }
}

/// The comparison can't build an automaton for a class with a letter outside ASCII.
#[test]
fn an_expression_without_an_automaton_gives_a_warning() {
    let odd =
        json!({ "name": "odd", "match": { "path": { "regex": "/[aé]+" } }, "namespace": "odd" });
    let rest = json!({ "name": "rest" });
    let (old, new) = (config(std::slice::from_ref(&rest)), config(&[odd, rest]));
    assert_eq!(
        summary(&compare_each(&[(old, new)])[0]),
        "error not-compared"
    );
}
