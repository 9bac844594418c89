//! `validate` finds a matcher in front of the filter that skips what a rule covers.
//!
//! Envoy's `ExtensionWithMatcher` wraps the filter, and can skip it by a request's headers. A rule
//! covers POST and PATCH by default, and every spelling of its path, such as `/Pay` or `/x/../pay`.

use serde_json::{Value, json};

use crate::Scratch;
use crate::harness::Check;

fn header(name: &str) -> Value {
    json!({"name": "h", "typed_config": {
        "@type": "type.googleapis.com/envoy.type.matcher.v3.HttpRequestHeaderMatchInput", "header_name": name}})
}

fn skip() -> Value {
    json!({"action": {"name": "skip", "typed_config": {
        "@type": "type.googleapis.com/envoy.extensions.filters.common.matcher.action.v3.SkipFilter"}}})
}

/// A predicate on the header with this name.
pub fn when(name: &str, condition: Value) -> Value {
    json!({"single_predicate": {"input": header(name), "value_match": condition}})
}

pub fn skip_if(predicate: Value) -> Value {
    json!({"matcher_list": {"matchers": [{"predicate": predicate, "on_match": skip()}]}})
}

/// A matcher that looks the header `name` up in a map of this kind.
fn map(kind: &str, name: &str, entries: Value) -> Value {
    json!({"matcher_tree": {"input": header(name), kind: {"map": entries}}})
}

/// Returns the finding for `matcher` in front of a rule that matches `covers`.
fn found(covers: &Value, matcher: &Value) -> Option<String> {
    let plugin = json!({"store": {"shared_data": {}}, "rules": [{"name": "p", "scope": "shared", "match": covers}]});
    let filter = json!({"name": "idempotency", "typed_config": {
        "@type": "type.googleapis.com/envoy.extensions.filters.http.wasm.v3.Wasm",
        "config": {"name": "idempotency", "allow_on_headers_stop_iteration": true, "failure_policy": "FAIL_RELOAD", "configuration": {
            "@type": "type.googleapis.com/google.protobuf.StringValue", "value": plugin.to_string()}}}});
    let file = json!({"http_filters": [{"name": "idempotency", "typed_config": {
        "@type": "type.googleapis.com/envoy.extensions.common.matching.v3.ExtensionWithMatcher",
        "xds_matcher": matcher, "extension_config": filter}}]});

    let scratch = Scratch::new();
    let file = scratch.put("file.yaml", &file.to_string());
    let report = Check::new([file]).run_json().json();
    assert_eq!(
        report["files"][0]["filters"][0]["rules"],
        json!(["p"]),
        "{report:#}"
    );

    let findings = report["files"][0]["findings"].as_array().unwrap();
    let finding = findings
        .iter()
        .find(|finding| finding["code"] == "matcher-skips")?;
    Some(finding["message"].as_str().unwrap().to_owned())
}

fn skip_path(condition: Value) -> Value {
    skip_if(when(":path", condition))
}

fn not(predicate: Value) -> Value {
    json!({"not_matcher": predicate})
}

pub fn both(one: Value, two: Value) -> Value {
    json!({"and_matcher": {"predicate": [one, two]}})
}

fn any(one: Value, two: Value) -> Value {
    json!({"or_matcher": {"predicate": [one, two]}})
}

fn regex(regex: &str) -> Value {
    json!({"safe_regex": {"regex": regex}})
}

fn prefix(text: &str) -> Value {
    json!({"prefix": text})
}

fn in_any_case(text: &str) -> Value {
    json!({"prefix": text, "ignore_case": true})
}

fn is_post() -> Value {
    when(":method", json!({"exact": "POST"}))
}

/// The predicate that the path has no dot segment, escape or doubled slash.
fn plain() -> Value {
    when(":path", regex(r"(/[\w-][\w.-]*)*/?(\?.*)?"))
}

/// Each row has a matcher, and whether it is reported in front of a rule that matches `covers`.
#[track_caller]
fn assert_reported(covers: &Value, rows: &[(Value, bool)]) {
    for (matcher, is_reported) in rows {
        let message = found(covers, matcher);
        assert_eq!(
            message.is_some(),
            *is_reported,
            "{covers} {matcher:#} {message:?}"
        );
    }
}

/// The rule covers every path, and methods in any case.
#[test]
fn a_matcher_may_skip_only_what_no_rule_covers() {
    // Each row has a matcher, and whether it skips a covered request.
    #[rustfmt::skip]
    let rows = [
        (map("exact_match_map", ":method", json!({"GET": skip(), "HEAD": skip()})), false),
        (map("exact_match_map", ":method", json!({"GET": skip(), "POST": skip()})), true),
        (map("exact_match_map", ":method", json!({"POST": {"matcher": skip_path(prefix("/x"))}})), true),
        (skip_if(not(when(":method", regex("(?i)POST|PATCH|PUT|DELETE")))), false),
        (skip_if(not(when(":method", regex("(?i)POST|PATCH")))), true),
        (skip_if(not(when(":method", regex("POST|PATCH|PUT|DELETE")))), true),
        (skip_if(not(is_post())), true),
        (skip_path(json!({"exact": "/healthz"})), true),
    ];

    assert_reported(&json!({}), &rows);
}

#[test]
fn a_matcher_may_skip_no_spelling_of_a_covered_prefix() {
    // Each row has a matcher, and whether it skips a covered request.
    #[rustfmt::skip]
    let rows = [
        (skip_path(json!({"exact": "/healthz"})), false),
        // A service may read /static/../pay as /pay, and so does the filter.
        (skip_path(prefix("/static/")), true),
        (skip_if(both(plain(), when(":path", prefix("/static/")))), false),
        (skip_if(both(plain(), when(":path", prefix("/p")))), true),
        (skip_if(both(plain(), when(":path", prefix("/payments/")))), true),
        (skip_if(both(plain(), when(":path", prefix("/Pay")))), true),
        (skip_if(both(plain(), not(when(":path", prefix("/pay"))))), true),
        (skip_if(both(plain(), not(when(":path", in_any_case("/pay"))))), false),
        (skip_if(not(when(":path", in_any_case("/pay")))), true),
        (skip_path(json!({"exact": "/pay%2Fx"})), true),
        (skip_path(json!({"exact": "/%70ay"})), true),
        (skip_path(json!({"exact": "//pay"})), true),
        (skip_path(json!({"exact": "/;a/pay"})), true),
        (skip_path(json!({"exact": "/x\\..\\pay"})), true),
        (skip_path(json!({"contains": "/../"})), true),
        (skip_path(json!({"exact": "/caf\u{e9}"})), true),
        (skip_path(json!({"suffix": "/health"})), true),
        (map("prefix_match_map", ":path", json!({"/": skip()})), true),
        (map("exact_match_map", ":path", json!({"/static": skip(), "/pal": skip()})), false),
        (map("exact_match_map", ":path", json!({"/pay": skip()})), true),
        (skip_if(any(is_post(), when(":path", json!({"exact": "/x"})))), true),
        // A client may send any other header, so a condition on one may be true.
        (skip_if(when("x-internal", json!({"exact": "1"}))), true),
        (skip_if(both(when("x-internal", json!({"exact": "1"})), when(":path", json!({"exact": "/x"})))), false),
    ];

    assert_reported(&json!({"path": {"prefix": "/pay"}}), &rows);
}

#[test]
fn a_matcher_may_skip_no_spelling_of_a_covered_exact_path() {
    // Each row has a matcher, and whether it skips a covered request.
    #[rustfmt::skip]
    let rows = [
        (skip_path(json!({"exact": "/pay/x"})), false),
        (skip_path(json!({"exact": "/pay/"})), true),
        // The query belongs to the header, and not to the rule's path.
        (skip_path(json!({"exact": "/pay?dry-run"})), true),
        (skip_path(json!({"exact": "/x?a=%2F"})), false),
        (skip_path(regex("/[a-z]+[?&]preview=1")), true),
        (skip_if(both(plain(), not(when(":path", regex("(?i)/pay/?"))))), true),
        // No request has a fragment.
        (skip_path(json!({"exact": "/pay#top"})), false),
    ];

    assert_reported(&json!({"path": {"exact": "/pay"}}), &rows);
}

#[test]
fn a_matcher_may_skip_no_path_of_a_covered_regex() {
    // Each row has a matcher, and whether it skips a covered request.
    #[rustfmt::skip]
    let rows = [
        (skip_if(both(plain(), when(":path", prefix("/v1/payments")))), false),
        (skip_if(both(plain(), when(":path", prefix("/v12/pay/1")))), true),
        (skip_if(both(plain(), not(when(":path", in_any_case("/v"))))), false),
        (skip_if(both(plain(), not(when(":path", in_any_case("/v1"))))), true),
    ];

    assert_reported(&json!({"path": {"regex": "/v[0-9]+/pay(/.*)?"}}), &rows);
}

#[test]
fn the_message_gives_an_example_of_a_skipped_request() {
    let covers_one = json!({"path": {"exact": "/pay"}});
    let message = found(&covers_one, &skip_path(json!({"exact": "/pay?dry-run"}))).unwrap();
    assert!(
        message.contains("POST /pay?dry-run, which rule p covers"),
        "{message}"
    );
}

#[test]
fn the_message_says_if_another_spelling_is_the_cause() {
    let covers_pay = json!({"path": {"prefix": "/pay"}});
    let message = found(&covers_pay, &skip_path(prefix("/static/"))).unwrap();
    assert!(
        message.contains("a service may read as one that rule p covers"),
        "{message}"
    );
}
