//! A long path is read once for all regexes, and gets the same rule as if each read it alone.

mod meaning;
mod reference;

use std::rc::Rc;

use idempotency::config::{Mode, Rule, load};
use idempotency::http::authority::Authority;
use idempotency::http::headers::{HeaderBlock, RequestHead};
use idempotency::request::policy::{
    Bypass, Coverage, RouteOverride, decide_coverage, is_between_rules,
};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use serde_json::{Value, json};
use simulation::proxy::{Memory, Proxy, Request};
use testkit::record::NoAttributes;

/// Each random path begins with this, and each random regex with a pattern for it.
const START: &str = "/00";

#[rustfmt::skip]
const ATOMS: &[&str] = &[
    "a", "B", "k", "/", "/", "/a", ".", ".*", ".*", "[^/]+", "[^/]+", "[^A-Z]", "[Z-a]", "[]a]", "[[:^alpha:]]",
    r"\w", r"\W", r"\d", r"\s", r"\.", "%", " ", "}", "é", "É", "[à-ê]", "[^é]", r"\x61", r"\xe9", r"\u00C9",
    r"[\x{e0}-\U000000e9]", r"\x{fffd}", "^", "$", r"\z", r"\b", r"\B", r"\<", r"\>", r"\b{end}",
    r"\b{start-half}", "(?-i)", "(?i)", "(?s)", "(?m)", "(?mR)", "(?U)", "(?u)", "()",
];
const REPEATS: &[&str] = &[
    "?", "*", "+", "*?", "??", "+*", "{0}", "{2}", "{1,}", "{2,}?", "{0,2}", "{ 1, 3 }",
];
const GROUPS: &[&str] = &[
    "(",
    "(",
    "(?:",
    "(?:",
    "(?-i:",
    "(?s-i:",
    "(?m:",
    "(?P<name>",
    "(?x:",
];

#[rustfmt::skip]
const PIECES: &[&[u8]] = &[
    b"a", b"a", b"A", b"b", b"B", b"k", b"z", b"_", b"1", b"]", b"/", b"/", b"/a", b"//", b"/.", b"/..", b"/../",
    b";a", b"\\", b"%2F", b"%5c", b"%61", b"%2561", b"%2e", b"%20", b"%0A", b"%0D", b"%", b"%C3%A9", b"%C3%89",
    b"%C3%AA", b"%C3%AB", b"%E2%84%AA", b"%CE%A3", b"\xc3\xa9", b"\xc3\xa0", b"\xff",
];

fn configuration(mut rules: Vec<Value>) -> Value {
    for (number, rule) in rules.iter_mut().enumerate() {
        rule["name"] = json!(format!("r{number}"));
        rule["scope"] = json!("shared");
    }
    json!({"store": {"shared_data": {}}, "rules": rules})
}

fn load_rules(rules: Vec<Value>) -> Option<Vec<Rc<Rule>>> {
    let config = load(configuration(rules).to_string().as_bytes()).ok()?;
    Some(config.rules)
}

fn on_regex(regex: &str) -> Value {
    json!({"match": {"path": {"regex": regex}}})
}

fn rules_that_begin_alike() -> Vec<Value> {
    (0..50)
        .map(|number| on_regex(&format!("/api/[^/]+/.*/pay{number}$")))
        .collect()
}

/// The name of the rule that covers a POST, or why there is none.
fn decide(rules: &[Rc<Rule>], authority: &Authority<'_>, path: &[u8]) -> Result<String, Bypass> {
    match decide_coverage(rules, b"POST", authority, path, &RouteOverride::None) {
        Coverage::Covered(rule) => Ok(rule.name.clone()),
        Coverage::Bypass(bypass) => Err(bypass),
        Coverage::Misconfigured => panic!("no route names a rule"),
    }
}

fn assert_as_the_reference(rules: &[Rc<Rule>], host: &str, path: &[u8]) {
    let headers = HeaderBlock::from_pairs([
        (":method", &b"POST"[..]),
        (":authority", host.as_bytes()),
        (":path", path),
    ]);
    let head = RequestHead {
        headers: &headers,
        attributes: &NoAttributes,
    };
    let authority = head.authority();

    let expected = match reference::choose_rule(rules, &authority, path) {
        Some(rule) if rule.mode == Mode::Off => Err(Bypass::RuleOff),
        Some(rule) => Ok(rule.name.clone()),
        None => Err(Bypass::NotCovered),
    };
    let shown = path.escape_ascii();
    assert_eq!(decide(rules, &authority, path), expected, "{shown}");
    assert_eq!(
        is_between_rules(rules, &head),
        reference::is_between_rules(rules, &authority, path),
        "{shown}"
    );
}

fn any_regex() -> impl Strategy<Value = String> {
    let part = select(ATOMS)
        .prop_map(str::to_owned)
        .prop_recursive(3, 8, 3, |inner| {
            prop_oneof![
                vec(inner.clone(), 2..4).prop_map(|parts| parts.concat()),
                (inner.clone(), select(REPEATS)).prop_map(|(part, repeat)| part + repeat),
                (select(GROUPS), vec(inner, 1..3))
                    .prop_map(|(head, parts)| format!("{head}{})", parts.join("|"))),
            ]
        });

    (
        select(&["", "/", ".*"][..]),
        part,
        select(&["", "", ".*"][..]),
    )
        .prop_map(|(before, part, after)| format!("/0+{before}{part}{after}"))
        .prop_filter("a valid regex", |regex| {
            load_rules(vec![on_regex(regex)]).is_some()
        })
}

fn any_rule() -> impl Strategy<Value = Value> {
    let path = prop_oneof![
        9 => any_regex().prop_map(|regex| json!({"regex": regex})),
        1 => select(vec!["/a".to_owned(), format!("{START}/a")]).prop_map(|prefix| json!({"prefix": prefix})),
    ];
    let mode = select(&["enforce", "enforce", "shadow", "off"][..]);
    let host = select(&[None, None, Some("a.example"), Some("b.example")][..]);

    (path, mode, host, select(&["reject", "pass"][..])).prop_map(
        |(path, mode, host, missing_key)| {
            let mut rule =
                json!({"match": {"path": path}, "mode": mode, "missing_key": missing_key});
            if let Some(host) = host {
                rule["match"]["hosts"] = json!([host]);
            }
            rule
        },
    )
}

fn any_path() -> impl Strategy<Value = Vec<u8>> {
    vec(select(PIECES), 0..6).prop_map(|pieces| [START.as_bytes(), &pieces.concat()].concat())
}

proptest! {
    #[test]
    fn every_request_gets_the_rule_that_the_reference_chooses(
        rules in vec(any_rule(), 1..6),
        host in select(&["a.example", "a.example", "", "a.example:x"][..]),
        paths in vec(any_path(), 12),
    ) {
        let rules = load_rules(rules).unwrap();
        for path in paths {
            assert_as_the_reference(&rules, host, &path);
        }
    }

    /// No other rule hides a difference here, and an exemption has no second chance by decoding.
    #[test]
    fn a_regex_alone_matches_the_paths_that_regex_lite_matches(
        regex in any_regex(),
        mode in select(&["enforce", "off"][..]),
        paths in vec(any_path(), 24),
    ) {
        let rules = load_rules(vec![json!({"match": {"path": {"regex": regex}}, "mode": mode})]).unwrap();
        for path in paths {
            assert_as_the_reference(&rules, "a.example", &path);
        }
    }
}

#[test]
fn every_part_of_a_regex_means_what_it_does_to_regex_lite() {
    for atom in ATOMS {
        for regex in [format!("/0+{atom}"), format!("/0+(?s:.){atom}(?s:.)?")] {
            let rules = load_rules(vec![on_regex(&regex)]).unwrap();
            for piece in PIECES {
                assert_as_the_reference(&rules, "a.example", &[START.as_bytes(), piece].concat());
            }
        }
    }
}

#[test]
fn fifty_regexes_take_one_step_for_each_byte_of_each_distinct_text() {
    let authority = Authority::parse(b"a.example", b"http");

    // A reading has up to three texts: as it is, decoded, and decoded in lower case.
    for (end, texts, expected) in [
        ("/x/y", 1, None),
        ("/x/%79", 3, None),
        ("/x/pay49/", 1, Some("r49")),
        ("/x/%C3%89/b/c//../d%2Fe//../y", 21, None),
        ("/x/%C3%89/b/c//../d%2Fe//../pay49", 21, Some("r49")),
    ] {
        let rules = load_rules(rules_that_begin_alike()).unwrap();
        let path = format!("/api/{}{end}", "a".repeat(50_000));

        let rule = decide(&rules, &authority, path.as_bytes()).ok();

        assert_eq!(rule.as_deref(), expected, "{end}");
        let steps = rules[0].regexes.bytes_read();
        assert!(
            (50_000..=texts * path.len()).contains(&steps),
            "{end}: {steps}"
        );
    }
}

#[test]
fn fifty_regexes_do_not_each_read_a_short_path() {
    let rules = load_rules(rules_that_begin_alike()).unwrap();
    let authority = Authority::parse(b"a.example", b"http");
    let path = b"/api/accounts/17/orders/pay49";

    assert_eq!(decide(&rules, &authority, path).unwrap(), "r49");

    assert_eq!(rules[0].regexes.bytes_read(), path.len());
}

/// This regex has a state for each arrangement of the last 21 letters.
#[test]
fn a_path_that_overflows_the_cache_keeps_its_rule() {
    let rules = load_rules(vec![on_regex("/[ab]*a[ab]{20}")]).unwrap();
    let authority = Authority::parse(b"a.example", b"http");
    let mut random = fastrand::Rng::with_seed(1);
    let letters: String = (0..30_000)
        .map(|_| if random.bool() { 'a' } else { 'b' })
        .collect();

    for (letter, expected) in [('a', Ok("r0".to_owned())), ('b', Err(Bypass::NotCovered))] {
        let path = format!("/{letters}{letter}{}", &letters[..20]);
        assert_eq!(decide(&rules, &authority, path.as_bytes()), expected);
    }
}

#[test]
fn regexes_that_are_too_large_for_one_automaton_keep_their_paths() {
    let regexes = (0..8).map(|number| on_regex(&format!("/0+{number}/(?:.{{1000}}){{9}}")));
    let rules = load_rules(regexes.collect()).unwrap();
    let authority = Authority::parse(b"a.example", b"http");
    let path = format!("/07/{}", "a".repeat(9_000));

    assert_eq!(decide(&rules, &authority, path.as_bytes()).unwrap(), "r7");
    assert_eq!(rules[0].regexes.bytes_read(), 8 * path.len());
}

#[test]
fn the_rules_of_two_configurations_can_be_mixed() {
    let mut rules = load_rules(vec![on_regex("/.a")]).unwrap();
    rules.extend(load_rules(vec![on_regex("/.b"), on_regex("/.c")]).unwrap());

    for path in ["/0a", "/0b", "/0c", "/0d"] {
        assert_as_the_reference(&rules, "a.example", path.as_bytes());
    }
}

#[test]
fn a_payment_with_a_long_path_runs_once() {
    let path = format!("/api/{}/x/%70ay49", "a".repeat(8_000));
    assert_runs_once(rules_that_begin_alike(), &path);
}

#[test]
fn a_quantifier_behind_a_flag_makes_the_last_letter_optional() {
    assert_runs_once(vec![on_regex("/0+(?-i)?")], "/");
    assert_runs_once(vec![on_regex("/pays(?s)(?-i){0,1}")], "/pay");
    assert_runs_once(vec![on_regex("/pays(?x) # plural\n ?")], "/pay");
}

fn assert_runs_once(rules: Vec<Value>, path: &str) {
    let mut proxy = Proxy::new(&Memory::default(), &configuration(rules));
    let request = Request::post("k", "b").with(":path", path);

    let first = proxy.send(&request);
    proxy.respond(first, 201, "paid");
    let retry = proxy.send(&request);

    assert!(proxy.outcome(retry).starts_with("replayed 201"));
    assert_eq!(proxy.executions.len(), 1);
}
