//! A credential as the scope, where the user's own `jwt_authn` demands a token.

use serde_json::json;
use testkit::manifests::edit;
use testkit::{FakeService, Protocol, Redis, ask, exit, new_payment};

use super::tokens::bearer_with;
use super::{Folder, REDIS, SHOP};

const ADVICE: &str = "--scope jwt:sub";
const LOGIN: &str = "{ provider_name: login }";
const RULE: &str = "- { match: { prefix: / }, requires: { provider_name: login } }";
const LAST_ROUTE: &str = "- match: { prefix: / }";

/// The shop, whose `jwt_authn` leaves the token in the request, where a scope can read it.
fn forwarding() -> String {
    edit(
        SHOP,
        "issuer: issuer",
        "issuer: issuer\n                  forward: true",
    )
}

fn with_rules(rules: &[&str]) -> String {
    edit(&forwarding(), RULE, &rules.join("\n              "))
}

/// Adds a route for `prefix`, which has this setting for `jwt_authn`.
fn with_route(shop: &str, prefix: &str, setting: &str) -> String {
    let kind = "type.googleapis.com/envoy.extensions.filters.http.jwt_authn.v3.PerRouteConfig";
    let settings = format!("{{ envoy.filters.http.jwt_authn: {{ '@type': {kind}, {setting} }} }}");
    let route = format!(
        "- {{ match: {{ prefix: {prefix} }}, route: *shop, typed_per_filter_config: {settings} }}"
    );

    edit(
        shop,
        LAST_ROUTE,
        &format!("{route}\n              {LAST_ROUTE}"),
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn under_the_advised_scope_a_refreshed_token_gets_its_replay() {
    let (service, redis) = (FakeService::start().await, Redis::start().await);
    let folder = Folder::with(&forwarding());
    let options = format!("--store redis://{} --path /payments", redis.addr());

    folder
        .init(&format!("{options} --scope authorization"))
        .expect(exit::USAGE, ADVICE);
    folder.settings(&format!("{options} {ADVICE}"));
    let envoy = folder.start(&[("shop", &service)]).await;

    let (key, payment) = new_payment("/payments");
    let with_token = |id: &str| {
        let token = bearer_with(&json!({ "iss": "issuer", "sub": "alice", "jti": id }));
        payment.clone().header("authorization", token)
    };
    let first = ask(&envoy, Protocol::Http1, &with_token("first")).await;
    let retry = ask(&envoy, Protocol::Http1, &with_token("refreshed")).await;

    assert!(retry.replays(&first), "{first:?} {retry:?}");
    assert_eq!(service.executions_of(&key), 1);
}

#[test]
fn a_credential_is_refused_if_every_covered_request_needs_a_token() {
    let only_payments = "- { match: { prefix: /payments }, requires: { provider_name: login } }";
    let by_name = edit(
        &with_rules(&["- { match: { prefix: / } }"]),
        "providers:\n",
        &format!("requirement_map: {{ user: {LOGIN} }}\n              providers:\n"),
    );

    #[rustfmt::skip]
    let rows = [
        (SHOP.to_owned(), "--scope authorization"),
        (forwarding(), "--scope cookie:session --mode shadow"),
        (forwarding(), "--scope authorization --recipe openai"),
        (with_rules(&["- { match: { prefix: /health } }", only_payments]), "--scope authorization"),
        (with_route(&forwarding(), "/search/all", "disabled: true"), "--scope authorization"),
        (with_route(&by_name, "/payments", "requirement_name: user"), "--scope authorization"),
    ];

    for (bootstrap, options) in rows {
        let folder = Folder::with(&bootstrap);

        folder
            .init(&format!("{REDIS} --path /payments {options}"))
            .expect(exit::USAGE, ADVICE);

        let files = std::fs::read_dir(folder.0.path()).unwrap();
        assert_eq!(files.count(), 1, "{options}");
    }
}

/// Under `jwt:sub`, the requests without a token would get 400.
#[test]
fn a_credential_is_accepted_if_a_covered_request_needs_no_token() {
    let optional =
        format!("{{ requires_any: {{ requirements: [{LOGIN}, {{ allow_missing: {{}} }}] }} }}");

    #[rustfmt::skip]
    let bootstraps = [
        edit(&forwarding(), LOGIN, &optional),
        edit(&forwarding(), LOGIN, "{ allow_missing_or_failed: {} }"),
        with_rules(&["- { match: { prefix: /payments/guest } }", RULE]),
        with_rules(&["- { match: { prefix: /admin }, requires: { provider_name: login } }"]),
        with_route(&forwarding(), "/payments/guest", "disabled: true"),
    ];

    for bootstrap in bootstraps {
        let options = format!("{REDIS} --path /payments --scope authorization");

        let settings = Folder::with(&bootstrap).settings(&options);

        assert_eq!(
            settings["defaults"]["scope"],
            json!([{ "authorization": true }])
        );
    }
}

/// Another scope would let the retries of earlier requests run again.
#[test]
fn protect_accepts_existing_settings_with_a_credential() {
    let folder = Folder::with(&edit(&forwarding(), LOGIN, "{ allow_missing: {} }"));
    folder.settings(&format!("{REDIS} --path /payments --scope authorization"));
    folder.0.put("envoy.yaml", &forwarding());

    let plugin = super::plugin_of(&folder.protect());

    assert_eq!(
        plugin["defaults"]["scope"],
        json!([{ "authorization": true }])
    );
}
