//! Which provider of `jwt_authn` verifies a covered request, and when its checks choose the scope.
//!
//! The rule covers `/pay`, and its scope is `x-account`. `provider` takes an issuer, a header, and
//! the claim that goes into it. `verifier` has two of them: `login` (issuer `a`, claim `sub`) for
//! `/`, and `staff` (issuer `b`, claim `id`) for `/admin`. `assert_found` takes the old file, the
//! new one, the finding as `SEVERITY CODE`, and words of its message. An empty finding means that
//! the change is harmless. `SCOPE` warns that the scope may change, and `ERROR` says that it does.

use serde_json::{Value, json};
use testkit::deep_merge;

use super::authentication::{ERROR, authorizer, file, provider, requirement, verifier};
use super::listeners::{
    SCOPE, assert_found, bootstrap, bootstrap_with_rules, by_account, filter, route, routes, sets,
};

fn named(provider: &str) -> Value {
    json!({ "provider_name": provider })
}

fn any_of(alternatives: &[&Value]) -> Value {
    json!({ "requires_any": { "requirements": alternatives } })
}

/// A `jwt_authn` with this requirement for all requests. Beside `login`, it has its `twin`, and
/// providers that differ from it in the claim (`mobile`), take any issuer (`open`), or read a
/// cookie (`browser`).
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

    // The checks of `login` change. That matters if a token that fails them can get through with
    // another account.
    #[rustfmt::skip]
    let rows = [
        (any_of(&[&login, &named("mobile")]), SCOPE),
        (any_of(&[&login, &named("open")]), SCOPE),
        (any_of(&[&login, &named("browser")]), SCOPE),
        (any_of(&[&login, &or_failed]), SCOPE),
        (any_of(&[&login, &json!({})]), SCOPE),
        (or_failed.clone(), SCOPE),
        (login.clone(), ""),
        (any_of(&[&login, &named("staff")]), ""),
        (any_of(&[&login, &named("twin")]), ""),
        (any_of(&[&login, &or_missing]), ""),
        (json!({ "requires_all": { "requirements": [login, named("browser")] } }), ""),
    ];

    // Each pair has a change of the checks, and settings that both files have. With
    // `filter_state_rules`, the comparison can't tell which requirement a request meets.
    let changes = [
        (json!({ "audiences": ["app"] }), json!({})),
        (
            json!({ "local_jwks": { "inline_string": "new keys" } }),
            json!({ "filter_state_rules": { "name": "a" } }),
        ),
    ];

    for (requirement, expected) in rows {
        for (check, base) in &changes {
            let mut patch = base.clone();
            patch["providers"] = json!({ "login": check });

            let old = file(&[&requiring(&requirement, base)]);
            let new = file(&[&requiring(&requirement, &patch)]);
            assert_found(old, new, expected, "jwt_authn");
        }
    }
}

#[test]
fn the_audiences_of_a_requirement_count_like_those_of_its_provider() {
    for (other, expected) in [("mobile", SCOPE), ("staff", "")] {
        let file = |audience: &str| {
            let login = json!({ "provider_and_audiences": { "provider_name": "login", "audiences": [audience] } });
            file(&[&requiring(&any_of(&[&login, &named(other)]), &json!({}))])
        };

        assert_found(file("web"), file("app"), expected, "jwt_authn");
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
    let mut by_name = route("/admin", None);
    by_name["typed_per_filter_config"] = json!({ "jwt_authn": { "requirement_name": "of_staff" } });
    let chosen_by_route = json!({ "route_config": routes(&[by_name, route("/", None)]) });

    // Only the rule `admin` meets `staff` for certain. Where routes choose the requirement, the
    // rule for `/pay` may meet it too.
    for (settings, if_unread) in [(json!({}), ""), (chosen_by_route, SCOPE)] {
        for (header, expected) in [("x-staff", if_unread), ("x-account", ERROR)] {
            let admin = json!({ "name": "admin", "match": { "path": { "prefix": "/admin" } }, "scope": [{ "header": header }] });
            let file = |claim: &str| {
                let login = verifier(&json!({
                    "providers": { "staff": provider("b", "x-account", claim) },
                    "requirement_map": { "of_staff": named("staff") },
                }));
                bootstrap_with_rules(&[by_account(), admin.clone()], &[&login], &settings)
            };

            assert_found(file("id"), file("email"), expected, "scope");
        }
    }
}

#[test]
fn a_claim_counts_for_a_rule_that_reads_a_copy_of_its_header() {
    let admin = json!({ "name": "admin", "match": { "path": { "prefix": "/admin" } }, "scope": [{ "header": "x-staff" }] });
    let copy = sets("x-staff", "%REQ(x-account)%");
    let file = |header: &str| {
        let login = verifier(&json!({ "providers": { "staff": provider("b", header, "id") } }));
        bootstrap_with_rules(&[by_account(), admin.clone()], &[&login, &copy], &json!({}))
    };

    assert_found(file("x-account"), file("x-other"), SCOPE, "jwt_authn");
}

#[test]
fn a_provider_for_one_host_matters_only_if_a_rule_may_cover_the_host() {
    let mut rule = by_account();
    rule["match"]["hosts"] = json!(["shop.test"]);

    for (host, expected) in [
        (json!({ "exact": "admin.test" }), ""),
        (json!({ "exact": "shop.test" }), ERROR),
        (json!({ "exact": "shop.test:8443" }), SCOPE),
        (json!({ "exact": "shop.test." }), SCOPE),
        (json!({ "prefix": "admin." }), SCOPE),
    ] {
        let mut for_host = requirement("/", "staff");
        for_host["match"]["headers"] = json!([{ "name": ":authority", "string_match": host }]);
        let file = |claim: &str| {
            let login = verifier(&json!({
                "providers": { "staff": provider("b", "x-account", claim) },
                "rules": [for_host, requirement("/", "login")],
            }));
            bootstrap(&rule, &[&login], &json!({}))
        };

        assert_found(file("id"), file("email"), expected, "scope");
    }
}

#[test]
fn a_path_that_moves_to_a_provider_with_another_claim_is_an_error() {
    let file = |rules: Value| file(&[&requiring(&json!({}), &json!({ "rules": rules }))]);
    let rest = requirement("/", "login");
    let mut for_app = requirement("/", "mobile");
    for_app["match"]["headers"] = json!([{ "name": "x-app", "present_match": true }]);

    // Each row has the rules of `jwt_authn` that replace `[rest]`, or are replaced by it.
    #[rustfmt::skip]
    let rows = [
        (json!([requirement("/pay", "mobile"), rest]), ERROR),
        (json!([requirement("/pay/cards", "mobile"), rest]), ERROR),
        (json!([requirement("/pay/cards", "login"), requirement("/pay/cards/new", "mobile"), rest]), SCOPE),
        (json!([for_app, rest]), SCOPE),
        (json!([rest, requirement("/pay", "mobile")]), ""),
    ];

    for (rules, expected) in rows {
        assert_found(file(json!([rest])), file(rules.clone()), expected, "scope");
        assert_found(file(rules), file(json!([rest])), expected, "scope");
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
        (verifier(&json!({})), ""),
        (requiring(&any_of(&[&named("login"), &named("staff")]), &json!({})), ""),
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
