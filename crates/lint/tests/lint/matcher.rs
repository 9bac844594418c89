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
fn when(name: &str, condition: Value) -> Value {
    json!({"single_predicate": {"input": header(name), "value_match": condition}})
}

fn skip_if(predicate: Value) -> Value {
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

#[test]
fn a_matcher_may_skip_only_what_no_rule_covers() {
    let path = |condition: Value| skip_if(when(":path", condition));
    let not = |predicate: Value| json!({"not_matcher": predicate});
    let both = |one: Value, two: Value| json!({"and_matcher": {"predicate": [one, two]}});
    let any = |one: Value, two: Value| json!({"or_matcher": {"predicate": [one, two]}});
    let regex = |regex: &str| json!({"safe_regex": {"regex": regex}});

    // A plain path has no dot segment, escape or doubled slash.
    let plain = || when(":path", regex(r"(/[\w-][\w.-]*)*/?(\?.*)?"));

    let covers_all = json!({});
    let covers_pay = json!({"path": {"prefix": "/pay"}});
    let covers_one = json!({"path": {"exact": "/pay"}});
    let covers_some = json!({"path": {"regex": "/v[0-9]+/pay(/.*)?"}});
    let is_post = || when(":method", json!({"exact": "POST"}));
    let prefix = |text: &str| json!({"prefix": text});
    let in_any_case = |text: &str| json!({"prefix": text, "ignore_case": true});

    // Each row has what the rule covers, the matcher, and whether it skips a covered request.
    #[rustfmt::skip]
    let rows = [
        (&covers_all, map("exact_match_map", ":method", json!({"GET": skip(), "HEAD": skip()})), false),
        (&covers_all, map("exact_match_map", ":method", json!({"GET": skip(), "POST": skip()})), true),
        (&covers_all, map("exact_match_map", ":method", json!({"POST": {"matcher": path(prefix("/x"))}})), true),
        (&covers_all, skip_if(not(when(":method", regex("(?i)POST|PATCH")))), false),
        (&covers_all, skip_if(not(when(":method", regex("POST|PATCH")))), true),
        (&covers_all, skip_if(not(is_post())), true),
        (&covers_all, path(json!({"exact": "/healthz"})), true),
        (&covers_pay, path(json!({"exact": "/healthz"})), false),
        // A service may read /static/../pay as /pay, and so does the filter.
        (&covers_pay, path(prefix("/static/")), true),
        (&covers_pay, skip_if(both(plain(), when(":path", prefix("/static/")))), false),
        (&covers_pay, skip_if(both(plain(), when(":path", prefix("/p")))), true),
        (&covers_pay, skip_if(both(plain(), when(":path", prefix("/payments/")))), true),
        (&covers_pay, skip_if(both(plain(), when(":path", prefix("/Pay")))), true),
        (&covers_pay, skip_if(both(plain(), not(when(":path", prefix("/pay"))))), true),
        (&covers_pay, skip_if(both(plain(), not(when(":path", in_any_case("/pay"))))), false),
        (&covers_pay, skip_if(not(when(":path", in_any_case("/pay")))), true),
        (&covers_pay, path(json!({"exact": "/pay%2Fx"})), true),
        (&covers_pay, path(json!({"exact": "/%70ay"})), true),
        (&covers_pay, path(json!({"exact": "//pay"})), true),
        (&covers_pay, path(json!({"exact": "/;a/pay"})), true),
        (&covers_pay, path(json!({"exact": "/x\\..\\pay"})), true),
        (&covers_pay, path(json!({"contains": "/../"})), true),
        (&covers_pay, path(json!({"exact": "/caf\u{e9}"})), true),
        (&covers_pay, path(json!({"suffix": "/health"})), true),
        (&covers_one, path(json!({"exact": "/pay/x"})), false),
        (&covers_one, path(json!({"exact": "/pay/"})), true),
        // The query belongs to the header, and not to the rule's path.
        (&covers_one, path(json!({"exact": "/pay?dry-run"})), true),
        (&covers_one, path(json!({"exact": "/x?a=%2F"})), false),
        (&covers_one, path(regex("/[a-z]+[?&]preview=1")), true),
        (&covers_one, skip_if(both(plain(), not(when(":path", regex("(?i)/pay/?"))))), true),
        // No request has a fragment.
        (&covers_one, path(json!({"exact": "/pay#top"})), false),
        (&covers_some, skip_if(both(plain(), when(":path", prefix("/v1/payments")))), false),
        (&covers_some, skip_if(both(plain(), when(":path", prefix("/v12/pay/1")))), true),
        (&covers_some, skip_if(both(plain(), not(when(":path", in_any_case("/v"))))), false),
        (&covers_some, skip_if(both(plain(), not(when(":path", in_any_case("/v1"))))), true),
        (&covers_pay, map("prefix_match_map", ":path", json!({"/": skip()})), true),
        (&covers_pay, map("exact_match_map", ":path", json!({"/static": skip(), "/pal": skip()})), false),
        (&covers_pay, map("exact_match_map", ":path", json!({"/pay": skip()})), true),
        (&covers_pay, skip_if(any(is_post(), when(":path", json!({"exact": "/x"})))), true),
        // An undecidable condition may be true.
        (&covers_pay, skip_if(when("x-internal", json!({"exact": "1"}))), true),
        (&covers_pay, skip_if(both(when("x-internal", json!({"exact": "1"})), when(":path", json!({"exact": "/x"})))), false),
    ];

    for (covers, matcher, skips) in rows {
        let found = found(covers, &matcher);
        assert_eq!(found.is_some(), skips, "{covers} {matcher:#} {found:?}");
    }

    // The message gives an example, or says that another spelling is the cause.
    let message = found(&covers_one, &path(json!({"exact": "/pay?dry-run"}))).unwrap();
    assert!(
        message.contains("POST /pay?dry-run, which rule p covers"),
        "{message}"
    );
    let message = found(&covers_pay, &path(prefix("/static/"))).unwrap();
    assert!(
        message.contains("a service may read as one that rule p covers"),
        "{message}"
    );
}
