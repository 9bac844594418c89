//! Changes of `jwt_authn`: which provider verifies a covered request, and when a change of its
//! token checks can change the scope.
//!
//! The rule covers `/pay`, and its scope is `x-account`. The provider `login` (issuer `a`, claim
//! `sub`) sets that header under `/`, and `staff` (issuer `b`, claim `id`) under `/admin`.

use serde_json::{Value, json};
use testkit::deep_merge;

use super::authentication::{ERROR, authorizer, file, provider, requirement, verifier};
use super::listeners::{
    SCOPE, assert_found, bootstrap, bootstrap_with_rules, by_account, filter, route, routes, sets,
};

const HARMLESS: &str = "";

fn named(provider: &str) -> Value {
    json!({ "provider_name": provider })
}

fn any_of(alternatives: &[&Value]) -> Value {
    json!({ "requires_any": { "requirements": alternatives } })
}

/// A `jwt_authn` with this requirement for all requests. The further providers are variants of
/// `login`: `twin` is the same, `mobile` has another claim, `open` takes any issuer, and `browser`
/// reads a cookie.
fn requiring(requirement: &Value, patch: &Value) -> Value {
    let mut by_cookie = provider("c", "x-account", "sub");
    by_cookie["from_cookies"] = json!(["token"]);

    let mut settings = json!({
        "providers": {
            "twin": provider("a", "x-account", "sub"),
            "mobile": provider("a", "x-account", "email"),
            "open": provider("", "x-account", "email"),
            "browser": by_cookie,
        },
        "rules": [{ "match": { "prefix": "/" }, "requires": requirement }],
    });
    deep_merge(&mut settings, patch);

    verifier(&settings)
}

#[test]
fn changed_token_checks_matter_if_a_rejected_token_can_still_get_through() {
    let login = named("login");
    let or_missing = json!({ "allow_missing": {} });
    let or_failed = json!({ "allow_missing_or_failed": {} });

    // Each row has a requirement, and the finding when the token checks of `login` change. The
    // change matters if a token that `login` rejects can still get through, as another account.
    #[rustfmt::skip]
    let rows = [
        (any_of(&[&login, &named("mobile")]), SCOPE),
        (any_of(&[&login, &named("open")]), SCOPE),
        (any_of(&[&login, &named("browser")]), SCOPE),
        (any_of(&[&login, &or_failed]), SCOPE),
        (any_of(&[&login, &json!({})]), SCOPE),
        (or_failed.clone(), SCOPE),
        (login.clone(), HARMLESS),
        (any_of(&[&login, &named("staff")]), HARMLESS),
        (any_of(&[&login, &named("twin")]), HARMLESS),
        (any_of(&[&login, &or_missing]), HARMLESS),
        (json!({ "requires_all": { "requirements": [login, named("browser")] } }), HARMLESS),
    ];

    // Each pair has the new token checks, and settings that both files share. With
    // `filter_state_rules`, the comparison can't tell which requirement a request meets.
    let changes = [
        (json!({ "audiences": ["app"] }), json!({})),
        (
            json!({ "local_jwks": { "inline_string": "new keys" } }),
            json!({ "filter_state_rules": { "name": "a" } }),
        ),
    ];

    for (requirement, expected) in rows {
        for (new_checks, shared) in &changes {
            let mut patch = shared.clone();
            patch["providers"] = json!({ "login": new_checks });

            let old = file(&[&requiring(&requirement, shared)]);
            let new = file(&[&requiring(&requirement, &patch)]);
            assert_found(old, new, expected, "jwt_authn");
        }
    }
}

#[test]
fn the_audiences_of_a_requirement_count_like_those_of_its_provider() {
    for (other, expected) in [("mobile", SCOPE), ("staff", HARMLESS)] {
        let issued_for = |audience: &str| {
            let login = json!({ "provider_and_audiences": { "provider_name": "login", "audiences": [audience] } });
            file(&[&requiring(&any_of(&[&login, &named(other)]), &json!({}))])
        };

        assert_found(issued_for("web"), issued_for("app"), expected, "jwt_authn");
    }
}

#[test]
fn all_providers_matter_if_the_requirement_names_no_provider() {
    let optional = json!({ "allow_missing": {} });
    let by_email = json!({ "providers": { "staff": provider("b", "x-account", "email") } });

    let old = file(&[&requiring(&optional, &json!({}))]);
    let new = file(&[&requiring(&optional, &by_email)]);
    assert_found(old, new, SCOPE, "jwt_authn");
}

#[test]
fn another_claim_is_an_error_only_for_a_rule_that_reads_its_header() {
    let mut staff_route = route("/admin", None);
    staff_route["typed_per_filter_config"] =
        json!({ "jwt_authn": { "requirement_name": "of_staff" } });
    let chosen_by_route = json!({ "route_config": routes(&[staff_route, route("/", None)]) });

    // The provider `staff` certainly verifies the requests of the rule `admin`. If routes choose
    // the requirement, it may verify those of the rule for `/pay` too.
    for (settings, for_other_header) in [(json!({}), HARMLESS), (chosen_by_route, SCOPE)] {
        for (header, expected) in [("x-staff", for_other_header), ("x-account", ERROR)] {
            let admin = json!({ "name": "admin", "match": { "path": { "prefix": "/admin" } }, "scope": [{ "header": header }] });
            let with_claim = |claim: &str| {
                let login = verifier(&json!({
                    "providers": { "staff": provider("b", "x-account", claim) },
                    "requirement_map": { "of_staff": named("staff") },
                }));
                bootstrap_with_rules(&[by_account(), admin.clone()], &[&login], &settings)
            };

            assert_found(with_claim("id"), with_claim("email"), expected, "scope");
        }
    }
}

#[test]
fn a_claim_counts_for_a_rule_that_reads_a_copy_of_its_header() {
    let admin = json!({ "name": "admin", "match": { "path": { "prefix": "/admin" } }, "scope": [{ "header": "x-staff" }] });
    let copy = sets("x-staff", "%REQ(x-account)%");
    let claim_in = |header: &str| {
        let login = verifier(&json!({ "providers": { "staff": provider("b", header, "id") } }));
        bootstrap_with_rules(&[by_account(), admin.clone()], &[&login, &copy], &json!({}))
    };

    assert_found(
        claim_in("x-account"),
        claim_in("x-other"),
        SCOPE,
        "jwt_authn",
    );
}

#[test]
fn a_provider_for_one_host_matters_only_if_a_rule_may_cover_the_host() {
    let mut rule = by_account();
    rule["match"]["hosts"] = json!(["shop.test"]);

    for (host, expected) in [
        (json!({ "exact": "admin.test" }), HARMLESS),
        (json!({ "exact": "shop.test" }), ERROR),
        (json!({ "exact": "shop.test:8443" }), SCOPE),
        (json!({ "exact": "shop.test." }), SCOPE),
        (json!({ "prefix": "admin." }), SCOPE),
    ] {
        let mut for_host = requirement("/", "staff");
        for_host["match"]["headers"] = json!([{ "name": ":authority", "string_match": host }]);
        let with_claim = |claim: &str| {
            let login = verifier(&json!({
                "providers": { "staff": provider("b", "x-account", claim) },
                "rules": [for_host, requirement("/", "login")],
            }));
            bootstrap(&rule, &[&login], &json!({}))
        };

        assert_found(with_claim("id"), with_claim("email"), expected, "scope");
    }
}

#[test]
fn a_path_that_moves_to_a_provider_with_another_claim_is_an_error() {
    let with_rules = |rules: Value| file(&[&requiring(&json!({}), &json!({ "rules": rules }))]);
    let catch_all = requirement("/", "login");
    let mut for_app = requirement("/", "mobile");
    for_app["match"]["headers"] = json!([{ "name": "x-app", "present_match": true }]);

    // Each row has rules of `jwt_authn`, which are compared with `[catch_all]` in both directions.
    #[rustfmt::skip]
    let rows = [
        (json!([requirement("/pay", "mobile"), catch_all]), ERROR),
        (json!([requirement("/pay/cards", "mobile"), catch_all]), ERROR),
        (json!([requirement("/pay/cards", "login"), requirement("/pay/cards/new", "mobile"), catch_all]), SCOPE),
        (json!([for_app, catch_all]), SCOPE),
        (json!([catch_all, requirement("/pay", "mobile")]), HARMLESS),
    ];

    for (rules, expected) in rows {
        let (before, after) = (with_rules(json!([catch_all])), with_rules(rules));
        assert_found(before.clone(), after.clone(), expected, "scope");
        assert_found(after, before, expected, "scope");
    }
}

#[test]
fn removing_a_header_is_harmless_only_if_a_provider_always_replaces_the_header() {
    let mutations = json!({ "mutations": { "request_mutations": [{ "remove": "x-account" }] } });
    let removal = filter("header_mutation", "HeaderMutation", mutations);
    let mut internal_only = json!({ "route_config": routes(&[route("/", None)]) });
    internal_only["route_config"]["internal_only_headers"] = json!(["x-account"]);

    let optional = any_of(&[&named("login"), &json!({ "allow_missing": {} })]);
    let public = json!({ "match": { "prefix": "/pay/public" } });

    // Each row has the authentication, and the finding for removing `x-account` in front of it.
    #[rustfmt::skip]
    let rows = [
        (verifier(&json!({})), HARMLESS),
        (requiring(&any_of(&[&named("login"), &named("staff")]), &json!({})), HARMLESS),
        (requiring(&optional, &json!({})), SCOPE),
        (verifier(&json!({ "rules": [public, requirement("/", "login")] })), SCOPE),
        (verifier(&json!({ "rules": [requirement("/pay", "login")] })), SCOPE),
        (verifier(&json!({ "providers": { "login": { "from_headers": [{ "name": "x-account" }] } } })), SCOPE),
        // The client's value stays if the server's answer lacks the header.
        (authorizer(&json!({})), SCOPE),
    ];

    for (login, expected) in rows {
        let old = file(&[&login]);
        assert_found(
            old.clone(),
            file(&[&removal, &login]),
            expected,
            "header_mutation",
        );

        let new = bootstrap(&by_account(), &[&login], &internal_only);
        assert_found(old, new, expected, "internal_only_headers");
    }
}

#[test]
fn a_replaced_header_counts_if_a_route_reads_it() {
    let mut for_members = route("/", None);
    for_members["match"]["headers"] = json!([{ "name": "x-account", "present_match": true }]);
    let mut settings = json!({ "route_config": routes(&[for_members, route("/", None)]) });
    let login = verifier(&json!({}));
    let old = bootstrap(&by_account(), &[&login], &settings);

    settings["route_config"]["internal_only_headers"] = json!(["x-account"]);
    let new = bootstrap(&by_account(), &[&login], &settings);

    assert_found(old, new, SCOPE, "internal_only_headers");
}
