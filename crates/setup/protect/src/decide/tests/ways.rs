//! What becomes of each kind of change, on each way in.

use idempotency_check::Code;
use idempotency_check::change::ChangeKind;
use serde_json::{Value, json};

use super::{BuiltIn, VARIABLES, offer, own, own_with, with};
use crate::noted::Relation;
use crate::{
    Accepted, Decision, Earlier, History, Next, Noted, Origin, Protected, Verdict, Way, decide,
};

const STORE: &str = "postgres://127.0.0.1:5432/payments";

/// The columns of the table: the ways for the user's own bootstrap, and those for the built-in one.
const OWN: [Way; 7] = [
    Way::Protect,
    Way::Against,
    Way::Snippet,
    Way::Start,
    Way::Hangup,
    Way::Fallback,
    Way::Deployed,
];
const BUILT_IN: [Way; 5] = [
    Way::Protect,
    Way::Start,
    Way::Hangup,
    Way::Watcher,
    Way::Fallback,
];

struct Row {
    name: &'static str,
    kind: Option<ChangeKind>,
    /// A JSON pointer into the settings, and its new value.
    edit: (&'static str, Value),
    /// For each column: `R` if it is refused, `w` if it goes live with a warning, and `-` if without.
    expected: &'static str,
}

#[rustfmt::skip]
fn table() -> Vec<Row> {
    use ChangeKind::*;
    let row = |name, kind, pointer, value, expected| Row { name, kind, edit: (pointer, value), expected };
    let [a, b, _] = VARIABLES;

    vec![
        //                                                                                                 own           built-in
        row("a longer life",   None,              "/rules/0/record_ttl",      json!("48h"),                "- - - - - - -  - - - - -"),
        row("a wider path",    None,              "/rules/0/match/path",      json!({"prefix": "/"}),      "- - - - - - -  - - - - -"),
        row("key prefix",      Some(Store),       "/store/redis/key_prefix",  json!("other:"),             "R R w R R R R  R R R R R"),
        row("scope",           Some(Scope),       "/rules/0/scope",           json!([{"constant": "b"}]),  "R R w R R R R  R R R R R"),
        row("namespace",       Some(Namespace),   "/rules/0/namespace",       json!("other"),              "R R w R R R R  R R R R R"),
        row("key",             Some(Key),         "/rules/0/header",          json!("x-key"),              "R R w R R R R  R R R R R"),
        // Another variable may hold the same key.
        row("hash key",        Some(HashKey),     "/protect/hash_key_env",    json!(a),                    "w w w R R w R  w R R R w"),
        row("seal key",        Some(SealKey),     "/protect/keys/0/env",      json!(b),                    "w w w R R w w  w w w w w"),
        row("a narrower path", Some(Coverage),    "/rules/0/match/path",      json!({"prefix": "/pay/a"}), "R R w R R R R  R R R R R"),
        row("mode: off",       Some(Coverage),    "/rules/0/mode",            json!("off"),                "R R w R R R R  w w w w R"),
        row("mode: shadow",    Some(Coverage),    "/rules/0/mode",            json!("shadow"),             "R R w R R R R  w w w w R"),
        row("fingerprint",     Some(Fingerprint), "/rules/0/fingerprint",     json!({"headers": ["x-a"]}), "R R w R R R R  R R R R R"),
        row("policy",          Some(Policy),      "/rules/0/on_failure",      json!("release"),            "w w w R R w R  w R R R w"),
        row("format",          Some(Format),      "/store/redis/format",      json!("compact"),            "w w w R R w w  w w w w w"),
        row("limit",           Some(Limit),       "/rules/0/max_request_body_bytes", json!(1000),          "w w w R R w w  w w w w w"),
    ]
}

fn settings() -> Value {
    let [a, b, hash] = VARIABLES;

    json!({
        "store": { "redis": { "key_prefix": "idem:", "format": "hash" } },
        "protect": { "keys": [{ "id": "a", "env": a }, { "id": "b", "env": b }], "seal_with": "b", "hash_key_env": hash },
        "rules": [{ "name": "pay", "match": { "path": { "prefix": "/pay/" } }, "scope": [{ "constant": "a" }] }],
    })
}

fn edited((pointer, value): &(&str, Value)) -> Value {
    let (parent, name) = pointer.rsplit_once('/').unwrap();
    let mut settings = settings();
    let parent = settings.pointer_mut(parent).unwrap();

    *parent = with(parent, name, value.clone());
    settings
}

/// Calls `decide` as the command of this way does.
fn judge(way: Way, old: &Protected, next: &Protected, accepted: &Accepted) -> Verdict {
    let mut history = History::default();
    let is_built_in = old.built_in.is_some();

    let origin = match way {
        Way::Hangup | Way::Watcher => return offer(way, old, next, &history, accepted),
        Way::Protect if is_built_in => return offer(way, old, next, &history, accepted),
        Way::Start | Way::Fallback if is_built_in => None,
        Way::Protect | Way::Start => Some(Origin::LastOutput(old)),
        Way::Against | Way::Snippet => Some(Origin::Named),
        Way::Deployed => Some(Origin::Served(old)),
        Way::Fallback => Some(Origin::Failed { was_live: true }),
    };
    match origin {
        Some(origin) => history.files.push(Earlier {
            tree: &old.tree,
            origin,
        }),
        None => history.noted.push(Noted {
            relation: Relation::SameFile,
            ..Noted::served(&old.settings.json).unwrap()
        }),
    }

    let next = match way {
        Way::Against | Way::Snippet => Next::Files(&next.tree),
        Way::Protect | Way::Start | Way::Deployed | Way::Hangup | Way::Watcher | Way::Fallback => {
            Next::Planned(next)
        }
    };
    decide(way, None, next, &history, accepted)
}

/// The configuration before and after the edit, with each bootstrap, and the ways that each has.
fn columns(row: &Row) -> [([Protected; 2], &'static [Way]); 2] {
    let versions = [settings(), edited(&row.edit)];
    let envoy = BuiltIn::start(&settings(), STORE);

    [
        (
            versions.each_ref().map(|settings| own(settings, STORE)),
            &OWN,
        ),
        (
            versions
                .each_ref()
                .map(|settings| envoy.plan(settings, STORE)),
            &BUILT_IN,
        ),
    ]
}

#[test]
fn each_kind_of_change_has_its_result_on_each_way() {
    let (mut found, mut expected) = (Vec::new(), Vec::new());

    for row in table() {
        let halves = columns(&row).map(|([old, next], ways)| {
            let cell = |way: &Way| {
                let verdict = judge(*way, &old, &next, &Accepted::default());
                let has_kind = verdict
                    .findings()
                    .iter()
                    .any(|finding| finding.change == row.kind);
                assert_eq!(has_kind, row.kind.is_some(), "{} by {way:?}", row.name);

                match (verdict.is_refused(), verdict.warnings.is_empty()) {
                    (true, _) => "R",
                    (false, false) => "w",
                    (false, true) => "-",
                }
            };
            Vec::from_iter(ways.iter().map(cell)).join(" ")
        });

        found.push(format!("{}: {}", row.name, halves.join("  ")));
        expected.push(format!("{}: {}", row.name, row.expected));
    }
    assert_eq!(found.join("\n"), expected.join("\n"));
}

#[test]
fn the_codes_of_a_refusal_accept_its_change_and_a_comment_does_not() {
    for row in table() {
        for ([old, next], ways) in columns(&row) {
            for way in ways {
                let verdict = judge(*way, &old, &next, &Accepted::default());
                let codes = Vec::from_iter(
                    verdict
                        .refusals()
                        .iter()
                        .map(|refusal| refusal.code.to_string()),
                );
                let is_refused = |flags: &[String], comments: &[String]| {
                    let (flags, comments) = (flags.to_vec(), comments.to_vec());
                    judge(*way, &old, &next, &Accepted { flags, comments }).is_refused()
                };

                assert!(!is_refused(&codes, &[]), "{} by {way:?}", row.name);
                assert_eq!(
                    is_refused(&[], &codes),
                    verdict.is_refused(),
                    "{} by {way:?}",
                    row.name
                );
            }
        }
    }
}

/// The built-in bootstrap has no such route.
#[test]
fn a_route_that_names_a_rule_with_another_scope_is_refused() {
    let route = "- match: { prefix: / }";
    let with_rule = format!(
        "{route}\n                metadata: {{ filter_metadata: {{ idempotency: {{ rule: other }} }} }}"
    );
    let other =
        json!({ "name": "other", "match": { "path": { "prefix": "/other/" } }, "scope": "shared" });
    let mut settings = settings();
    settings["rules"].as_array_mut().unwrap().push(other);

    let bootstrap = testkit::files::sample_bootstrap();
    let [old, next] =
        [route, &with_rule].map(|text| own_with(&bootstrap.replace(route, text), &settings, STORE));
    // A start compares only the filter's settings and the store of an output.
    let [ways @ .., Way::Deployed] = OWN else {
        panic!()
    };
    let refusals = ways.map(|way| {
        let verdict = judge(way, &old, &next, &Accepted::default());
        assert!(
            verdict
                .findings()
                .iter()
                .any(|finding| finding.code == Code::ChangedRoute),
            "{way:?}: {:?}",
            verdict.findings()
        );
        verdict.is_refused()
    });
    assert_eq!(refusals, [true, true, false, true, true, true]);
}

#[test]
fn a_safe_change_is_a_swap_and_no_change_keeps_what_runs() {
    let row = &table()[0];

    for ([old, next], _) in columns(row) {
        let decision =
            |next: &Protected| judge(Way::Hangup, &old, next, &Accepted::default()).decision;

        assert!(matches!(decision(&old), Decision::Keep));
        assert!(matches!(decision(&next), Decision::Swap(_)));
    }
}

#[test]
fn another_database_is_refused_and_then_needs_a_restart() {
    const OTHER: &str = "postgres://127.0.0.1:5432/other";
    let envoy = BuiltIn::start(&settings(), STORE);
    let allowed = Accepted::new(&["changed-store".to_owned()], &[]);

    for [old, next] in [
        [STORE, OTHER].map(|store| own(&settings(), store)),
        [STORE, OTHER].map(|store| envoy.plan(&settings(), store)),
    ] {
        for way in [Way::Protect, Way::Hangup] {
            let decision = |accepted: &Accepted| {
                offer(way, &old, &next, &History::default(), accepted).decision
            };

            assert!(
                matches!(decision(&Accepted::default()), Decision::Refuse(_)),
                "{way:?}"
            );
            assert!(
                matches!(decision(&allowed), Decision::Restart(_)),
                "{way:?}"
            );
        }
    }
}

#[test]
fn an_output_that_has_served_nobody_holds_back_no_fallback() {
    let failed = own(&edited(&("/rules/0/namespace", json!("other"))), STORE);
    let mut history = History::default();
    history.files.push(Earlier {
        tree: &failed.tree,
        origin: Origin::Failed { was_live: false },
    });

    let earlier = own(&settings(), STORE);
    let verdict = decide(
        Way::Fallback,
        None,
        Next::Planned(&earlier),
        &history,
        &Accepted::default(),
    );
    assert!(!verdict.is_refused());
}
