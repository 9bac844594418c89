//! `--scope jwt:CLAIM` with the user's own `jwt_authn`.
//!
//! `SHOP` verifies tokens with one provider, `login`, whose issuer is `issuer`. It doesn't yet put
//! the claims into metadata, where the filter reads them. `PAYMENTS` has `--scope jwt:sub`.

use base64::prelude::{BASE64_URL_SAFE_NO_PAD as BASE64, Engine as _};
use ring::hmac;
use serde_json::{Value, json};
use testkit::manifests::edit;
use testkit::{FakeService, Protocol, Redis, ask, exit, new_payment};

use super::{Folder, PAYMENTS, REDIS, SHOP};

/// The key of the provider in `shop.yaml`.
const SECRET: &[u8] = b"0123456789abcdef0123456789abcdef";
const ISSUER: &str = "issuer: issuer";

pub(super) fn bearer(issuer: &str, subject: &str) -> String {
    bearer_with(&json!({ "iss": issuer, "sub": subject }))
}

/// Returns an `authorization` value with a JWT of these claims, signed with [`SECRET`].
pub(super) fn bearer_with(claims: &Value) -> String {
    let signed = format!(
        "{}.{}",
        BASE64.encode(r#"{"alg":"HS256"}"#),
        BASE64.encode(claims.to_string())
    );
    let signature = hmac::sign(
        &hmac::Key::new(hmac::HMAC_SHA256, SECRET),
        signed.as_bytes(),
    );

    format!("Bearer {signed}.{}", BASE64.encode(signature))
}

/// Adds the provider `partner`, which has these settings.
fn with_partner(shop: &str, settings: &str) -> String {
    let keys = json!({ "keys": [{ "kty": "oct", "alg": "HS256", "k": BASE64.encode(SECRET) }] });
    let partner = format!("partner: {{ local_jwks: {{ inline_string: '{keys}' }}, {settings} }}");

    edit(
        shop,
        "providers:\n",
        &format!("providers:\n                {partner}\n"),
    )
}

/// Returns the shop, whose provider puts the claims under this key of the metadata.
fn with_metadata_key(key: &str) -> String {
    edit(
        SHOP,
        ISSUER,
        &format!("{ISSUER}\n                  payload_in_metadata: {key}"),
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn each_caller_runs_once_with_one_key_and_nobody_without_a_verified_token() {
    let (service, redis) = (FakeService::start().await, Redis::start().await);

    // `jwt_authn` lets any request pass, so the filter itself must refuse those without a caller.
    let lenient = "{ requires_any: { requirements: [{ provider_name: login }, { provider_name: partner }, { allow_missing_or_failed: {} }] } }";
    let shop = with_partner(SHOP, "issuer: partner");
    let folder = Folder::with(&edit(&shop, "{ provider_name: login }", lenient));
    folder.settings(&format!("--store redis://{} {PAYMENTS}", redis.addr()));

    let envoy = folder.start(&[("shop", &service)]).await;

    let (key, payment) = new_payment("/payments");

    // All three callers send the same key. The same subject from another issuer is another caller.
    for (issuer, subject, executions_so_far) in [
        ("issuer", "alice", 1),
        ("issuer", "bob", 2),
        ("partner", "alice", 3),
    ] {
        let request = payment
            .clone()
            .header("authorization", bearer(issuer, subject));

        let first = ask(&envoy, Protocol::Http1, &request).await;
        let retry = ask(&envoy, Protocol::Http1, &request).await;

        assert!(retry.replays(&first), "{first:?} {retry:?}");
        assert_eq!(service.executions_of(&key), executions_so_far);
    }

    // One request has no token, and the other a false signature. Neither adds an execution.
    let alice = bearer("issuer", "alice");
    let unsigned = format!("{}.AAAA", alice.rsplit_once('.').unwrap().0);
    for request in [payment.clone(), payment.header("authorization", unsigned)] {
        let refusal = ask(&envoy, Protocol::Http1, &request).await;

        assert_eq!((refusal.status, service.executions_of(&key)), (400, 3));
    }
}

#[test]
fn the_scope_follows_the_providers() {
    let own_key = with_metadata_key("claims");

    // The bootstrap, the scope's claims, and their key in the metadata. The scope has `iss` unless
    // only one issuer is possible.
    #[rustfmt::skip]
    let rows = [
        (SHOP.to_owned(), &["sub"][..], "jwt"),
        (own_key.clone(), &["sub"], "claims"),
        (edit(SHOP, ISSUER, "forward: true"), &["sub", "iss"], "jwt"),
        (with_partner(&own_key, "issuer: partner, payload_in_metadata: claims"), &["sub", "iss"], "claims"),
    ];

    for (bootstrap, claims, key) in rows {
        let folder = Folder::with(&bootstrap);

        let settings = folder.settings(&format!("{REDIS} {PAYMENTS}"));

        let part = |claim| json!({ "jwt_claim": claim, "metadata_key": key });
        assert_eq!(
            settings["defaults"]["scope"],
            json!(Vec::from_iter(claims.iter().map(part)))
        );
        folder.protect();
    }
}

fn without_jwt_authn() -> String {
    let start = SHOP
        .find("          - name: envoy.filters.http.jwt_authn")
        .unwrap();
    let next_filter = SHOP
        .find("          - name: envoy.filters.http.router")
        .unwrap();

    edit(SHOP, &SHOP[start..next_filter], "")
}

#[test]
fn providers_that_no_scope_fits_are_named_with_a_remedy() {
    let own_key = with_metadata_key("claims");

    // The bootstrap, the exit code, and the remedy. The last row only gets a warning.
    #[rustfmt::skip]
    let rows = [
        (without_jwt_authn(), exit::USAGE, "add envoy.filters.http.jwt_authn"),
        (with_partner(SHOP, "forward: true"), exit::USAGE, "set its issuer"),
        (with_partner(&own_key, "issuer: partner, payload_in_metadata: other"), exit::USAGE, "give them the same payload_in_metadata"),
        (with_partner(&own_key, "issuer: partner"), 0, "set payload_in_metadata: claims"),
    ];

    for (bootstrap, code, remedy) in rows {
        Folder::with(&bootstrap)
            .init(&format!("{REDIS} {PAYMENTS}"))
            .expect(code, remedy);
    }
}
