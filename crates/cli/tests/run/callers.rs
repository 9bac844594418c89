//! Callers that `run` knows by a verified token, or by a cookie.

use std::time::{SystemTime, UNIX_EPOCH};

use base64::prelude::{BASE64_URL_SAFE_NO_PAD as BASE64, Engine as _};
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING as ES256, EcdsaKeyPair, KeyPair as _};
use serde_json::{Value, json};
use testkit::cli::{Running, url};
use testkit::scratch::Scratch;
use testkit::{
    FakeService, Port, Protocol, Reply, Request, Response, deep_merge, eventually, new_payment,
    refusal, send_once,
};

/// The options for tokens of `Issuer`.
const TOKENS: [&str; 4] = ["--scope", "jwt:sub", "--jwt-issuer", "https://issuer.test"];
const AUDIENCE: [&str; 2] = ["--jwt-audience", "shop"];

/// Signs tokens with a key of its own.
struct Issuer(EcdsaKeyPair);

impl Issuer {
    fn new() -> Self {
        let random = SystemRandom::new();
        let document = EcdsaKeyPair::generate_pkcs8(&ES256, &random).unwrap();
        Self(EcdsaKeyPair::from_pkcs8(&ES256, document.as_ref(), &random).unwrap())
    }

    /// The public key as a JSON Web Key Set.
    fn key_set(&self) -> String {
        // The key is one byte for its format, and then two coordinates.
        let (x, y) = self.0.public_key().as_ref()[1..].split_at(32);
        json!({ "keys": [{ "kty": "EC", "crv": "P-256", "alg": "ES256", "x": BASE64.encode(x), "y": BASE64.encode(y) }] }).to_string()
    }

    /// Alice's credentials, with these claims changed.
    fn bearer(&self, changed: &Value) -> String {
        let mut claims = json!({ "sub": "alice", "iss": "https://issuer.test", "aud": "shop", "exp": now() + 600 });
        deep_merge(&mut claims, changed);

        let signed = format!(
            "{}.{}",
            BASE64.encode(r#"{"alg":"ES256"}"#),
            BASE64.encode(claims.to_string())
        );
        format!(
            "Bearer {signed}.{}",
            BASE64.encode(
                self.0
                    .sign(&SystemRandom::new(), signed.as_bytes())
                    .unwrap()
            )
        )
    }
}

fn now() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap()
        .as_secs()
}

/// A copy of `request` with this `Authorization` header.
fn authorized(request: &Request, credentials: &str) -> Request {
    request.clone().header("authorization", credentials)
}

/// The checks share one `run`, whose rule covers `/pay/` and lets a request without a key run.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_token_gets_the_replay_and_nothing_covered_runs_or_replays_without_a_valid_one() {
    let (service, scratch, issuer) = (FakeService::start().await, Scratch::new(), Issuer::new());
    // The file has a byte order mark and a Windows line break, which must not matter.
    scratch.put("keys.json", &format!("\u{feff}{}\r\n", issuer.key_set()));
    let options = [
        &TOKENS[..],
        &AUDIENCE,
        &["--jwks", "keys.json", "--path", "/pay/", "--optional-key"],
    ]
    .concat();
    let running = Running::init(scratch.path(), &url(&service), &options).await;

    let (key, payment) = new_payment("/pay/x");
    let token = issuer.bearer(&json!({}));
    let first = running.ask(&authorized(&payment, &token)).await;
    assert_eq!(service.requests()[0].header("authorization"), Some(&*token));

    assert_a_new_token_gets_the_replay(&running, &issuer, &payment, &first).await;
    assert_only_a_small_clock_skew_is_allowed(&running, &issuer, &payment, &first).await;

    let of_another_signer = Issuer::new().bearer(&json!({}));
    let invalid_tokens = invalid_tokens(&issuer, &token, &of_another_signer);
    assert_no_path_passes_without_a_token(&running, &key, &token, &invalid_tokens).await;
    assert_eq!(service.requests().len(), 1);

    // Bob's payment runs although it has Alice's key, and so does a request without a key.
    let of_bob = authorized(&payment, &issuer.bearer(&json!({ "sub": "bob" })));
    assert!(running.ask(&of_bob).await.ran());
    let keyless = authorized(&Request::post("/pay/x"), &token);
    assert!(running.ask(&keyless).await.ran());

    assert_uncovered_requests_need_no_token(&running, &service, &of_another_signer).await;
    assert_output_has_the_reason_but_no_token(&running, &token).await;
    assert_only_a_put_with_a_key_needs_a_token(&running, &service, &token).await;
}

async fn assert_only_a_put_with_a_key_needs_a_token(
    running: &Running,
    service: &FakeService,
    token: &str,
) {
    assert!(running.ask(&Request::new("PUT", "/pay/x")).await.ran());

    let (key, payment) = new_payment("/pay/x");
    let put = payment.method("PUT");
    assert!(!running.ask(&put).await.ran());
    let first = running.ask(&authorized(&put, token)).await;
    assert!(running.ask(&authorized(&put, token)).await.replays(&first));
    assert!(!running.ask(&put).await.is_replay());
    assert_eq!(service.executions_of(&key), 1);
}

/// Neither a new token, nor the case of `Bearer`, nor another `x-account-id` changes the caller.
async fn assert_a_new_token_gets_the_replay(
    running: &Running,
    issuer: &Issuer,
    payment: &Request,
    first: &Response,
) {
    let renewed = issuer
        .bearer(&json!({ "exp": now() + 900 }))
        .replace("Bearer", "bearer");
    let retry = authorized(payment, &renewed).account("bob");
    assert!(running.ask(&retry).await.replays(first));
}

/// A token whose `nbf` (not before) is 10 s ahead is accepted, but not one that is 10 minutes
/// ahead.
async fn assert_only_a_small_clock_skew_is_allowed(
    running: &Running,
    issuer: &Issuer,
    payment: &Request,
    first: &Response,
) {
    let valid_in =
        |seconds: u64| authorized(payment, &issuer.bearer(&json!({ "nbf": now() + seconds })));
    assert!(running.ask(&valid_in(10)).await.replays(first));

    let early = running.ask(&valid_in(600)).await;
    assert!(
        early.text().contains("Jwt not yet valid"),
        "{}",
        early.text()
    );
}

/// The encoded claims of a token, which are the second of its three parts.
fn payload_of(token: &str) -> &str {
    token.split('.').nth(1).unwrap()
}

fn invalid_tokens(issuer: &Issuer, valid: &str, of_another_signer: &str) -> Vec<String> {
    let payload = payload_of(valid);
    let unsigned = format!("Bearer {}.{payload}.", BASE64.encode(r#"{"alg":"none"}"#));
    vec![
        of_another_signer.to_owned(),
        issuer.bearer(&json!({ "exp": now() - 60 })),
        issuer.bearer(&json!({ "iss": "https://other.test" })),
        issuer.bearer(&json!({ "aud": "other" })),
        issuer.bearer(&json!({ "sub": "" })),
        unsigned,
        "Basic YWxpY2U6".to_owned(),
    ]
}

/// Each spelling of the covered path gets 401, with a key and without. Neither a valid token in the
/// query nor a header `sub` can stand in for a valid `Authorization` header.
async fn assert_no_path_passes_without_a_token(
    running: &Running,
    key: &str,
    valid_token: &str,
    invalid_tokens: &[String],
) {
    let in_query = format!("/pay/x?access_token={}", &valid_token["Bearer ".len()..]);
    for path in [
        "/pay/x",
        "//pay/x",
        "/x/../pay/x",
        "/pay%2Fx",
        "/PAY/x",
        "/%70ay;a/x",
        &in_query,
    ] {
        let with_key = Request::post(path).key(key).body("amount=1");
        for request in [with_key, Request::post(path)] {
            for token in invalid_tokens {
                assert_unauthorized(running, &authorized(&request, token)).await;
            }
            assert_unauthorized(running, &request.header("sub", "alice")).await;
        }
    }
}

async fn assert_unauthorized(running: &Running, request: &Request) {
    let response = running.ask(request).await;
    assert_eq!(
        (response.kind(), response.header("www-authenticate")),
        (refusal(401, "invalid-scope"), Some("Bearer")),
        "{request:?}"
    );
}

/// A request that no rule covers needs no token, and an invalid one reaches the service as it is.
async fn assert_uncovered_requests_need_no_token(
    running: &Running,
    service: &FakeService,
    invalid_token: &str,
) {
    for uncovered in [
        Request::get("/pay/x"),
        Request::post("/login"),
        authorized(&Request::post("/login"), invalid_token),
    ] {
        assert!(running.ask(&uncovered).await.ran(), "{uncovered:?}");
    }
    assert_eq!(
        service.requests().last().unwrap().header("authorization"),
        Some(invalid_token)
    );
}

/// One of `invalid_tokens` has expired, and the line of its request says so.
async fn assert_output_has_the_reason_but_no_token(running: &Running, token: &str) {
    let says_why = |event: &Value| event["token_failure"] == "Jwt is expired";
    eventually("the reason is printed", async || {
        running.events("request").iter().any(says_why)
    })
    .await;
    assert!(running.events("warning").is_empty() && !running.output().contains(payload_of(token)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_jwks_server_may_start_after_run() {
    let (service, port, issuer) = (FakeService::start().await, Port::new(), Issuer::new());
    // Nothing listens on this port yet.
    let keys = format!("http://{}/.well-known/jwks.json?v=1", port.addr());
    let options = [
        &TOKENS[..],
        &AUDIENCE,
        &["--jwks", &keys, "--admin-listen", "0", "--json"],
    ]
    .concat();
    let running = Running::start(&url(&service), &options).await;

    running
        .wait_output("gives no keys, so covered requests get 503")
        .await;
    let (key, payment) = new_payment("/pay");
    let payment = authorized(&payment, &issuer.bearer(&json!({})));
    assert_eq!(
        [
            running.ask(&payment).await.status,
            running.probe("/readyz").await.status
        ],
        [503, 503]
    );

    // The server of the keys comes up.
    let server = FakeService::serve(port.listen());
    server.respond("/.well-known/jwks.json", Reply::ok(issuer.key_set()));
    eventually("the payment runs", async || {
        running.ask(&payment).await.ran()
    })
    .await;
    assert!(running.ask(&payment).await.is_replay() && service.executions_of(&key) == 1);
    eventually("it is ready", async || {
        running.probe("/readyz").await.status == 200
    })
    .await;
}

/// The access tokens of Cognito and Clerk have no audience. They name a client, in `client_id` or
/// `azp`.
#[tokio::test(flavor = "multi_thread")]
async fn a_token_without_an_audience_is_accepted_for_its_client_alone() {
    let (service, scratch, issuer) = (FakeService::start().await, Scratch::new(), Issuer::new());
    scratch.put("keys.json", &issuer.key_set());
    let quoted_client = "https://\"shop\".test";
    let clients = [
        "--jwks",
        "keys.json",
        "--jwt-client",
        "web",
        "--jwt-client",
        quoted_client,
    ];
    let running = Running::init(
        scratch.path(),
        &url(&service),
        &[&TOKENS[..], &clients].concat(),
    )
    .await;

    let (key, payment) = new_payment("/pay");
    let ask = async |mut claims: Value| {
        claims["aud"] = Value::Null;
        running
            .ask(&authorized(&payment, &issuer.bearer(&claims)))
            .await
    };

    for claims in [
        // The token names no client.
        json!({}),
        // `client_id` takes precedence over `azp`.
        json!({"client_id": "other", "azp": "web"}),
        // A list is no client's name.
        json!({"azp": ["web"]}),
    ] {
        assert_eq!(
            (ask(claims).await.status, service.executions_of(&key)),
            (401, 0)
        );
    }

    let first = ask(json!({"client_id": "web"})).await;
    assert!(
        first.ran() && ask(json!({"azp": quoted_client})).await.replays(&first),
        "{first:?}"
    );

    // The right client doesn't excuse another issuer.
    assert_eq!(
        (
            ask(json!({"client_id": "web", "iss": "other"}))
                .await
                .status,
            service.executions_of(&key)
        ),
        (401, 1)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_cookie_is_the_caller_whatever_cookies_surround_it() {
    let service = FakeService::start().await;
    let running = Running::start(
        &url(&service),
        &["--scope", "cookie:koa:sess", "--max-body", "3MiB"],
    )
    .await;
    running.wait_output("if its key is not random").await;

    // With a random key, another session's request would count as a retry.
    let key = "order-42";
    let payment = Request::post("/pay").key(key);
    // Sends the payment with these `Cookie` lines, and a body of just the size of `--max-body`.
    let ask = async |protocol, lines: &[&str]| {
        let request = lines
            .iter()
            .fold(payment.clone().body(vec![b'a'; 3 << 20]), |to, line| {
                to.header("cookie", line)
            });
        send_once(running.addr, protocol, &request).await.unwrap()
    };

    let first = ask(Protocol::Http1, &["koa:sess=s3cret; theme=dark"]).await;
    for protocol in [Protocol::Http1, Protocol::Http2] {
        assert!(
            ask(protocol, &["csrf=new", "koa:sess=s3cret"])
                .await
                .replays(&first)
        );
        // Two sessions are refused, and so is none.
        for lines in [&["koa:sess=s3cret", "koa:sess=other"][..], &["theme=dark"]] {
            assert_eq!(
                ask(protocol, lines).await.kind(),
                refusal(400, "invalid-scope"),
                "{lines:?}"
            );
        }
    }
    assert_eq!(service.executions_of(key), 1);

    // Another session is another caller.
    assert!(ask(Protocol::Http1, &["koa:sess=other"]).await.ran());

    // The output has no session, and no warning about the buffer that `--max-body` needs.
    assert!(
        !running.output().contains("s3cret") && !running.output().contains("per_connection_buffer")
    );
}
