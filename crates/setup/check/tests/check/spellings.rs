//! The findings about the spellings of a path: `path-normalization`, and the note on `\w`.
//!
//! The bootstrap is `envoy/minimal.yaml`, whose rule covers `/payments` in every spelling, such as
//! `/static/../payments`. If Envoy doesn't normalize paths, such a request takes the route of
//! `/static`. That is a warning if it can change what happens to the payment, and otherwise a note.
//! If no spelling can reach another route or rule, there is no finding.

use crate::minimal_bootstrap::MinimalBootstrap;

const CODE: &str = "path-normalization";
const JWT: &str = "jwt_authn.v3.JwtAuthentication";
const FORWARDS: &str = "route: { cluster: payments }";
const SLOW: &str = "route: { cluster: payments, timeout: 60s }";
const CANARY: &str = "prefix: /, headers: [{ name: x-canary, present_match: true }]";
/// A route that switches the filter off.
const OFF: &str =
    "route: { cluster: payments }, metadata: { filter_metadata: { idempotency: { 'off': true } } }";

/// A bootstrap that doesn't normalize paths, with this route in front of one that takes all.
fn minimal_with(condition: &str, settings: &str) -> MinimalBootstrap {
    let routes = format!(
        "[{{ match: {{ {condition} }}, {settings} }}, {{ match: {{ prefix: / }}, {FORWARDS} }}]"
    );

    MinimalBootstrap::new()
        .set("", "normalize_path", "false")
        .set("/route_config/virtual_hosts/0", "routes", &routes)
}

#[test]
fn path_normalization_is_a_note_if_all_spellings_are_treated_alike() {
    for (condition, settings) in [
        ("prefix: /payments", FORWARDS),
        ("prefix: /static", "name: files, route: { cluster: files }"),
    ] {
        let severities = minimal_with(condition, settings).severities(CODE);

        assert_eq!(severities, ["note"], "{condition}: {settings}");
    }
}

#[test]
fn path_normalization_is_a_note_if_another_spelling_may_reach_another_rule() {
    let other = r#""rules": [ { "name": "orders", "match": { "path": { "prefix": "/orders" } }, "scope": "shared" },"#;

    let minimal = minimal_with("prefix: /", FORWARDS).configured(r#""rules": ["#, other);

    assert_eq!(minimal.severities(CODE), ["note"]);
}

/// `init` writes such a pair of rules.
#[test]
fn path_normalization_is_quiet_if_the_method_alone_chooses_the_rule() {
    let other = r#""rules": [ { "name": "put", "match": { "methods": ["PUT", "DELETE"], "path": { "prefix": "/payments" } }, "scope": "shared" },"#;

    let minimal = minimal_with("prefix: /", FORWARDS).configured(r#""rules": ["#, other);

    assert_eq!(minimal.severities(CODE), [""; 0]);
}

#[test]
fn path_normalization_is_a_warning_if_a_script_may_choose_the_route() {
    let script = "default_source_code: { inline_string: 'function envoy_on_request(h) h:headers():add(\"x-canary\", h:headers():get(\":path\")) end' }";

    let minimal = minimal_with(CANARY, SLOW).with_first_filter("front", "lua.v3.Lua", script);

    assert_eq!(minimal.severities(CODE), ["warning"]);
}

#[test]
fn path_normalization_is_quiet_if_no_spelling_reaches_another_route() {
    let only_get = "prefix: /static, headers: [{ name: ':method', string_match: { exact: GET } }]";

    // The two routes that switch the filter off can't get a payment: one has an exact path, and the
    // other takes only GET.
    for (condition, settings) in [
        ("prefix: /", FORWARDS),
        (CANARY, SLOW),
        ("prefix: /, grpc: {}", SLOW),
        ("prefix: /old", "redirect: { path_redirect: /new }"),
        ("prefix: /health", "direct_response: { status: 200 }"),
        ("path: /health", OFF),
        (only_get, OFF),
    ] {
        let severities = minimal_with(condition, settings).severities(CODE);

        assert_eq!(severities, [""; 0], "{condition}: {settings}");
    }
}

#[test]
fn path_normalization_is_quiet_if_another_spelling_is_refused() {
    // These routes replace the bootstrap's.
    let routes = format!(
        "[{{ match: {{ prefix: /payments }}, {FORWARDS} }}, {{ match: {{ prefix: / }}, direct_response: {{ status: 404 }} }}]"
    );

    let minimal =
        minimal_with("prefix: /", FORWARDS).set("/route_config/virtual_hosts/0", "routes", &routes);

    assert_eq!(minimal.severities(CODE), [""; 0]);
}

#[test]
fn path_normalization_is_a_warning_if_another_spelling_may_be_treated_differently() {
    let disabling = |filter: &str| {
        format!("{FORWARDS}, typed_per_filter_config: {{ {filter}: {{ disabled: true }} }}")
    };

    for (condition, settings) in [
        ("prefix: /static", OFF),
        (
            "prefix: /, headers: [{ name: ':path', string_match: { prefix: /static } }]",
            SLOW,
        ),
        ("prefix: /static", &disabling("idempotency")),
        ("prefix: /static", &disabling("authentication")),
        (
            "prefix: /search",
            "route: { cluster: payments, retry_policy: { retry_on: 5xx } }",
        ),
        (
            "prefix: /search",
            "route: { cluster: payments, request_mirror_policies: [{ cluster: payments }] }",
        ),
        (
            "path: /payments",
            "route: { cluster: payments, timeout: 60s }",
        ),
        (
            "prefix: /payments/internal",
            "direct_response: { status: 403 }",
        ),
    ] {
        let severities = minimal_with(condition, settings).severities(CODE);

        assert_eq!(severities, ["warning"], "{condition}: {settings}");
    }
}

#[test]
fn path_normalization_is_a_warning_if_another_spelling_has_another_record() {
    let path = r#"{ "property": ["request", "url_path"] }"#;

    // The path is a part of the scope, or the key.
    for settings in [
        format!(r#""scope": [{path},"#),
        format!(r#""key": {{ "from": [{path}] }}, "scope": ["#),
    ] {
        let minimal =
            minimal_with("prefix: /payments", FORWARDS).configured(r#""scope": ["#, &settings);

        assert_eq!(minimal.severities(CODE), ["warning"], "{settings}");
    }
}

#[test]
fn path_normalization_is_a_warning_if_the_file_lacks_some_routes() {
    // With `vhds`, virtual hosts come from a server.
    let minimal = minimal_with("prefix: /payments", FORWARDS).set("/route_config", "vhds", "{}");

    assert_eq!(minimal.severities(CODE), ["warning"]);
}

#[test]
fn path_normalization_is_a_warning_if_another_spelling_may_avoid_authentication() {
    let required = |condition: &str| {
        format!("{{ match: {{ {condition} }}, requires: {{ provider_name: login }} }}")
    };
    let all = required("prefix: /");
    let rbac = "rules: { policies: { open: { permissions: [{ url_path: { path: { prefix: /static } } }] } } }";

    // Each row has a filter, its settings, and the severity. An exemption by prefix, or a
    // requirement for an exact path, misses other spellings.
    for (kind, fields, severity) in [
        (JWT, format!("rules: [{all}]"), "note"),
        (
            JWT,
            format!("rules: [{{ match: {{ path: /health }} }}, {all}]"),
            "note",
        ),
        (
            JWT,
            format!("rules: [{{ match: {{ prefix: /static }} }}, {all}]"),
            "warning",
        ),
        (
            JWT,
            format!("rules: [{}]", required("path: /payments")),
            "warning",
        ),
        ("rbac.v3.RBAC", rbac.to_owned(), "warning"),
    ] {
        let minimal =
            minimal_with("prefix: /payments", FORWARDS).with_first_filter("front", kind, &fields);

        assert_eq!(minimal.severities(CODE), [severity], "{fields}");
    }
}

/// In a path, a letter outside ASCII arrives percent-encoded, and `\w` doesn't match the `%`.
#[test]
fn a_regex_whose_word_class_misses_letters_outside_ascii_gets_a_note() {
    for (regex, has_note) in [
        (r"/shops/[\w-]+/pay", true),
        (r"/shops/\w+/pay", true),
        (r"/shops/[^\W_]+/pay", true),
        (r"/shops/[\w%-]+/pay", false),
        (r"/shops/[^/]+/pay", false),
        (r"/shops/\d+/pay", false),
    ] {
        let matcher = format!(r#""regex": {regex:?}"#);
        let minimal = MinimalBootstrap::new().configured(r#""prefix": "/payments""#, &matcher);

        let expected = Vec::from_iter(has_note.then_some("note"));
        assert_eq!(minimal.severities("rule-path"), expected, "{regex}");
    }
}
