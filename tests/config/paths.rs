//! Which paths a loaded rule covers.
//!
//! A rule that protects also covers other spellings of its path, which a service may take for the
//! same: another case, escapes, a slash at the end, dot segments and parameters. An exemption is a
//! rule with `mode: off`.

use idempotency::config::{Config, load};
use idempotency::http::authority::Authority;
use idempotency::request::policy::{Coverage, RouteOverride, RuleIndex, decide_coverage};
use serde_json::{Value, json};

fn config(rules: &[Value]) -> Config {
    let plugin = json!({"store": {"shared_data": {}}, "rules": rules});
    load(plugin.to_string().as_bytes()).unwrap()
}

fn rule(name: &str, mode: &str, kind: &str, path: &str) -> Value {
    json!({"name": name, "mode": mode, "scope": "shared", "match": {"path": {kind: path}}})
}

/// The name of the rule that covers a POST to this path.
fn covering<'c>(config: &'c Config, path: &str) -> Option<&'c str> {
    let path = path.as_bytes();
    let route = RouteOverride::None;
    let rules = RuleIndex::new(&config.rules).candidates(&config.rules, b"POST", path, &route)?;
    let authority = Authority::parse(b"a.example", b"http");

    match decide_coverage(rules, b"POST", &authority, path, &route) {
        Coverage::Covered(rule) => Some(&rule.name),
        Coverage::Bypass(_) | Coverage::Misconfigured => None,
    }
}

#[test]
fn a_rule_covers_each_spelling_and_each_has_its_beginning() {
    // Each row has the kind of matcher, its text, a path that it covers, and one that it doesn't.
    for (kind, written, covered, other) in [
        // A class that excludes capitals still matches the letters in lower case.
        ("regex", "/w/[^A-Z]+", "/w/abc", "/x/abc"),
        ("regex", "/w/[^[:upper:]0-9]+/", "/w/abc", "/w/1"),
        ("regex", "/w/[^]aAB]", "/w/b", "/w/a"),
        ("regex", "/(?i:[^a])/(?P<index>[^A])", "/b/a", "/a/a"),
        ("regex", "/[^A]b{0,1}?", "/a", "/abb"),
        // The regex may end with a slash, an anchor or both.
        ("regex", r"^/carts/\d+/$", "/carts/1", "/carts/"),
        ("regex", r"^/carts/\d+$", "/carts/1", "/carts/1/x"),
        ("regex", r"/carts\/\z", "/carts", "/cart"),
        ("regex", "/carts[/]", "/carts", "/cart"),
        ("regex", "/carts/+", "/carts", "/cart"),
        ("regex", "/carts/", "/carts", "/cart"),
        ("regex", "/a/|/(b|c)/d", "/a", "/b"),
        ("regex", "/(a/|b/)+", "/a/b", "/ab"),
        ("regex", r"/[$]\$$", "/$$", "/$"),
        // A character of the regex matches its percent escapes.
        ("regex", "/café", "/caf%c3%a9", "/cafe"),
        ("regex", "/caf[eé]", "/caf%c3%a9", "/caf%c3%a8"),
        ("regex", "/[a-zèé]{2}", "/%c3%a8%c3%a9", "/a%c3%bc"),
        ("regex", "/caf[à-ÿ]", "/caf%c3%a9", "/cafe"),
        ("regex", "/[一-龥]+", "/%e6%94%af%e4%bb%98", "/%20"),
        ("regex", r"/caf\xE9", "/caf%c3%a9", "/cafe"),
        ("regex", r"/caf[e\u{e9}]", "/caf%c3%a9", "/caf%c3%a8"),
        ("regex", r"/caf[\x61e]", "/cafe", "/caf%c3%a9"),
        ("regex", "/\u{212a}", "/%e2%84%aa", "/k"),
        ("regex", "/i[ _]x", "/i%20x", "/i%09x"),
        ("regex", r"/l\sx", "/l%09x", "/l%c3%a9x"),
        ("regex", r"/why\?[#]", "/why%3f%23", "/why"),
        ("regex", "(?i)/gé", "/g%c3%89", "/ge"),
        ("regex", "/gÉ", "/g%c3%89", "/ge"),
        ("regex", "/a/.", "/a/%c3%a9", "/a/%c3%a9%c3%a9"),
        ("regex", "/a/[^/]{2}", "/a/%ff%2520", "/a/%c3%a9"),
        ("regex", "/a/[^%]+", "/a/%c3%a9", "/a/%zz"),
        ("regex", "(?x) /caf é", "/caf%c3%a9", "/cafe"),
        // The written path may have escapes, too.
        ("exact", "/%70ay/", "/pay", "/pays"),
        ("prefix", "/%50ay/", "/pay", "/pays"),
        ("prefix", "/caf%C3%A9/", "/caf%c3%a9", "/cafe"),
    ] {
        assert_covers_each_spelling(kind, written, covered, other);
    }
}

/// Asserts that a rule with the matcher `{kind: written}` covers four spellings of `covered`, and
/// doesn't cover `other`.
fn assert_covers_each_spelling(kind: &str, written: &str, covered: &str, other: &str) {
    let config = config(&[rule("r", "enforce", kind, written)]);
    // A matcher's beginning is the text with which all its paths start.
    let beginning = config.rules[0].matcher.path.beginning().to_lowercase();
    assert!(covered.starts_with(&beginning), "{written}: {beginning}");

    for path in [
        covered.to_owned(),
        covered.to_uppercase(),
        format!("{covered}/"),
        format!("/.{covered};a=b"),
    ] {
        assert_eq!(covering(&config, &path), Some("r"), "{written}: {path}");
    }
    assert_eq!(covering(&config, other), None, "{written}: {other}");
}

#[test]
fn an_escaped_semicolon_may_be_a_character_of_its_segment() {
    let config = config(&[rule("r", "enforce", "regex", "/d/.{3}")]);
    assert_eq!(covering(&config, "/d/a%3Bb"), Some("r"));
}

#[test]
fn a_verbose_or_large_regex_covers_what_it_matches() {
    let nested = format!("/{}[^A]{}", "(".repeat(45), ")".repeat(45));
    for written in ["(?x) / [^A] # [(\n", "/(?:[^A]{0,100}){50}", &nested] {
        let config = config(&[rule("r", "enforce", "regex", written)]);
        assert_eq!(covering(&config, "/a"), Some("r"), "{written}");
    }
}

/// Of each pair of paths, the regex matched `kept` in 0.6.0 already, and matches `gained` only in
/// later versions. An upgrade must not move a request to another rule, so `gained` goes to the rule
/// "rest", as it did in 0.6.0, unless that rule is off.
#[test]
fn a_request_keeps_the_rule_that_it_had_in_0_6_0() {
    for (written, kept, gained) in [("/w/[^A-Z]+", "/w/1", "/w/abc"), ("^/a/$", "/a/", "/a")] {
        for (mode, expected) in [("enforce", "rest"), ("shadow", "rest"), ("off", "first")] {
            let config = config(&[
                rule("first", "enforce", "regex", written),
                rule("rest", mode, "prefix", "/"),
            ]);

            assert_eq!(covering(&config, kept), Some("first"));
            assert_eq!(covering(&config, gained), Some(expected));
            assert_eq!(covering(&config, &format!("/{gained}")), Some(expected));
        }
    }
}

/// In 0.7.0 the rule "first" didn't match the escaped path, and the rule "later" covered it. That
/// is still so, unless "later" is off. Each row has its mode, its regex, and the covering rule.
#[test]
fn a_request_keeps_the_rule_that_it_had_in_0_7_0() {
    for (mode, later, expected) in [
        ("enforce", "/café", "later"),
        ("shadow", "/caf.*", "later"),
        ("off", "/caf.*", "first"),
    ] {
        let config = config(&[
            rule("first", "enforce", "regex", "/caf[eé]"),
            rule("later", mode, "regex", later),
        ]);

        assert_eq!(covering(&config, "/caf%C3%A9"), Some(expected), "{later}");
    }
}

#[test]
fn an_exemption_matches_only_as_written() {
    let config = config(&[
        rule("open", "off", "regex", "^/[^A-Z]/$"),
        rule("rest", "enforce", "prefix", "/"),
    ]);

    assert_eq!(covering(&config, "/a/"), None);
    assert_eq!(covering(&config, "/A/"), Some("rest"));
    assert_eq!(covering(&config, "/a"), Some("rest"));
}
