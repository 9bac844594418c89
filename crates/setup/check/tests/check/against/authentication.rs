//! Changes to the authentication filters, and to the filters in front of them.
//!
//! crates/cli/tests/configuration/into/edits/ has the ordinary ones, on a real Envoy.
//!
//! The rule covers `/pay`, and its scope is the header `x-account`.

use serde_json::{Value, json};
use testkit::deep_merge;

use super::listeners::{SCOPE, assert_found, bootstrap, by_account, filter, route, routes, sets};
use super::summary;
use crate::Scratch;
use crate::harness::Check;

pub const ERROR: &str = "error changed-scope";

/// A provider of tokens that copies this claim into this header.
pub fn provider(issuer: &str, header: &str, claim: &str) -> Value {
    json!({ "issuer": issuer, "claim_to_headers": [{ "header_name": header, "claim_name": claim }] })
}

/// An entry of `jwt_authn`'s rules: paths with this prefix need a token of this provider.
pub fn requirement(prefix: &str, provider: &str) -> Value {
    json!({ "match": { "prefix": prefix }, "requires": { "provider_name": provider } })
}

/// A `jwt_authn` with this patch. Its provider `login` puts the claim `sub` into `x-account`. For
/// `/admin`, which the rule doesn't cover, `staff` puts `id` there.
pub fn verifier(patch: &Value) -> Value {
    let mut settings = json!({
        "providers": { "login": provider("a", "x-account", "sub"), "staff": provider("b", "x-account", "id") },
        "rules": [requirement("/admin", "staff"), requirement("/", "login")],
    });
    deep_merge(&mut settings, patch);

    filter("jwt_authn", "JwtAuthentication", settings)
}

/// An `ext_authz` whose server may set `x-account`, with this patch.
pub fn authorizer(patch: &Value) -> Value {
    let headers = json!({ "patterns": [{ "exact": "x-account" }] });
    let mut settings = json!({ "http_service": {
        "server_uri": { "cluster": "authorizer", "timeout": "1s" },
        "authorization_response": { "allowed_upstream_headers": headers },
    } });
    deep_merge(&mut settings, patch);

    filter("ext_authz", "ExtAuthz", settings)
}

/// A bootstrap with these filters in front of the rule `by_account()`.
pub fn file(in_front: &[&Value]) -> Value {
    bootstrap(&by_account(), in_front, &json!({}))
}

#[test]
fn only_the_providers_of_covered_requests_count() {
    let for_members =
        json!({ "prefix": "/", "headers": [{ "name": "x-member", "present_match": true }] });

    // Each row has a patch of the verifier, the finding, and words of its message.
    #[rustfmt::skip]
    let rows = [
        (json!({ "providers": { "login": provider("a", "x-account", "email") } }), ERROR, "from the claim email in place of the claim sub"),
        (json!({ "providers": { "login": provider("c", "x-account", "sub") } }), SCOPE, "jwt_authn"),
        (json!({ "providers": { "login": provider("a", "x-other", "sub") } }), SCOPE, "jwt_authn"),
        (json!({ "providers": { "login": { "from_cookies": ["token"] } } }), SCOPE, "jwt_authn"),
        (json!({ "rules": [requirement("/pay/cards", "staff"), requirement("/", "login")] }), SCOPE, "jwt_authn"),
        (json!({ "rules": [requirement("${PATH}", "staff"), requirement("/", "login")] }), SCOPE, "jwt_authn"),
        (json!({ "rules": [{ "match": for_members, "requires": { "provider_name": "login" } }] }), SCOPE, "jwt_authn"),
        (json!({ "filter_state_rules": { "name": "a" } }), SCOPE, "jwt_authn"),
        (json!({ "providers": { "staff": provider("b", "x-account", "email") } }), "", ""),
        (json!({ "providers": { "login": { "payload_in_metadata": "jwt" } } }), "", ""),
        (json!({ "rules": [requirement("/pay/cards", "login"), requirement("/", "login"), requirement("/pay", "staff")] }), "", ""),
    ];

    for (patch, expected, text) in rows {
        let old = file(&[&verifier(&json!({}))]);
        assert_found(old, file(&[&verifier(&patch)]), expected, text);
    }
}

#[test]
fn the_requirement_that_routes_name_counts() {
    let file = |claim: &str| {
        let patch = json!({
            "providers": { "staff": provider("b", "x-account", claim) },
            "requirement_map": { "of_staff": { "provider_name": "staff" } },
        });
        let mut route = route("/", None);
        route["typed_per_filter_config"] =
            json!({ "jwt_authn": { "requirement_name": "of_staff" } });

        let settings = json!({ "route_config": routes(&[route]) });
        bootstrap(&by_account(), &[&verifier(&patch)], &settings)
    };

    assert_found(file("id"), file("email"), ERROR, "the claim email");
}

#[test]
fn a_mutation_is_an_error_if_the_files_show_another_value() {
    let claim = |name: &str| format!("%DYNAMIC_METADATA(envoy.filters.http.jwt_authn:jwt:{name})%");

    // Each row has the old and the new value of `x-account`, the finding, and words of its message.
    #[rustfmt::skip]
    let rows: [(&str, &str, &str, &str); 10] = [
        ("%REQ(x-a)%", "%REQ(x-b)%", ERROR, "from the header x-b in place of the header x-a"),
        ("%REQ(x-a)%", "%REQ(x-a)%/%REQ(x-b)%", ERROR, "x-account"),
        ("%REQ(x-a)%/%REQ(x-b)%", "%REQ(x-b)%/%REQ(x-a)%", ERROR, "x-account"),
        ("-%REQ(x-a)%", "%REQ(x-a)%-", ERROR, "gives x-account another value"),
        ("one", "two", ERROR, "gives x-account another value"),
        (&claim("sub"), &claim("email"), ERROR, "the claim email"),
        ("%REQ(x-a)%", &claim("sub"), SCOPE, "sets-x-account"),
        ("%REQ(x-a)%", "%REQ(x-a?x-b)%", SCOPE, "sets-x-account"),
        ("one", "${ACCOUNT}", SCOPE, "sets-x-account"),
        ("one", "%REQ(x-a)%", SCOPE, "sets-x-account"),
    ];

    for (old, new, expected, text) in rows {
        let file = |format: &str| file(&[&sets("x-account", format)]);
        assert_found(file(old), file(new), expected, text);
    }
}

#[test]
fn what_can_change_the_answer_of_an_authorizer_counts() {
    let plain = authorizer(&json!({}));
    let lenient = |timeout: &str| {
        authorizer(
            &json!({ "failure_mode_allow": true, "http_service": { "server_uri": { "timeout": timeout } } }),
        )
    };
    let reading =
        authorizer(&json!({ "allowed_headers": { "patterns": [{ "exact": "x-tenant" }] } }));
    let tenant = sets("x-tenant", "1");

    // Each row has the old filters, the new ones, the finding, and words of its message. The server
    // gets `authorization` by default, and `x-tenant` only from `reading`.
    #[rustfmt::skip]
    let rows: [(&[&Value], &[&Value], &str, &str); 5] = [
        (&[&lenient("1s")], &[&lenient("0.1s")], SCOPE, "ext_authz"),
        (&[&plain], &[&reading], SCOPE, "ext_authz"),
        (&[&reading], &[&tenant, &reading], SCOPE, "sets-x-tenant"),
        (&[&plain], &[&sets("authorization", "1"), &plain], SCOPE, "sets-authorization"),
        (&[&plain], &[&tenant, &plain], "", ""),
    ];

    for (old, new, expected, text) in rows {
        assert_found(file(old), file(new), expected, text);
    }
}

#[test]
fn a_route_without_the_filter_is_harmless_where_no_rule_matches() {
    let mut health = route("/healthz", None);
    health["metadata"] = json!({ "filter_metadata": { "idempotency": { "off": true } } });
    let settings = json!({ "route_config": routes(&[health, route("/", None)]) });

    assert_found(file(&[]), bootstrap(&by_account(), &[], &settings), "", "");
}

#[test]
fn a_route_that_skips_the_filter_where_a_rule_has_gone_is_no_second_error() {
    let mut skipping = route("/pay", None);
    skipping["typed_per_filter_config"] = json!({ "wasm": { "disabled": true } });
    let settings = json!({ "route_config": routes(&[skipping, route("/", None)]) });
    let mut rolled_back = by_account();
    rolled_back["mode"] = json!("off");

    for (rule, expected, text) in [
        (
            by_account(),
            "error changed-route",
            "switches the filter off",
        ),
        (rolled_back, "error changed-coverage", "no longer enforced"),
    ] {
        assert_found(file(&[]), bootstrap(&rule, &[], &settings), expected, text);
    }
}

#[test]
fn a_further_listener_is_quiet_if_it_finds_the_records() {
    let old = file(&[&verifier(&json!({}))]);
    let by_email = json!({ "providers": { "login": provider("a", "x-account", "email") } });

    for (patch, expected) in [(json!({}), ""), (by_email, "error not-compared")] {
        let mut listener = file(&[&verifier(&patch)])["static_resources"]["listeners"][0].take();
        listener["name"] = json!("tls");
        let mut new = old.clone();
        let listeners = new["static_resources"]["listeners"].as_array_mut();
        listeners.unwrap().push(listener);

        assert_found(old.clone(), new, expected, "has no counterpart");
    }
}

/// A comment that allows `changed-scope` accepts neither a change of the key nor an error.
#[test]
fn an_allow_comment_suppresses_only_the_warnings_of_its_code() {
    let login = verifier(&json!({}));
    let by_email =
        verifier(&json!({ "providers": { "login": provider("a", "x-account", "email") } }));
    let key = sets("idempotency-key", "%REQ(x-key)%");

    // Each row has the new filters, and the finding that remains in spite of the comment.
    let rows: [(&[&Value], &str); 4] = [
        (&[&sets("authorization", "1"), &login], ""),
        (&[&key, &login], "warning uncertain-change"),
        (&[&login, &key], "warning uncertain-change"),
        (&[&by_email], ERROR),
    ];
    for (filters, expected) in rows {
        let folder = Scratch::new();
        let old = folder.put("old.yaml", &file(&[&login]).to_string());
        let commented = format!("# validate --allow changed-scope\n{}", file(filters));

        let check = Check::new([folder.put("new.yaml", &commented)]).against(old);
        assert_eq!(summary(&check.run_json().json()["files"][0]), expected);
    }
}
