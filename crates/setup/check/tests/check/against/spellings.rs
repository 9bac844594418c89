//! A file and Envoy's dump spell the same settings differently.
//!
//! Any real change of an unknown filter gives `SCOPE`, the warning that callers may get another
//! scope.

use serde_json::{Value, json};

use super::listeners::{SCOPE, assert_found, bootstrap, by_account, filter};

/// A bootstrap with these settings for a filter of which the comparison knows nothing.
fn file(settings: &Value) -> Value {
    let unknown = filter("golang", "Config", settings.clone());

    bootstrap(&by_account(), &[&unknown], &json!({}))
}

/// The same listener as Envoy's `/config_dump` shows it.
fn dump(settings: &Value) -> Value {
    json!({ "configs": [{
        "@type": "type.googleapis.com/envoy.admin.v3.ListenersConfigDump",
        "static_listeners": [{ "listener": file(settings)["static_resources"]["listeners"][0] }],
    }] })
}

#[test]
fn a_setting_that_is_only_spelled_differently_is_no_change() {
    // Each row has the settings as written, as dumped, and the finding.
    #[rustfmt::skip]
    let rows = [
        (json!({ "timeout": "0.5s" }), json!({ "timeout": "0.500s" }), ""),
        (json!({ "timeout": { "seconds": 2 } }), json!({ "timeout": "2s" }), ""),
        (json!({ "maxBytes": 10 }), json!({ "max_bytes": "10" }), ""),
        (json!({ "max_bytes": { "value": 10 } }), json!({ "max_bytes": 10 }), ""),
        (json!({ "forward": false, "names": [], "prefix": "", "count": 0 }), json!({}), ""),
        (json!({ "denominator": "HUNDRED", "request_body_mode": "buffered" }), json!({ "request_body_mode": "BUFFERED" }), ""),
        (json!({ "names": "a" }), json!({ "names": ["a"] }), ""),
        (json!({ "timeout": "0.5s" }), json!({ "timeout": "0.050s" }), SCOPE),
        // This switch is on by default.
        (json!({ "case_sensitive": false }), json!({}), SCOPE),
        // A free text is no duration, and a key of the user's is no field.
        (json!({ "value": "0.5s" }), json!({ "value": "0.500s" }), SCOPE),
        (json!({ "metadata": { "userId": 1 } }), json!({ "metadata": { "user_id": 1 } }), SCOPE),
    ];

    for (written, dumped, expected) in rows {
        assert_found(dump(&dumped), file(&written), expected, "golang");
    }
}

#[test]
fn between_two_files_an_unknown_switch_counts_even_if_it_is_off() {
    let switched_off = file(&json!({ "sets_account": false }));

    assert_found(file(&json!({})), switched_off, SCOPE, "golang");
}
