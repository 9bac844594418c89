//! A key that the user has chosen is no field of Envoy, whatever its name.
//!
//! Here a key is a name in one of the user's maps, such as a log format, and no idempotency key.
//! `protect` warns with `[unread-value]` if a field's value has the wrong shape or is a variable.

use serde_json::{Value, json};

use crate::harness::{
    FOR_CLIENTS, FOR_EXECUTIONS, detached, first_route, guards, http1, manager, protect, routes,
    shop,
};

const HTTP: &str = "type.googleapis.com/envoy.extensions.filters.http";

/// Names of Envoy's fields that `insert` looks for, and so might mistake a user's key for.
const FIELDS: [&str; 12] = [
    "route",
    "match",
    "disabled",
    "retry_policy",
    "idle_timeout",
    "cluster_header",
    "http_filters",
    "filter_chains",
    "virtual_hosts",
    "authenticated",
    "filter_state",
    "remote_address",
];

/// A shop that has the key in each kind of map.
fn shop_with_key(key: &str) -> Value {
    let mut file = shop(&Value::Null, &http1());

    first_route(&mut file, FOR_CLIENTS)["typed_per_filter_config"] = json!({
        "authz": {
            "@type": format!("{HTTP}.ext_authz.v3.ExtAuthzPerRoute"),
            "check_settings": {"context_extensions": {key: "v1"}},
        },
        "script": {"@type": format!("{HTTP}.lua.v3.LuaPerRoute"), "filter_context": {key: "v1", "nested": [{key: 1}]}},
    });

    let manager = manager(&mut file, FOR_CLIENTS);
    manager["local_reply_config"] = json!({"mappers": [{
        "filter": {"not_health_check_filter": {}},
        "body_format_override": {"json_format": {key: "%RESPONSE_CODE%"}},
    }]});
    manager["access_log"] = json!([{"name": "log", "typed_config": {
        "@type": "type.googleapis.com/envoy.extensions.access_loggers.stream.v3.StdoutAccessLog",
        "log_format": {"json_format": {key: "%RESPONSE_CODE%"}},
    }}]);
    manager["http_filters"] = json!([
        {"name": "jwt", "typed_config": {
            "@type": format!("{HTTP}.jwt_authn.v3.JwtAuthentication"),
            "providers": {key: {"issuer": "a"}},
            "requirement_map": {key: {"allow_missing": {}}},
        }},
        {"name": "authz", "typed_config": {"@type": format!("{HTTP}.ext_authz.v3.ExtAuthz"), "grpc_service": {}}},
        {"name": "envoy.filters.http.router"},
    ]);
    file
}

/// The measures of a protected file that a key of the user's must not affect.
#[derive(Debug, PartialEq)]
struct Outline {
    lines: usize,
    retry_guards: [bool; 2],
    detached_routes: usize,
    changes: usize,
    warnings: usize,
}

/// Protects the shop with this key, and asserts that every value could be read.
fn outline(key: &str) -> Outline {
    let inserted = protect(&shop_with_key(key), detached()).unwrap();

    let warnings = format!("{:?}", inserted.warnings);
    assert!(!warnings.contains("[unread-value]"), "{key}: {warnings}");
    Outline {
        lines: inserted.text.lines().count(),
        retry_guards: guards(&inserted),
        detached_routes: routes(&inserted, FOR_EXECUTIONS).len(),
        changes: inserted.changes.len(),
        warnings: inserted.warnings.len(),
    }
}

#[test]
fn a_key_with_the_name_of_a_field_changes_nothing() {
    // `team` is the name of no field.
    let expected = outline("team");
    assert_eq!(expected.detached_routes, 1);

    for key in FIELDS {
        assert_eq!(outline(key), expected, "{key}");
    }
}

/// As fields of Envoy, `user_id` and `userId` would be the same.
#[test]
fn two_keys_may_differ_only_in_their_spelling() {
    let mut file = shop_with_key("user_id");
    let format =
        &mut manager(&mut file, FOR_CLIENTS)["access_log"][0]["typed_config"]["log_format"];
    format["json_format"]["userId"] = json!("%REQ(x-user)%");

    let inserted = protect(&file, json!({})).unwrap();

    assert!(inserted.text.contains("userId"));
}

#[test]
fn a_variable_in_the_data_of_a_script_still_counts() {
    let mut file = shop_with_key("team");
    first_route(&mut file, FOR_CLIENTS)["typed_per_filter_config"]["script"]["filter_context"]["team"] =
        json!("${TEAM}");

    let warnings = protect(&file, json!({})).unwrap().warnings;

    assert!(format!("{warnings:?}").contains("[unread-value]"));
}
