//! Other filters and routes around this filter: what each of them sees, and what it may change.
//!
//! The default rule covers every POST, with `x-account-id` as the caller. The service answers
//! `{"execution":N}`, with a new N each time.

use serde_json::{Value, json};

use testkit::envoy::config::{cluster, guarded_metadata, lua};
use testkit::*;

/// The default route, and one for each header `x-route: <name>`.
fn routes(named: &[(&str, Value)]) -> Vec<Value> {
    let mut routes: Vec<Value> = named
        .iter()
        .map(|(name, patch)| {
            let mut route = json!({
                "match": {"prefix": "/", "headers": [{"name": "x-route", "string_match": {"exact": name}}]},
                "route": {"cluster": "origin", "timeout": "15s"}
            });
            deep_merge(&mut route, patch);
            route
        })
        .collect();
    routes
        .push(json!({"match": {"prefix": "/"}, "route": {"cluster": "origin", "timeout": "15s"}}));
    routes
}

/// The claim fixes a request's identity, so its retry finds the record despite later rewrites.
#[tokio::test(flavor = "multi_thread")]
async fn a_request_rewritten_below_the_filter_keeps_the_record_of_its_claim() {
    // A later filter and the route change the caller, key, host, path and body.
    let rewrite = lua("function envoy_on_request(handle)
           local headers = handle:headers()
           headers:replace('x-account-id', 'eve')
           headers:replace('idempotency-key', 'another')
           headers:replace(':path', headers:get(':path') .. '?rewritten=1')
           handle:body(true):setBytes('amount=1000000')
         end");
    let route = json!({
        "match": {"prefix": "/pay/"},
        "route": {"cluster": "origin", "prefix_rewrite": "/internal/", "host_rewrite_literal": "inner.example"},
        "request_headers_to_remove": ["authorization", "x-account-id", "idempotency-key"]
    });
    let plugin =
        plugin_with(json!({"scope": [{"header": "x-account-id"}, {"authorization": true}]}));
    let (envoy, service) = Envoy::builder()
        .plugin(plugin)
        .routes(vec![route])
        .filters_after(vec![rewrite])
        .with_service()
        .await;

    for proto in Protocol::BOTH {
        let what = format!("{proto:?}");
        let id = unique_key();
        let request = |account: &str| {
            let request = Request::post(&format!("/pay/{id}"))
                .account(account)
                .key(&id);
            request
                .header("authorization", "Bearer token")
                .body("amount=1")
        };
        let runs = || service.executions(|seen| seen.path == format!("/internal/{id}?rewritten=1"));

        let first = ask(&envoy, proto, &request("alice")).await;
        assert!(first.ran(), "{what}: {first:?}");
        let seen = service.requests().pop().unwrap();
        assert_eq!(
            (seen.authority.as_str(), seen.body.as_slice()),
            ("inner.example", &b"amount=1000000"[..])
        );
        assert_eq!(
            (
                seen.key(),
                seen.header("authorization"),
                seen.header("x-account-id")
            ),
            (None, None, None)
        );

        let replay = ask(&envoy, proto, &request("alice")).await;
        assert_eq!(
            (replay.is_replay(), &replay.body, runs()),
            (true, &first.body, 1),
            "{what}: {replay:?}"
        );

        // The rewrite gives every request the same body and caller. The filter still tells them
        // apart.
        let mismatch = ask(&envoy, proto, &request("alice").body("amount=2")).await;
        assert_eq!(
            (mismatch.kind(), runs()),
            (refusal(422, "mismatch"), 1),
            "{what}"
        );

        let bob = ask(&envoy, proto, &request("bob")).await;
        assert_eq!((bob.ran(), runs()), (true, 2), "{what}: {bob:?}");
    }

    envoy.assert_sound().await;
}

/// Tokens of one issuer, signed HS256 with `0123456789abcdef0123456789abcdef`: two of alice's, one
/// of bob's.
const ALICE: &str = "Bearer eyJhbGciOiJIUzI1NiIsInR5cCI6IkpXVCJ9.eyJpc3MiOiJpc3N1ZXIiLCJzdWIiOiJhbGljZSIsImp0aSI6IjEifQ.GNNND2t8bsN6-dLlO5ojtUhcpzIK3XTFG1QmK1HQq1w";
const ALICE_ANEW: &str = "Bearer eyJhbGciOiJIUzI1NiIsInR5cCI6IkpXVCJ9.eyJpc3MiOiJpc3N1ZXIiLCJzdWIiOiJhbGljZSIsImp0aSI6IjIifQ.T0grU0_ImMQGXI_9aqhueaUxhpDdD6QXvuipWDTN_N4";
const BOB: &str = "Bearer eyJhbGciOiJIUzI1NiIsInR5cCI6IkpXVCJ9.eyJpc3MiOiJpc3N1ZXIiLCJzdWIiOiJib2IiLCJqdGkiOiIzIn0.8d9WCu78mDVg3HBS6ajWd7EEMeUyllHDcqkAQ7Jvisk";
/// Forged tokens for alice: one with a wrong secret, one with `alg: none`.
const FORGED: [&str; 2] = [
    "Bearer eyJhbGciOiJIUzI1NiIsInR5cCI6IkpXVCJ9.eyJpc3MiOiJpc3N1ZXIiLCJzdWIiOiJhbGljZSIsImp0aSI6IjQifQ.zQMESO_zBqjM0xzpXPXbhI0wX2yeVe8SsKduCFZ3H2E",
    "Bearer eyJhbGciOiJub25lIiwidHlwIjoiSldUIn0.eyJpc3MiOiJpc3N1ZXIiLCJzdWIiOiJhbGljZSIsImp0aSI6IjUifQ.",
];

/// A filter that refuses a request without a valid token, and leaves the token's claims in the
/// metadata.
fn authentication() -> Value {
    let keys = r#"{"keys":[{"kty":"oct","alg":"HS256","k":"MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY"}]}"#;
    json!({
        "name": "envoy.filters.http.jwt_authn",
        "typed_config": {
            "@type": "type.googleapis.com/envoy.extensions.filters.http.jwt_authn.v3.JwtAuthentication",
            "providers": {"issuer": {
                "issuer": "issuer", "payload_in_metadata": "payload", "forward": true,
                "local_jwks": {"inline_string": keys}
            }},
            "rules": [{"match": {"prefix": "/"}, "requires": {"provider_name": "issuer"}}]
        }
    })
}

/// Denies alice, by the verified subject.
fn revocation() -> Value {
    json!({
        "name": "rbac",
        "typed_config": {
            "@type": "type.googleapis.com/envoy.extensions.filters.http.rbac.v3.RBAC",
            "rules": {"action": "DENY", "policies": {"revoked": {
                "permissions": [{"any": true}],
                "principals": [{"metadata": {
                    "filter": "envoy.filters.http.jwt_authn",
                    "path": [{"key": "payload"}, {"key": "sub"}],
                    "value": {"string_match": {"exact": "alice"}}
                }}]
            }}}
        }
    })
}

/// A rule whose caller is the token's verified subject.
fn by_subject() -> Value {
    plugin_with(json!({"scope": [{"jwt_claim": "sub", "metadata_key": "payload"}]}))
}

fn authenticating(plugin: Value) -> envoy::Builder {
    Envoy::builder()
        .plugin(plugin)
        .filters_before(vec![authentication()])
}

/// A verified subject is one caller across tokens. An unverified one is refused.
#[tokio::test(flavor = "multi_thread")]
async fn a_verified_subject_is_one_caller_whatever_its_token() {
    let (envoy, service) = authenticating(by_subject()).with_service().await;
    for proto in Protocol::BOTH {
        let what = format!("{proto:?}");
        let key = unique_key();
        // Every client claims to be alice in `x-sub`. The filter must believe only the token.
        let plain = Request::post("/pay")
            .key(&key)
            .header("x-sub", "alice")
            .body("amount=1");
        let request = |token: &str| plain.clone().header("authorization", token);

        let alices = ask(&envoy, proto, &request(ALICE)).await;
        assert!(alices.ran(), "{what}: {alices:?}");
        let renewed = ask(&envoy, proto, &request(ALICE_ANEW)).await;
        assert_eq!(
            (renewed.is_replay(), &renewed.body),
            (true, &alices.body),
            "{what}: {renewed:?}"
        );

        let bobs = ask(&envoy, proto, &request(BOB)).await;
        assert!(bobs.ran() && bobs.body != alices.body, "{what}: {bobs:?}");

        // A forged token, or none, gets nothing of alice's response.
        for forged in FORGED.map(&request).into_iter().chain([plain.clone()]) {
            let refused = ask(&envoy, proto, &forged).await;
            assert_eq!(
                (refused.status, refused.is_replay()),
                (401, false),
                "{what}: {refused:?}"
            );
            assert!(!refused.text().contains("execution"), "{what}: {refused:?}");
        }

        // Once for alice, and once for bob.
        assert_eq!(service.executions_of(&key), 2, "{what}");
    }
    envoy.assert_sound().await;
}

/// Tokens of the same issuer, whose `account` is an object, a list, 1152921504606846977, 42 and
/// `alice123`. Each comes with whether the filter accepts that as a caller.
const ACCOUNTS: [(&str, bool); 5] = [
    (
        "Bearer eyJhbGciOiJIUzI1NiIsInR5cCI6IkpXVCJ9.eyJpc3MiOiJpc3N1ZXIiLCJhY2NvdW50Ijp7ImlkIjoiYWxpY2UiLCJvcmciOiJhIiwieiI6eyJiIjoxfX19.9d7hTuQ15vMoxQE5DPYYRVBvCSN-yPU_VM3a67OZb4c",
        false,
    ),
    (
        "Bearer eyJhbGciOiJIUzI1NiIsInR5cCI6IkpXVCJ9.eyJpc3MiOiJpc3N1ZXIiLCJhY2NvdW50IjpbImFsaWNlIl19.mGqnpZEbqGqi_QGFgcCkz13w1QdEFaeTvbqrEBGbEhM",
        false,
    ),
    (
        "Bearer eyJhbGciOiJIUzI1NiIsInR5cCI6IkpXVCJ9.eyJpc3MiOiJpc3N1ZXIiLCJhY2NvdW50IjoxMTUyOTIxNTA0NjA2ODQ2OTc3fQ.EXIiP5lz5uDTYnPAS4eqXNMPxkon5tjK_jO3QlnDl4c",
        false,
    ),
    (
        "Bearer eyJhbGciOiJIUzI1NiIsInR5cCI6IkpXVCJ9.eyJpc3MiOiJpc3N1ZXIiLCJhY2NvdW50Ijo0Mn0.bUdl6yZF2sWIHk1aVC1I3ZoSqnQqwlceygEX4N_D7RU",
        true,
    ),
    (
        "Bearer eyJhbGciOiJIUzI1NiIsInR5cCI6IkpXVCJ9.eyJpc3MiOiJpc3N1ZXIiLCJhY2NvdW50IjoiYWxpY2UxMjMifQ.kZKz9mfBAx6lP2ohPu06Ed4ywgqKB3Ez5yb8a8H-LXM",
        true,
    ),
];

/// The scope is a JWT claim. Envoy writes an object's members in arbitrary order, so each retry
/// would look like a new caller. It also rounds large numbers, so two callers would look like one.
#[tokio::test(flavor = "multi_thread")]
async fn a_claim_that_is_an_object_or_a_large_number_is_refused() {
    let plugin =
        plugin_with(json!({"scope": [{"jwt_claim": "account", "metadata_key": "payload"}]}));
    let (envoy, service) = authenticating(plugin).with_service().await;

    for (token, is_accepted) in ACCOUNTS {
        let key = unique_key();
        let request = Request::post("/pay")
            .key(&key)
            .header("authorization", token)
            .body("amount=1");

        // An accepted caller's first request runs, and three are replayed. The others always get
        // 400.
        for nth in 0..4 {
            let answer = ask(&envoy, Protocol::Http1, &request).await;
            assert_eq!(
                (answer.status, answer.is_replay()),
                if is_accepted {
                    (200, nth > 0)
                } else {
                    (400, false)
                }
            );
        }

        assert_eq!(
            service.executions_of(&key),
            usize::from(is_accepted),
            "{token}"
        );
    }

    assert!(envoy.log_contains("rule payments, jwt claim account: not a string"));
}

/// Authentication and authorization run before the filter, so a caller who has lost access gets no
/// replay.
#[tokio::test(flavor = "multi_thread")]
async fn a_replay_does_not_outlive_a_revoked_grant() {
    let (mut envoy, service) = authenticating(by_subject()).with_service().await;

    let mut done = Vec::new();
    for proto in Protocol::BOTH {
        let key = unique_key();
        let request = |token: &str| {
            Request::post("/pay")
                .key(&key)
                .header("authorization", token)
                .body("amount=1")
        };
        let (alices, bobs) = (request(ALICE), request(BOB));
        assert!(ask(&envoy, proto, &alices).await.ran() && ask(&envoy, proto, &bobs).await.ran());
        assert!(ask(&envoy, proto, &alices).await.is_replay());
        done.push((proto, key, alices, bobs));
    }

    // Alice's grant is revoked, and Bob's is not.
    envoy
        .reload(|main| main.filters_before = vec![authentication(), revocation()])
        .await
        .unwrap();
    for (proto, key, alices, bobs) in &done {
        let refused = ask(&envoy, *proto, alices).await;
        assert_eq!(
            (refused.status, refused.is_replay()),
            (403, false),
            "{refused:?}"
        );
        assert!(!refused.text().contains("execution"), "{refused:?}");
        let anonymous = ask(&envoy, *proto, &alices.clone().without("authorization")).await;
        assert_eq!(
            (anonymous.status, anonymous.is_replay()),
            (401, false),
            "{anonymous:?}"
        );
        assert!(ask(&envoy, *proto, bobs).await.is_replay());
        assert_eq!(service.executions_of(key), 2);
    }

    // With her grant back, Alice gets the replay again.
    envoy
        .reload(|main| main.filters_before = vec![authentication()])
        .await
        .unwrap();
    for (proto, key, alices, _) in &done {
        assert!(ask(&envoy, *proto, alices).await.is_replay());
        assert_eq!(service.executions_of(key), 2);
    }
}

/// A preflight has neither a key nor a caller.
async fn assert_preflight_is_answered(envoy: &Envoy, proto: Protocol) {
    let preflight = Request::get("/pay")
        .method("OPTIONS")
        .without("x-account-id")
        .header("origin", "https://a.example")
        .header("access-control-request-method", "POST")
        .header("access-control-request-headers", "idempotency-key");
    let answer = ask(envoy, proto, &preflight).await;
    assert_eq!(
        (answer.status, answer.header("access-control-allow-headers")),
        (200, Some("idempotency-key"))
    );
}

/// A browser lets a page read a response only if its CORS headers allow the page's origin.
async fn assert_replays_and_refusals_are_readable(
    envoy: &Envoy,
    service: &FakeService,
    proto: Protocol,
) {
    let key = unique_key();
    let request = |from: &str| {
        Request::post("/pay")
            .key(&key)
            .header("origin", from)
            .body("amount=1")
    };
    let first = ask(envoy, proto, &request("https://a.example")).await;
    assert!(first.ran(), "{first:?}");

    // Each replay allows the origin that asks, and not the one of the first request.
    for from in ["https://a.example", "https://b.example"] {
        let replay = ask(envoy, proto, &request(from)).await;
        assert_eq!((replay.is_replay(), &replay.body), (true, &first.body));
        assert_eq!(
            replay.header_lines("access-control-allow-origin"),
            [from.as_bytes()],
            "{replay:?}"
        );
        let exposed = replay.header_lines("access-control-expose-headers");
        assert_eq!(exposed, [b"idempotent-replayed, retry-after"], "{replay:?}");
    }

    // A refusal is readable too.
    let refused = ask(envoy, proto, &request("https://a.example").body("amount=2")).await;
    assert_eq!(refused.kind(), refusal(422, "mismatch"));
    assert_eq!(
        refused.header("access-control-allow-origin"),
        Some("https://a.example")
    );
    assert_eq!(service.executions_of(&key), 1);
}

/// Envoy's CORS filter is in front of this one. The checks share one Envoy.
#[tokio::test(flavor = "multi_thread")]
async fn a_browsers_preflight_is_answered_and_its_replay_is_readable() {
    let cors = json!({
        "name": "envoy.filters.http.cors",
        "typed_config": {"@type": "type.googleapis.com/envoy.extensions.filters.http.cors.v3.Cors"}
    });
    let policy = json!({"typed_per_filter_config": {"envoy.filters.http.cors": {
        "@type": "type.googleapis.com/envoy.extensions.filters.http.cors.v3.CorsPolicy",
        "allow_origin_string_match": [{"prefix": "https://"}],
        "allow_methods": "POST", "allow_headers": "idempotency-key",
        "expose_headers": "idempotent-replayed, retry-after"
    }}});
    let (envoy, service) = Envoy::builder()
        .filters_before(vec![cors])
        .main(|main| main.virtual_host = policy)
        .with_service()
        .await;

    for proto in Protocol::BOTH {
        assert_preflight_is_answered(&envoy, proto).await;
        assert_replays_and_refusals_are_readable(&envoy, &service, proto).await;
    }
}

/// A body that a filter nearer the upstream unpacks or rewrites is kept as it was delivered, with
/// its own length. See meziantou/Meziantou.Framework#2155 and envoyproxy/envoy#31420.
#[tokio::test(flavor = "multi_thread")]
async fn a_body_that_a_later_filter_changed_is_replayed_as_it_was_delivered() {
    let decompressor = json!({
        "name": "decompressor",
        "typed_config": {
            "@type": "type.googleapis.com/envoy.extensions.filters.http.decompressor.v3.Decompressor",
            "decompressor_library": {
                "name": "gzip",
                "typed_config": {"@type": "type.googleapis.com/envoy.extensions.compression.gzip.decompressor.v3.Gzip"}
            }
        }
    });
    let rewrite = lua("function envoy_on_response(handle)
           if handle:headers():get('x-rewrite') then
             handle:body(true):setBytes('a longer body than before')
           end
         end");
    // This is "hello" in gzip.
    let hello: &[u8] =
        b"\x1f\x8b\x08\0\0\0\0\0\0\x03\xcbH\xcd\xc9\xc9\x07\0\x86\xa6\x106\x05\0\0\0";

    let (envoy, service) = Envoy::builder()
        .filters_after(vec![rewrite, decompressor])
        .with_service()
        .await;
    let packed = Reply::ok(hello).header("content-encoding", "gzip");
    service.respond("/packed", packed);
    service.respond("/rewritten", Reply::ok("short").header("x-rewrite", "1"));

    for proto in Protocol::BOTH {
        for (path, text) in [
            ("/packed", "hello"),
            ("/rewritten", "a longer body than before"),
        ] {
            let what = format!("{proto:?} {path}");
            let (key, request) = new_payment(path);
            let mut client = Client::connect(envoy.addr(), proto).await;
            let first = ask(&envoy, proto, &request).await;

            // Replay twice to check that the connection stays usable.
            for _ in 0..2 {
                let replay = client.send(&request).await.unwrap();
                assert!(replay.is_replay(), "{what}: {replay:?}");
                assert_eq!(
                    (first.text().as_str(), replay.text().as_str()),
                    (text, text),
                    "{what}"
                );
                assert_eq!(
                    replay.header("content-encoding"),
                    None,
                    "{what}: {replay:?}"
                );
                let length = text.len().to_string();
                assert_eq!(
                    replay.header_lines("content-length"),
                    [length.as_bytes()],
                    "{what}: {replay:?}"
                );
            }

            assert_eq!(service.executions_of(&key), 1, "{what}");
        }
    }

    envoy.assert_sound().await;
}

/// The route retries a 503 twice, under one claim. The filter doesn't see the first two outcomes,
/// so it marks the record as failed.
async fn assert_retrying_route_runs_three_times(
    envoy: &Envoy,
    service: &FakeService,
    proto: Protocol,
) {
    let key = unique_key();
    let request = Request::post("/busy")
        .key(&key)
        .header("x-route", "5xx")
        .body("amount=1");
    assert_eq!(ask(envoy, proto, &request).await.status, 503);
    assert_eq!(service.executions_of(&key), 3, "{proto:?}");
    let (retry, _) = ask_until_decided(envoy, proto, &request).await;
    assert_eq!(retry.kind(), refusal(424, "failed"), "{proto:?}");
    assert_eq!(service.executions_of(&key), 3, "{proto:?}");
}

/// The safe route doesn't retry a 503, so the filter releases the key.
async fn assert_safe_route_runs_once_for_each_request(
    envoy: &Envoy,
    service: &FakeService,
    proto: Protocol,
) {
    let key = unique_key();
    let request = Request::post("/busy")
        .key(&key)
        .header("x-route", "safe")
        .body("amount=1");
    for runs in 1..=2 {
        let (answer, _) = ask_until_decided(envoy, proto, &request).await;
        assert_eq!(answer.kind(), (503, None), "{proto:?}");
        assert_eq!(service.executions_of(&key), runs, "{proto:?}");
    }
}

/// If a route is marked as guarded but has no retry guard, nothing stops Envoy's router from sending
/// a claimed request again. Such a route is safe if it retries only requests that were not sent.
/// The checks share one Envoy. See istio/istio#13851 and envoyproxy/envoy#68.
#[tokio::test(flavor = "multi_thread")]
async fn route_retries_on_a_response_run_a_request_again_but_safe_retries_do_not() {
    let retries = |on: &str| {
        json!({"metadata": guarded_metadata(), "route": {"retry_policy": {"retry_on": on, "num_retries": 2,
        "retry_back_off": {"base_interval": "0.01s"}}}})
    };
    let named = [
        ("5xx", retries("5xx")),
        (
            "safe",
            retries("connect-failure,refused-stream,reset-before-request"),
        ),
    ];
    let (envoy, service) = Envoy::builder().routes(routes(&named)).with_service().await;
    service.respond("/busy", Reply::status(503));

    for proto in Protocol::BOTH {
        assert_retrying_route_runs_three_times(&envoy, &service, proto).await;
        assert_safe_route_runs_once_for_each_request(&envoy, &service, proto).await;
    }

    envoy.assert_sound().await;
}

/// The mark is an empty string, which a host could also return for a value that it can't read.
#[tokio::test(flavor = "multi_thread")]
async fn no_other_value_than_the_mark_lets_the_router_retry() {
    let named = [
        ("false", json!({"guarded": false})),
        ("map", json!({"guarded": {}})),
        ("absent", json!({})),
    ]
    .map(|(name, fields)| {
        let route = json!({
            "metadata": {"filter_metadata": {"idempotency_retry_guard": fields}},
            "route": {"retry_policy": {"retry_on": "5xx", "num_retries": 2}},
        });
        (name, route)
    });
    let (envoy, service) = Envoy::builder().routes(routes(&named)).with_service().await;
    service.respond("/fail", Reply::status(500));

    for (name, _) in named {
        let key = unique_key();
        let request = Request::post("/fail").key(&key).header("x-route", name);
        let answer = ask(&envoy, Protocol::Http1, &request).await;
        assert_eq!(
            (answer.status, service.executions_of(&key)),
            (500, 1),
            "{name}"
        );
    }
    envoy.assert_sound().await;
}

/// The service holds the first try, so Envoy hedges: it sends a second one after 0.2 s.
async fn assert_hedged_request_runs_twice(envoy: &Envoy, service: &FakeService, proto: Protocol) {
    let key = unique_key();
    let request = Request::post("/slow")
        .key(&key)
        .header("x-route", "hedged")
        .body("amount=1");
    let first = ask(envoy, proto, &request).await;
    assert!(first.ran(), "{proto:?}: {first:?}");
    assert_eq!(service.executions_of(&key), 2, "{proto:?}");

    let replay = ask(envoy, proto, &request).await;
    assert_eq!(
        (replay.is_replay(), replay.body),
        (true, first.body),
        "{proto:?}"
    );
    assert_eq!(service.executions_of(&key), 2, "{proto:?}");
}

/// The service `mirror` gets a copy of the first request, and none of the retry.
async fn assert_only_the_first_request_is_mirrored(
    envoy: &Envoy,
    service: &FakeService,
    mirror: &FakeService,
    proto: Protocol,
) {
    let key = unique_key();
    let request = Request::post("/pay")
        .key(&key)
        .header("x-route", "mirrored")
        .body("amount=1");
    let first = ask(envoy, proto, &request).await;
    mirror.wait_executions_of(&key, 1, PATIENCE).await;
    let replay = ask(envoy, proto, &request).await;
    assert_eq!(
        (replay.is_replay(), replay.body),
        (true, first.body),
        "{proto:?}"
    );
    assert_eq!(
        (service.executions_of(&key), mirror.executions_of(&key)),
        (1, 1)
    );
}

/// A client's retry is still replayed, and reaches no service. The hedging route is marked as
/// guarded, because the limit of one attempt would stop its second try. The checks share one Envoy.
#[tokio::test(flavor = "multi_thread")]
async fn hedging_and_mirroring_send_more_than_one_request_for_one_claim() {
    #[rustfmt::skip]
    let named = [
        ("hedged", json!({"metadata": guarded_metadata(), "route": { "retry_policy": {"retry_on": "5xx", "num_retries": 1, "per_try_timeout": "0.2s"}, "hedge_policy": {"hedge_on_per_try_timeout": true} }})),
        ("mirrored", json!({"route": {"request_mirror_policies": [{"cluster": "mirror"}]}})),
    ];

    let mirror = FakeService::start().await;
    let builder = Envoy::builder().routes(routes(&named));
    let (envoy, service) = builder
        .extra_cluster(cluster("mirror", mirror.addr(), false))
        .with_service()
        .await;
    let slow = Barrier::new();
    service.on("/slow", Behaviour::first_waits(&slow));

    for proto in Protocol::BOTH {
        assert_hedged_request_runs_twice(&envoy, &service, proto).await;
        assert_only_the_first_request_is_mirrored(&envoy, &service, &mirror, proto).await;
    }

    slow.open();
    envoy.assert_sound().await;
}
